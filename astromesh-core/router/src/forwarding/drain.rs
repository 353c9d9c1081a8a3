//! Waits until nothing is routed any more, so that a node can leave without losing a request.

use crate::network::Network;
use crate::network::ask::json_post;
use astromesh_core::api::{DrainConfirmation, DrainQuestion};
use astromesh_core::http::{full, read_bounded};
use astromesh_core::text::excerpt;
use astromesh_mesh::{NodeContext, Phase};
use futures_util::future::join_all;
use maia::NodeId;
use maia::view::{Member, Status};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Semaphore;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout};

/// Where a node that is about to leave asks a member whether requests may still come from it.
pub const CONFIRM_DRAIN_PATH: &str = "/v1/mesh/confirm-drain";

/// A member that has answered no question for this time is not waited for. Leaving takes up to 3 s more, and Docker kills a container 10 s
/// after its signal.
const MAX_SILENCE: Duration = Duration::from_secs(4);

/// After this time a silent member is asked again. It is less than the connect timeout, so that silence does not become an error.
const QUESTION_TIMEOUT: Duration = Duration::from_secs(3);

const QUESTION_INTERVAL: Duration = Duration::from_millis(100);

const QUESTIONS_AT_ONCE: usize = 64;

const POLL_INTERVAL: Duration = Duration::from_millis(10);

const MAX_ANSWER_BYTES: usize = 4_096;

/// The members that have not confirmed the drain, each with the time since which it has not answered. `None` before its first question.
type Unconfirmed = Mutex<BTreeMap<NodeId, Option<Instant>>>;

/// Asks each alive member to confirm that no request comes from it any more, until this is dropped. Silence does not show that: a request may
/// be on a link that pauses.
#[derive(Debug)]
pub struct DrainConfirmations {
    drain: Arc<Drain>,
    asking: JoinHandle<()>,
}

/// What a question to a member has shown.
enum Answer {
    /// No request comes from it, or it cannot say: its process has ended, or its release lacks the route.
    Done,
    NotYet,
    Silence,
}

impl DrainConfirmations {
    /// Waits until each member has confirmed, or has been [silent](Drain::is_silent_in_drain). Gives up after `limit`.
    pub async fn wait(&self, limit: Duration) {
        let is_awaited = |since: &Option<Instant>| !is_silent(*since);
        let start = Instant::now();
        while start.elapsed() < limit && self.drain.unconfirmed.lock().values().any(is_awaited) {
            sleep(POLL_INTERVAL).await;
        }
        if let Some(names) = self.awaited_names() {
            log::warn!("{names} did not confirm that no more requests will come; leaving anyway");
        }
    }

    /// The names of the members that have not confirmed yet, for the log.
    pub fn awaited_names(&self) -> Option<String> {
        let mut names = Vec::new();
        for id in self.drain.unconfirmed.lock().keys() {
            if let Some(member) = self.drain.network.member(id) {
                names.push(member.name().to_string());
            }
        }
        (!names.is_empty()).then(|| excerpt(&names.join(", ")))
    }
}

impl Drop for DrainConfirmations {
    fn drop(&mut self) {
        self.asking.abort();
        self.drain.unconfirmed.lock().clear();
    }
}

fn is_silent(unanswered_since: Option<Instant>) -> bool {
    unanswered_since.is_some_and(|since| since.elapsed() >= MAX_SILENCE)
}

/// Finds out when this node, or another one that asks, can leave without losing a request.
#[derive(Debug)]
pub struct Drain {
    context: Arc<NodeContext>,
    network: Arc<Network>,
    /// While this node leaves: the members that may still send it requests.
    unconfirmed: Unconfirmed,
}

impl Drain {
    pub(crate) fn new(context: &Arc<NodeContext>, network: &Arc<Network>) -> Self {
        Self {
            context: Arc::clone(context),
            network: Arc::clone(network),
            unconfirmed: Unconfirmed::default(),
        }
    }

    /// Waits until no request is in flight, `is_idle` returns true, and no other node has forwarded a request for `quiet`. Gives
    /// up after `limit`.
    pub async fn wait_until_idle(
        &self,
        quiet: Duration,
        limit: Duration,
        is_idle: impl Fn() -> bool,
    ) {
        let start = Instant::now();
        let is_quiet = || {
            start.elapsed() >= quiet
                && self.context.lifecycle.since_forwarded() >= quiet
                && is_idle()
        };
        let idle = async {
            while self.context.loads.total() > 0 || !is_quiet() {
                sleep(POLL_INTERVAL).await;
            }
        };
        if timeout(limit, idle).await.is_err() {
            let left = self.context.loads.total();
            log::warn!("{left} requests did not finish within {limit:?}");
        }
    }

    /// Begins to ask the members after the `delay`, in which they learn of the drain and move their waiting requests.
    pub fn ask_for_drain_confirmations(self: &Arc<Self>, delay: Duration) -> DrainConfirmations {
        let view = self.context.view().unwrap_or_default();
        let others = view.members.iter().filter(|member| !member.is_local);
        let ids: Vec<NodeId> = others.map(|member| member.id().clone()).collect();
        *self.unconfirmed.lock() = ids.iter().map(|id| (id.clone(), None)).collect();
        let drain = Arc::clone(self);
        let asking = tokio::spawn(async move {
            sleep(delay).await;
            let turns = Semaphore::new(QUESTIONS_AT_ONCE);
            join_all(ids.iter().map(|id| drain.ask_until_confirmed(id, &turns))).await;
        });
        let drain = Arc::clone(self);
        DrainConfirmations { drain, asking }
    }

    /// Whether this node is leaving, and the member has answered none of its questions for some seconds. Nothing is handed over to it then.
    pub fn is_silent_in_drain(&self, id: &NodeId) -> bool {
        let unconfirmed = self.unconfirmed.lock();
        unconfirmed.get(id).is_some_and(|since| is_silent(*since))
    }

    async fn ask_until_confirmed(&self, id: &NodeId, turns: &Semaphore) {
        while let Some(member) = self.network.member(id)
            && member.status == Status::Alive
        {
            let turn = turns.acquire().await;
            if let Some(since) = self.unconfirmed.lock().get_mut(id) {
                since.get_or_insert_with(Instant::now);
            }
            let answer = timeout(QUESTION_TIMEOUT, self.ask_to_confirm_drain(&member)).await;
            drop(turn);
            match answer {
                Ok(Answer::Done) => break,
                Ok(Answer::NotYet) => {
                    if let Some(since) = self.unconfirmed.lock().get_mut(id) {
                        *since = Some(Instant::now());
                    }
                }
                Ok(Answer::Silence) | Err(_) => {}
            }
            sleep(QUESTION_INTERVAL).await;
        }
        self.unconfirmed.lock().remove(id);
    }

    async fn ask_to_confirm_drain(&self, member: &Member) -> Answer {
        let Some(mesh) = &self.context.mesh else {
            return Answer::Done;
        };
        if member.confirmed && !mesh.node.verify(member.id()).await {
            // A probe also fails on a link that pauses. Only a connection that fails shows that the process has ended.
            return match mesh.members.open_connection(member.url()).await {
                Ok(_) => Answer::Silence,
                Err(_) => Answer::Done,
            };
        }
        match self.send_drain_question(member).await {
            Some(DrainConfirmation { confirmed: false }) => Answer::NotYet,
            Some(_) | None => Answer::Done,
        }
    }

    async fn send_drain_question(&self, member: &Member) -> Option<DrainConfirmation> {
        let question = DrainQuestion {
            node_id: self.context.node.id.to_string(),
        };
        let request = json_post(CONFIRM_DRAIN_PATH, &question).map(full);
        let response = self.network.send(member, request).await.ok()?;
        let body = read_bounded(response.into_body(), MAX_ANSWER_BYTES).await;
        serde_json::from_slice(&body.ok()?).ok()
    }

    /// Answers a node that is about to leave.
    pub fn confirm_drain(&self, question: &DrainQuestion) -> DrainConfirmation {
        let id = question.node_id.parse().ok();
        let confirmed = match id.and_then(|id| self.network.member(&id)) {
            Some(member) => {
                let has_left = self.context.lifecycle.phase() == Phase::Left;
                let in_flight = self.context.loads.member(member.id()).sent_from_here();
                // After leaving, this node forwards nothing new, and would never learn of the drain.
                in_flight == 0 && (member.is_draining() || has_left)
            }
            None => true,
        };
        DrainConfirmation { confirmed }
    }
}
