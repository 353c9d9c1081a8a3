//! The short request by which a node finds out whether a server that has failed is broken. Its circuit breaker says
//! when one is due.

use crate::formats::request::Wanted;
use crate::health::breaker::event::{Event, Fault, ProbeResult};
use crate::health::stall::probe::probe_request;
use crate::health::verdict;
use crate::sending::Provider;
use crate::server::endpoint::client::ProviderClient;
use crate::server::endpoint::hold::hold;
use crate::server::endpoint::no_answer::{NoAnswer, NoAnswerKind};
use crate::server::slots::Slot;
use astromesh_core::api::AttemptOutcome;
use astromesh_core::model_api::answer_reader::TextAnswer;
use astromesh_core::model_api::server_error::ErrorSubject;
use hyper::StatusCode;
use serde_json::Value;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, timeout};

/// The first token comes from reading the prompt, and shows nothing about the steps after it.
const TOKENS: u32 = 16;

/// How long waiting requests stay behind a probe. If the engine hangs, only requests that reach it can show that.
const HEAD_START: Duration = Duration::from_secs(5);

/// What a probe needs of the request that has failed.
pub(super) struct BreakdownProbe {
    pub(super) client: ProviderClient,
    pub(super) runner_fields: Option<Arc<Value>>,
}

impl BreakdownProbe {
    /// Sends the probe that a request with this `fault` has called for. It has the `slot` of the failed request, and so comes before
    /// the waiting ones.
    pub(super) async fn run(
        self,
        provider: Arc<Provider>,
        wanted: Arc<Wanted>,
        fault: Fault,
        mut slot: Option<Slot>,
    ) {
        let (health, name) = (&provider.health, provider.name());
        log::debug!("provider {name} has failed a request, and gets a probe");
        let start = health.busy.begin(Instant::now());
        let answer = async {
            let mut answer = pin!(self.ask(&provider, &wanted));
            if let Ok(answer) = timeout(HEAD_START, &mut answer).await {
                return answer;
            }
            slot = None;
            answer.await
        };
        let failure = tokio::select! {
            biased;
            // The probe would load the model again on a machine that its user needs.
            _ = self.client.halt.begun() => None,
            answer = answer => answer.err(),
        };
        let is_busy = health.record.read(|it| it.has_answered_since(*start));
        let failure = failure.filter(|failure| shows_breakdown(failure, is_busy));
        // A proxy answers 502 at once while its server restarts.
        let reply = failure.as_ref().and_then(NoAnswer::reply);
        let is_restarting = reply.is_some_and(|reply| reply.status == StatusCode::BAD_GATEWAY)
            && start.elapsed() <= verdict::SLOW_ERROR;
        let result = match &failure {
            None => ProbeResult::Passed,
            Some(failure) if is_restarting => ProbeResult::Restarting(&failure.reason),
            Some(failure) => ProbeResult::Failed(&failure.reason),
        };
        let event = Event::ProbeEnded {
            wanted: &wanted,
            fault,
            result,
        };
        health.observe(event, &self.client.changes);
        drop(slot);
    }

    async fn ask(&self, provider: &Provider, wanted: &Wanted) -> Result<(), NoAnswer> {
        let (endpoint, text) = (&provider.endpoint, TextAnswer::of(wanted.api));
        let probe = probe_request(endpoint, wanted, self.runner_fields.as_deref(), TOKENS);
        let response = self.client.send(probe, true).await?;
        let response = hold(endpoint, response, text, provider.catalog.product()).await?;
        if !response.status().is_success() {
            return Err(endpoint.read_error(&self.client, response).await);
        }
        Ok(())
    }
}

/// A server that refuses the probe works. So does one that `is_busy` with other requests, which may take its time or fill its context.
fn shows_breakdown(failure: &NoAnswer, is_busy: bool) -> bool {
    match failure.subject() {
        Some(ErrorSubject::Loading) => true,
        Some(ErrorSubject::Size(_)) => false,
        _ if matches!(failure.kind, NoAnswerKind::Late) => !is_busy,
        _ => failure.outcome() != AttemptOutcome::Refused,
    }
}
