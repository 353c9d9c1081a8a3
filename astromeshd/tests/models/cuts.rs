//! Cuts each form of streamed answer at each place, in each way. One check judges all: the client assembles what it would have without
//! the fault, or it gets an error that the manual announces. A block, a refusal of the content after output, and any error event
//! after the end must be such an error.
//!
//! `EXHAUSTIVE=1 cargo test --test astromeshd cuts:: -- --nocapture` runs all cuts, and prints the result of each.

mod client;
mod forms;

use crate::support::provider_node::node;
use crate::support::{PATIENCE, Reports, TestNode, eventually, open, settle};
use astromesh_core::model_api::ModelApi;
use astromesh_core::model_api::row::Tokens;
use astromesh_core::random;
use astromeshd::Daemon;
use client::Assembled;
use forms::{ACTING_TOOLS, Form, SIGNED};
use futures_util::future::join_all;
use http_body_util::BodyExt;
use lab::servers::known_text::{Fault, Kind, KnownText, Place, Refusal, TEXT, THOUGHTS};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// The quick search takes one cut in so many.
const SAMPLE: u64 = 40;

/// How many answers the death of one node cuts.
const CUTS_PER_DEATH: usize = 100;

/// With this pause between two cuts, the retry budget lasts.
const PAUSE: Duration = Duration::from_millis(100);

struct Cut<'a> {
    form: &'a Form,
    /// The events of the unbroken answer.
    events: &'a [String],
    place: Place,
    fault: Fault,
}

fn failures_of<'a>(form: &'a Form, events: &'a [String]) -> Vec<Cut<'a>> {
    let mut places = vec![Place::BeforeHead, Place::After(0)];
    places.extend(
        (0..events.len()).flat_map(|index| [Place::Inside(index), Place::After(index + 1)]),
    );
    let mut cuts = Vec::new();
    for place in places {
        for fault in [
            Fault::Closed,
            Fault::Ended,
            Fault::Error,
            Fault::ErrorInChunk,
            Fault::NodeDies,
        ] {
            let exists = match fault {
                Fault::Closed | Fault::NodeDies => true,
                // A stream without text is complete when its body ends.
                Fault::Ended => place != Place::BeforeHead && form.api.text().is_some(),
                Fault::Error | Fault::Refusal(_) => !matches!(place, Place::Inside(_)),
                Fault::ErrorInChunk | Fault::RefusalInChunk(_) => {
                    matches!(place, Place::After(1..))
                }
            };
            if exists {
                cuts.push(Cut {
                    form,
                    events,
                    place,
                    fault,
                });
            }
        }
    }
    cuts
}

/// A guardrail refuses each form of request. The other refusals differ only in their event, so they take one form for each kind of output.
fn refusals_of<'a>(form: &'a Form, events: &'a [String]) -> Vec<Cut<'a>> {
    let refusals = match form.name {
        // The servers that refuse in a stream have only the APIs of OpenAI and Anthropic.
        _ if form.api.text().is_none() || !form.api.path().starts_with("/v1/") => Vec::new(),
        "plain" | "thoughts" | "tool call" => [
            &Refusal::OF_CONTENT[..],
            &Refusal::OF_SIZE,
            &Refusal::UNCLEAR,
        ]
        .concat(),
        _ => vec![Refusal::Guardrail],
    };
    // No client reads on after `[DONE]`.
    let read = events.iter().filter(|it| !it.contains("[DONE]")).count();
    let mut cuts = Vec::new();
    for refusal in refusals {
        for (fault, first) in [
            (Fault::Refusal(refusal), 0),
            (Fault::RefusalInChunk(refusal), 1),
        ] {
            cuts.extend((first..=read).map(|count| Cut {
                form,
                events,
                place: Place::After(count),
                fault,
            }));
        }
    }
    cuts
}

impl Cut<'_> {
    fn refusal(&self) -> Option<Refusal> {
        match self.fault {
            Fault::Refusal(refusal) | Fault::RefusalInChunk(refusal) => Some(refusal),
            _ => None,
        }
    }

    fn name(&self) -> String {
        format!(
            "{:?} | {} | {:?} | {:?}",
            self.form.api, self.form.name, self.place, self.fault
        )
    }

    /// What the server has sent before the fault.
    fn sent(&self) -> Assembled {
        let count = match self.place {
            Place::BeforeHead => 0,
            // A node does not hold half a picture back.
            Place::Inside(index) if self.form.api.text().is_none() => index + 1,
            Place::After(count) | Place::Inside(count) => count,
        };
        Assembled::of(self.form.api, &self.events[..count].concat())
    }

    /// Whether a client without a node would read an error event. None reads on after `[DONE]`.
    fn has_readable_error(&self) -> bool {
        let (Fault::Error | Fault::ErrorInChunk, Place::After(count)) = (self.fault, self.place)
        else {
            return false;
        };
        !self.events[..count].concat().contains("[DONE]")
    }

    /// Whether the first word is in one chunk with an error, so that the node drops both.
    fn loses_first_word(&self) -> bool {
        self.fault == Fault::ErrorInChunk && self.sent().choices[&0].text == TEXT[0]
    }

    async fn ask(&self, model: &KnownText, node: &Daemon) -> Assembled {
        let mut body = self.form.body.clone();
        body["user"] = self.name().into();
        model.cut(&self.name(), self.place, self.fault);
        let mut response = open(node, self.form.api.path(), &body.to_string()).await;
        let (mut stream, mut error) = (String::new(), None);
        while error.is_none()
            && let Some(frame) = timeout(2 * PATIENCE, response.frame())
                .await
                .expect("the answer ends")
        {
            match frame {
                Ok(frame) => stream += std::str::from_utf8(frame.data_ref().unwrap()).unwrap(),
                Err(broken) => error = Some(broken.to_string()),
            }
        }
        if !response.status().is_success() {
            error = Some(format!("{} {stream:?}", response.status()));
        }
        let mut got = Assembled::of(self.form.api, &stream);
        got.error = got.error.or(error);
        if self.refusal().is_some() {
            let id = response.headers()["x-request-id"].to_str().unwrap();
            let list = node.get_json(&format!("/v1/mesh/requests?id={id}")).await;
            got.recorded = list["requests"][0]["outcome"].clone();
        }
        got
    }

    /// Says how the answer has ended, or what is wrong with it.
    fn judge(&self, model: &KnownText, got: &Assembled) -> Result<String, String> {
        let (form, sent, runs) = (self.form, self.sent(), model.runs(&self.name()));
        let whole = Assembled::of(form.api, &self.events.concat());
        let ended = sent
            .choices
            .values()
            .filter(|it| !it.ends.is_empty())
            .count();
        let is_finished = ended == whole.choices.len();
        let has_call = sent.choices.values().any(|it| !it.calls.is_empty());
        let has_begun =
            has_call || ended > 0 || sent.choices.values().any(|it| !it.text.is_empty());
        let may_have_acted = form.obstacle == Some(ACTING_TOOLS);
        let max_runs = if is_finished || may_have_acted { 1 } else { 2 };
        if !(1..=max_runs).contains(&runs.len()) {
            return Err(format!("{} runs: {got:?}", runs.len()));
        }
        if let Some(refusal) = self.refusal() {
            let is_recorded = match got.error {
                Some(_) => got.recorded == "refused" || got.recorded == "failed",
                None => got.recorded == "success",
            };
            if !is_recorded {
                return Err(format!("other record: {got:?}"));
            }
            if form.api == ModelApi::Responses && got.error.is_some() && !got.has_failed_response {
                return Err(format!("no response.failed: {got:?}"));
            }
            let has_output = has_begun || !sent.thoughts.is_empty();
            if is_finished
                || Refusal::BLOCKS.contains(&refusal)
                || Refusal::OF_CONTENT.contains(&refusal) && has_output
            {
                if !got
                    .error
                    .as_ref()
                    .is_some_and(|it| it.contains(refusal.message()))
                {
                    return Err(format!("hidden refusal: {got:?}"));
                }
                if runs.len() > 1 || got.choices != sent.choices || !got.misplaced.is_empty() {
                    return Err(format!("more than the refused run: {got:?}"));
                }
                return Ok("error: refused".to_owned());
            }
        }
        if is_finished && self.has_readable_error() {
            if got.error.is_none() || got.choices != sent.choices {
                return Err(format!("hidden error: {got:?}"));
            }
            return Ok("error: after the end".to_owned());
        }
        if !got.signature.is_empty() && got.signature != got.thoughts && got.error.is_none() {
            return Err(format!("joined signed thoughts: {got:?}"));
        }
        if let Some(error) = &got.error {
            if form.name == SIGNED
                && !sent.thoughts.is_empty()
                && (!has_begun || self.loses_first_word())
            {
                return Ok(format!("error: {SIGNED}"));
            }
            let obstacle = form.obstacle.filter(|_| has_begun || may_have_acted);
            return match obstacle.or(has_call.then_some("a tool call has begun")) {
                Some(obstacle) if !is_finished => Ok(format!("error: {obstacle}")),
                _ => Err(format!("needless error: {error}")),
            };
        }
        if got.choices != whole.choices {
            return Err(format!(
                "other answer: {:?}, and not {:?}",
                got.choices, whole.choices
            ));
        }
        if !got.misplaced.is_empty() || !got.open.is_empty() || got.ids.len() > 1 {
            return Err(format!("invalid stream: {got:?}"));
        }
        let is_repeated = runs.get(1) == runs.first();
        if !has_begun && !is_repeated {
            return Err(format!("changed request: {runs:?}"));
        }

        let thoughts = |answer: &Assembled| answer.thoughts.matches(THOUGHTS[0]).count() as u64;
        let Some(mut twice) = thoughts(got).checked_sub(thoughts(&whole)) else {
            return Err(format!("lost thoughts: {got:?}"));
        };
        if form.api == ModelApi::Responses
            && is_repeated
            && twice == 0
            && thoughts(&sent) == thoughts(&whole)
        {
            // The client does not see the second thoughts if the item of the first ones is done.
            twice = thoughts(&whole);
        }
        let mut expected = whole.output_tokens.map(|tokens| tokens + twice);
        if form.body["stream_options"]["include_usage"] == false {
            expected = None;
        }
        if got.output_tokens == expected {
            return Ok("whole".to_owned());
        }
        let is_usage_cut = form.api.row().tokens == Tokens::UsageOnRequest
            && is_finished
            && sent.output_tokens.is_none();
        if is_usage_cut && got.output_tokens.is_none() {
            return Ok("whole, without usage".to_owned());
        }
        Err(format!(
            "other usage: {:?}, and not {expected:?}",
            got.output_tokens
        ))
    }
}

async fn gateway() -> Daemon {
    TestNode::new("gateway")
        .in_mesh()
        .services("inference: false")
        .start()
        .await
}

async fn worker(name: &str, model: &Arc<KnownText>, gateway: &Daemon) -> Daemon {
    let provider = model.start_server("p").await;
    TestNode::new(name)
        .seed(gateway)
        .provider(&provider)
        .without_echo()
        .start()
        .await
}

/// Runs the cuts one by one at the first of these `nodes`.
async fn run_in_turn(model: &KnownText, nodes: Vec<Daemon>, cuts: &[Cut<'_>]) -> Vec<Assembled> {
    let mut answers = Vec::new();
    for cut in cuts {
        answers.push(cut.ask(model, &nodes[0]).await);
        sleep(PAUSE).await;
    }
    join_all(nodes.into_iter().map(Daemon::kill)).await;
    answers
}

/// Lets all answers reach their places at the only worker. Then a second worker joins, and the first one dies.
async fn run_with_death(model: &Arc<KnownText>, cuts: &[Cut<'_>]) -> Vec<Assembled> {
    let gateway = gateway().await;
    let first = worker("first", model, &gateway).await;
    settle(&[&gateway, &first]).await;
    let clients = join_all(cuts.iter().map(|cut| cut.ask(model, &gateway)));
    let death = async {
        let has_begun = |cut: &Cut<'_>| !model.runs(&cut.name()).is_empty();
        eventually("the first worker has all requests", || {
            cuts.iter().all(has_begun)
        })
        .await;
        let second = worker("second", model, &gateway).await;
        settle(&[&gateway, &first, &second]).await;
        first.kill().await;
        second
    };
    let (answers, second) = tokio::join!(clients, death);
    join_all([gateway, second].map(Daemon::kill)).await;
    answers
}

#[expect(
    clippy::print_stdout,
    reason = "the lists of two versions can be compared"
)]
async fn sweep(kind: Kind, cuts_of: for<'a> fn(&'a Form, &'a [String]) -> Vec<Cut<'a>>) {
    lab::seed_nodes();
    let (model, forms) = (KnownText::new(kind), forms::of_server(kind));
    let events = forms
        .iter()
        .map(|form| model.events(form.api, &form.body, "whole").unwrap());
    let events: Vec<_> = events.collect();
    let (mut on_one_node, mut in_mesh, mut deaths) = (Vec::new(), Vec::new(), Vec::new());
    let mut rng = random::rng();
    for cut in forms
        .iter()
        .zip(&events)
        .flat_map(|(form, events)| cuts_of(form, events))
    {
        if !rng.draw().is_multiple_of(lab::search_size(SAMPLE, 1)) {
            continue;
        }
        if cut.fault == Fault::NodeDies {
            deaths.push(cut);
        } else if rng.draw().is_multiple_of(4) {
            in_mesh.push(cut);
        } else {
            on_one_node.push(cut);
        }
    }

    let solo = node(
        &[model.start_server("a").await, model.start_server("b").await],
        &[],
    )
    .await;
    sleep(Duration::from_secs(2)).await;
    let mut answers = run_in_turn(&model, vec![solo], &on_one_node).await;
    let gateway = gateway().await;
    let (one, other) = (
        worker("one", &model, &gateway).await,
        worker("other", &model, &gateway).await,
    );
    settle(&[&gateway, &one, &other]).await;
    answers.extend(run_in_turn(&model, vec![gateway, one, other], &in_mesh).await);
    for cuts in deaths.chunks(CUTS_PER_DEATH) {
        answers.extend(run_with_death(&model, cuts).await);
    }

    let mut wrong = 0;
    for (cut, got) in on_one_node
        .iter()
        .chain(&in_mesh)
        .chain(&deaths)
        .zip(&answers)
    {
        let result = cut.judge(&model, got).unwrap_or_else(|fault| {
            wrong += 1;
            format!("WRONG, {fault}")
        });
        println!("{kind:?} | {} | {result}", cut.name());
    }
    assert!(
        !answers.is_empty() && wrong == 0,
        "{wrong} of {} cuts are WRONG",
        answers.len()
    );
}

#[tokio::test(start_paused = true)]
async fn each_cut_at_llama_cpp() {
    Box::pin(sweep(Kind::LlamaCpp, failures_of)).await;
}

#[tokio::test(start_paused = true)]
async fn each_cut_at_ollama() {
    Box::pin(sweep(Kind::Ollama, failures_of)).await;
}

#[tokio::test(start_paused = true)]
async fn each_cut_at_an_imported_model_of_ollama() {
    Box::pin(sweep(Kind::OllamaImported, failures_of)).await;
}

#[tokio::test(start_paused = true)]
async fn each_cut_at_vllm() {
    Box::pin(sweep(Kind::Vllm, failures_of)).await;
}

#[tokio::test(start_paused = true)]
async fn each_cut_at_sglang() {
    Box::pin(sweep(Kind::Sglang, failures_of)).await;
}

#[tokio::test(start_paused = true)]
async fn each_cut_at_another_program() {
    Box::pin(sweep(Kind::Other, failures_of)).await;
}

#[tokio::test(start_paused = true)]
async fn each_refusal_at_llama_cpp() {
    Box::pin(sweep(Kind::LlamaCpp, refusals_of)).await;
}

#[tokio::test(start_paused = true)]
async fn each_refusal_at_another_program() {
    Box::pin(sweep(Kind::Other, refusals_of)).await;
}
