//! Runs a request to a model on this node, and counts its tokens.

use crate::choosing_nodes::target::ModelTarget;
use crate::choosing_servers::dispatch::{DispatchOptions, NoProvider};
use crate::choosing_servers::failed_attempts::RetryCauses;
use crate::formats::answer::stream_usage::without_unwanted_usage;
use crate::formats::api_format::RETRY_AFTER;
use astromesh_core::api::{
    INFERENCE_NODE_HEADER, PROVIDER_HEADER, SERVER_ERROR_HEADER, SlotTarget,
};
use astromesh_core::http::Body;
use astromesh_core::http::response::Response;
use astromesh_router::{
    Admission, ErrorResponses, FindQueues, LocalRunner, NotRun, Rejection, Target, queue_time,
};
use astromesh_telemetry::metrics::ObservedRequest;
use astromesh_telemetry::requests::Recorder;
use astromesh_telemetry::traces::{Span, SpanKind};
use astromesh_telemetry::usage::ModelUse;
use hyper::header::HeaderMap;
use hyper::{Request, StatusCode};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

impl LocalRunner for ModelTarget<'_> {
    fn own_queues(&self) -> FindQueues {
        let (models, is_local) = (Arc::clone(self.models), self.is_local);
        Box::new(move |reservation| match &reservation.target {
            SlotTarget::Model(model) => models.slot_queues(model, &reservation.client, is_local),
            SlotTarget::Agent(_) => None,
        })
    }

    async fn run(
        &self,
        mut request: Request<Body>,
        admission: Admission,
    ) -> Result<Response, NotRun> {
        let (models, start) = (self.models, Instant::now());
        let here = &models.context.node.id;
        if self.chooses_node {
            // The router offers this node each request that no other one has run. The failure of the other node then says more.
            if self.would_cut_here() {
                let reason = "the context window of this node is too small".to_owned();
                return Err(Rejection::new(StatusCode::NOT_FOUND, reason).into());
            }
            self.decide_on_fallback(here);
        }
        let model = match self.request.model.as_str() {
            "" => "(default)",
            model => model,
        };
        let operation = self.request.operation();
        let mut model_use = models.usage.begin(self.client.clone(), model);
        if self.request.continues.is_some() {
            model_use.mark_as_rest();
        }
        let name = || format!("{operation} {model}");
        let traces = models.context.traces.as_ref();
        let mut span = Span::start(traces, SpanKind::Client, request.headers_mut(), name);
        span.set_text("gen_ai.operation.name", operation);
        span.set_text("gen_ai.request.model", model);
        let result = {
            // Unless it is pinned, `select!` copies this large future twice.
            let answer = pin!(self.dispatch(request.headers(), admission, &mut model_use));
            tokio::select! {
                biased;
                reason = models.halt.begun() => Err(Rejection::new(StatusCode::SERVICE_UNAVAILABLE, reason).into()),
                result = answer => result,
            }
        };
        let response = match result {
            Ok(response) => response,
            Err(NotRun::Declined) => {
                span.discard();
                return Err(NotRun::Declined);
            }
            Err(NotRun::Rejected(rejection)) => {
                self.rejected_by.lock().push(here.clone());
                if rejection.headers.contains_key(SERVER_ERROR_HEADER) {
                    self.record_server_error(here);
                }
                self.describe_end(&mut span, rejection.status, &rejection.headers);
                return Err(NotRun::Rejected(rejection));
            }
        };
        if let Some(RetryCauses(causes)) = response.extensions().get() {
            let (target, causes) = (self.description(), causes.join("; "));
            let log = models.router.retries.log();
            log.log_retry(request.headers(), &target, &causes, false);
        }
        self.describe_end(&mut span, response.status(), response.headers());
        let for_gateway = self.sends_tokens.then(|| {
            self.recorder
                .cloned()
                .unwrap_or_else(|| Recorder::new("", "", start))
        });
        let observed = ObservedRequest {
            model,
            tokens: self.request.api.row().tokens,
            start,
            queued: queue_time(response.headers()),
            model_use,
            span,
            recorder: for_gateway.as_ref().or(self.recorder).cloned(),
        };
        let mut response =
            without_unwanted_usage(models.context.metrics.models.observe(response, observed));
        if let Some(recorder) = for_gateway.filter(|_| response.status().is_success()) {
            response = recorder.send_tokens(response);
        }
        let node = models.context.node.name_value.clone();
        response.headers_mut().insert(INFERENCE_NODE_HEADER, node);
        Ok(response)
    }
}

impl ModelTarget<'_> {
    /// Has one of the providers of this node run the request.
    async fn dispatch(
        &self,
        headers: &HeaderMap,
        mut admission: Admission,
        model_use: &mut ModelUse,
    ) -> Result<Response, NotRun> {
        let models = self.models;
        let may_decline = matches!(admission, Admission::IfFree);
        let start = Instant::now();
        let earlier_failures = self.ledger.failures();
        let mut queued = Duration::ZERO;
        loop {
            let alternatives = models.alternatives(self.is_local);
            let options = DispatchOptions {
                node: models.context.node.name.as_str(),
                worst: self.worst_name,
                admission,
                queued,
                ledger: self.ledger,
                recorder: self.recorder,
                lifecycle: &models.context.lifecycle,
                is_in_mesh: models.context.mesh.is_some(),
                review_any_name: &|| models.review_any_name(),
                alternatives: &alternatives,
            };
            let rng = models.router.rng();
            match (alternatives.providers)
                .forward(&self.request, options, headers, model_use, rng)
                .await
            {
                Ok(response) => return Ok(response),
                // A gateway learns nothing from a node that declines.
                Err(NoProvider::Replaced)
                    if !may_decline || self.ledger.failures() > earlier_failures => {}
                Err(NoProvider::Declined | NoProvider::Replaced) => return Err(NotRun::Declined),
                Err(NoProvider::Rejected(rejection))
                    if self.is_of_other_node && rejection.status == StatusCode::NOT_FOUND =>
                {
                    let mut reasons = self.unavailable();
                    if reasons.is_empty() {
                        reasons.push("the node that had it is missing".to_owned());
                    }
                    let reason = format!(
                        "No available node provides {} ({})",
                        self.description(),
                        reasons.join("; ")
                    );
                    return Err(Rejection::new(StatusCode::SERVICE_UNAVAILABLE, reason)
                        .with_retry_after(RETRY_AFTER)
                        .into());
                }
                Err(NoProvider::Rejected(rejection)) => return Err(NotRun::Rejected(rejection)),
            }
            admission = Admission::Queue;
            queued = start.elapsed();
        }
    }

    /// Adds the status and the provider to the span.
    fn describe_end(&self, span: &mut Span, status: StatusCode, headers: &HeaderMap) {
        span.set_status(status);
        if span.is_recording()
            && let Some(provider) = headers.get(PROVIDER_HEADER)
        {
            let provider = provider.to_str().unwrap_or_default();
            span.set_text(
                "gen_ai.provider.name",
                self.providers().trace_name(provider),
            );
        }
    }
}
