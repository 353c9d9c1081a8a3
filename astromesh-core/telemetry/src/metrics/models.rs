//! Tokens and latency of models, read from their responses while these are forwarded.

use super::bounded::BoundedFamily;
use super::estimated_tokens::{EstimatedTokens, places};
use super::histograms;
use super::labels::{OTHER, SingleLabel};
use super::reported_tokens::{ReportedTokens, texts};
use crate::replica_log::{ReplicaLog, ReplicaRun};
use crate::requests::Recorder;
use crate::traces::Span;
use crate::usage::ModelUse;
use astromesh_core::api::RequestTokens;
use astromesh_core::http::response::{Response, is_stream};
use astromesh_core::model_api::answer_status::AnswerStatus;
use astromesh_core::model_api::row::Tokens;
use http_body_util::BodyExt;
use hyper::body::{Bytes, Frame};
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::histogram::Histogram;
use prometheus_client::registry::Registry;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// Models with series of their own, at most. Some providers accept any model name.
const MAX_MODELS: usize = 128;

/// The same for clients. Each has its own token.
const MAX_CLIENTS: usize = 256;

/// Bytes at the start and at the end of a response that are searched for the name of the model and the finish reason.
const SEARCHED_BYTES: usize = 4 * 1_024;

/// Metrics of the models that this node serves.
#[derive(Clone, Debug)]
pub struct ModelMetrics(Arc<Families>);

#[derive(Debug)]
struct Families {
    tokens: BoundedFamily<TokenLabels, Counter>,
    client_tokens: BoundedFamily<ClientLabels, Counter>,
    cached_tokens: BoundedFamily<SingleLabel, Counter>,
    first_token: BoundedFamily<SingleLabel, Histogram, fn() -> Histogram>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct TokenLabels {
    model: String,
    kind: &'static str,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct ClientLabels {
    client: String,
    kind: &'static str,
}

impl Default for ModelMetrics {
    fn default() -> Self {
        let model = OTHER.to_owned();
        let kind = OTHER;
        let other_model = [("model", model.clone())];
        let client = model.clone();
        let tokens = TokenLabels { model, kind };
        let client_tokens = ClientLabels { client, kind };
        Self(Arc::new(Families {
            tokens: BoundedFamily::new(2 * MAX_MODELS, Family::default(), tokens),
            client_tokens: BoundedFamily::new(2 * MAX_CLIENTS, Family::default(), client_tokens),
            cached_tokens: BoundedFamily::new(MAX_MODELS, Family::default(), other_model.clone()),
            first_token: BoundedFamily::new(MAX_MODELS, histograms(), other_model),
        }))
    }
}

/// A request whose response is observed. Its usage, its span and its record get the tokens too, and the first two end with the response.
#[derive(Debug)]
pub struct ObservedRequest<'a> {
    /// The name of its model.
    pub model: &'a str,
    /// Where its API has the numbers of tokens.
    pub tokens: Tokens,
    /// When this node began to run it.
    pub start: Instant,
    /// How long it has waited for a slot since.
    pub queued: Duration,
    /// Its share of the usage.
    pub model_use: ModelUse,
    /// Its span.
    pub span: Span,
    /// Its record.
    pub recorder: Option<Recorder>,
}

impl ModelMetrics {
    /// Counts the tokens of a response while it is forwarded, and measures the time to its first output.
    pub fn observe(&self, response: Response, request: ObservedRequest<'_>) -> Response {
        let ObservedRequest {
            model,
            tokens,
            start,
            queued,
            model_use,
            span,
            recorder,
        } = request;
        if !response.status().is_success() {
            return response;
        }
        let is_stream = is_stream(response.headers());
        let mut answer = ObservedAnswer {
            families: Arc::clone(&self.0),
            model: model.to_owned(),
            start: is_stream.then_some(start),
            status: response.extensions().get().cloned(),
            estimate: is_stream.then(EstimatedTokens::default),
            reported: ReportedTokens::new(is_stream, tokens),
            first: Vec::new(),
            last: Vec::new(),
            replica: ReplicaRun::log_of(&response),
            queued,
            first_output: None,
            recorder,
            model_use,
            span,
        };
        let read = move |frame: &Frame<Bytes>| {
            if let Some(data) = frame.data_ref() {
                answer.read(data);
            }
        };
        response.map(|body| body.inspect_frame(read).boxed_unsync())
    }

    pub(crate) fn register(&self, registry: &mut Registry) {
        registry.register(
            "model_tokens",
            "Tokens of requests to models of this node; those of a stream are estimated if the provider reports none",
            self.0.tokens.family(),
        );
        registry.register(
            "client_tokens",
            "Tokens of requests to models of this node, by client",
            self.0.client_tokens.family(),
        );
        registry.register(
            "model_cached_tokens",
            "Prompt tokens that the model servers of this node had in their caches, as they report them",
            self.0.cached_tokens.family(),
        );
        registry.register(
            "model_first_token_seconds",
            "Time from a request to a model of this node until the first event of a streamed response",
            self.0.first_token.family(),
        );
    }
}

/// What has come of an answer. It is counted when this is dropped.
struct ObservedAnswer {
    families: Arc<Families>,
    model: String,
    /// Start of the request, until the first output of a stream arrives.
    start: Option<Instant>,
    /// `None` for the built-in model.
    status: Option<AnswerStatus>,
    /// `None` if the answer is no stream.
    estimate: Option<EstimatedTokens>,
    reported: ReportedTokens,
    first: Vec<u8>,
    last: Vec<u8>,
    replica: Option<Arc<ReplicaLog>>,
    queued: Duration,
    /// When the first output of a stream came, and how long the server took for it.
    first_output: Option<(Instant, Duration)>,
    recorder: Option<Recorder>,
    model_use: ModelUse,
    span: Span,
}

impl ObservedAnswer {
    fn read(&mut self, data: &[u8]) {
        if let Some(start) = self
            .start
            .take_if(|_| self.status.as_ref().is_none_or(AnswerStatus::has_output))
        {
            self.first_output = Some((Instant::now(), start.elapsed().saturating_sub(self.queued)));
            let seconds = start.elapsed().as_secs_f64();
            let labels = [("model", self.model.clone())];
            let first_token = &self.families.first_token;
            first_token.update(&labels, || true, |durations| durations.observe(seconds));
        }
        if let Some(estimate) = &mut self.estimate {
            estimate.add(data);
        }
        self.reported.add(data);
        let free = SEARCHED_BYTES - self.first.len();
        self.first.extend_from_slice(&data[..data.len().min(free)]);
        let new = &data[data.len().saturating_sub(SEARCHED_BYTES)..];
        let kept = self.last.len().min(SEARCHED_BYTES - new.len());
        self.last.drain(..self.last.len() - kept);
        self.last.extend_from_slice(new);
    }

    /// Adds to the span which model has answered, and why the answer ended.
    fn describe_answer(&mut self) {
        let mut models = texts(&self.first, &["model"]).chain(texts(&self.last, &["model"]));
        if let Some(model) = models.next() {
            self.span.set_text("gen_ai.response.model", &model);
        }
        let names = ["finish_reason", "stop_reason", "done_reason"];
        let mut reasons: Vec<String> = texts(&self.last, &names).collect();
        // Some servers repeat the reason with the number of tokens.
        reasons.dedup();
        if !reasons.is_empty() {
            self.span
                .set_texts("gen_ai.response.finish_reasons", &reasons);
        }
    }

    fn count(&mut self, kind: &'static str, attribute: &'static str, tokens: Option<u64>) {
        let Some(tokens) = tokens else { return };
        self.span.set_number(attribute, tokens);
        let Families {
            tokens: of_models,
            client_tokens: of_clients,
            ..
        } = &*self.families;
        let model = self.model.clone();
        let client = self.model_use.client.without_person().to_owned();
        let add = |counter: &Counter| {
            counter.inc_by(tokens);
        };
        of_models.update(&TokenLabels { model, kind }, || true, add);
        of_clients.update(&ClientLabels { client, kind }, || true, add);
    }
}

impl Drop for ObservedAnswer {
    fn drop(&mut self) {
        let reported = self.reported.counts();
        let (input, mut output) = (reported.input(), reported.output());
        // Anthropic's first event has a number too, which only `message_delta` makes final.
        let has = |part: &[u8], kind: &str| places(part, kind.as_bytes()).next().is_some();
        let is_early =
            || has(&self.first, "\"message_start\"") && !has(&self.last, "\"message_delta\"");
        if let Some(estimate) = &self.estimate
            && (output.is_none() || is_early())
        {
            output = output.max(estimate.total(&self.last));
        }
        if self.span.is_recording() {
            self.describe_answer();
        }
        self.count("prompt", "gen_ai.usage.input_tokens", input);
        self.count("completion", "gen_ai.usage.output_tokens", output);
        if let Some(tokens) = reported.cached() {
            let labels = [("model", self.model.clone())];
            let add = |counter: &Counter| {
                counter.inc_by(tokens);
            };
            self.families.cached_tokens.update(&labels, || true, add);
            if let Some(replica) = &self.replica {
                replica.add_prompt(input.unwrap_or_default(), tokens);
            }
        }
        if let (Some(replica), Some((since, first_token))) = (&self.replica, self.first_output) {
            replica.add_stream(first_token, output.unwrap_or_default(), since.elapsed());
        }
        if let Some(recorder) = &self.recorder {
            recorder.set_tokens(RequestTokens {
                prompt: input,
                cached: reported.cached(),
                answer: output,
            });
        }
        self.model_use
            .answered(input.unwrap_or_default(), output.unwrap_or_default());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::usage::UsageTable;

    #[test]
    fn only_start_and_end_of_a_long_response_are_kept() {
        let (models, usage) = (ModelMetrics::default(), Arc::<UsageTable>::default());
        let mut body = ObservedAnswer {
            families: Arc::clone(&models.0),
            model: "m".to_owned(),
            start: None,
            status: None,
            estimate: None,
            reported: ReportedTokens::new(false, Tokens::Usage),
            first: Vec::new(),
            last: Vec::new(),
            replica: None,
            queued: Duration::ZERO,
            first_output: None,
            recorder: None,
            model_use: usage.begin("webui/ana".into(), "m"),
            span: Span::default(),
        };
        for n in 0..1_000_u32 {
            body.read(&[n as u8; 100]);
        }
        body.read(&[7; 3 * SEARCHED_BYTES]);
        body.read(br#"{"usage":{"completion_tokens":4}}"#);
        assert_eq!(
            (body.first.len(), body.last.len()),
            (SEARCHED_BYTES, SEARCHED_BYTES)
        );
        drop(body);
        let labels = TokenLabels {
            model: "m".to_owned(),
            kind: "completion",
        };
        let tokens = models.0.tokens.family();
        assert_eq!(tokens.get(&labels).map(|count| count.get()), Some(4));
        let labels = ClientLabels {
            client: "webui".to_owned(),
            kind: "completion",
        };
        let tokens = models.0.client_tokens.family();
        assert_eq!(tokens.get(&labels).map(|count| count.get()), Some(4));
        assert_eq!(usage.read(1).rows[0].completion_tokens, 4);
    }
}
