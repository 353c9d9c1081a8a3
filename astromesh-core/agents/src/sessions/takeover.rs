//! Who may call the tools of a run that can act.
//!
//! The first worker may, until it gives that right away. A resumed run needs one of two proofs that the first one cannot act any more,
//! and each comes with the whole log:
//!
//! - **The worker accepts the takeover.**
//! - **Its process has ended.** One other node, the *witness*, holds a request open at the worker: the *watch*. It has the proof if
//!   that connection is closed in order, and the address then refuses a new one, or another process answers there.
//!
//! Silence is no proof, and neither is a reset. The worker completes its response to the watch before it accepts a takeover, and
//! before it acts on an entry that the witness has not confirmed. A connection that is closed in order has delivered all that was
//! written to it. So a witness with the proof has each call in its log, and the right is given away only once.

use crate::run::session_key::SessionKey;
use crate::sessions::copies::SessionCopies;
use crate::sessions::member_message::{
    MemberMessage, Provers, TakeoverRequest, WatchRequest, WitnessRequest,
};
use crate::sessions::replicated_store::ReplicatedStore;
use crate::sessions::run_logs::LOST_TTL;
use crate::sessions::turn_list::TurnList;
use astromesh_core::http::response::Response;
use astromesh_core::http::{Body, BoxError};
use astromesh_router::WatchEnd;
use futures_util::future::join_all;
use futures_util::stream::{self, FuturesUnordered, StreamExt};
use http_body_util::StreamBody;
use hyper::body::{Bytes, Frame};
use maia::NodeId;
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::collections::hash_map::{Entry, HashMap};
use std::future::ready;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::{oneshot, watch};
use tokio::time::{sleep, timeout};

/// How long a witness waits for the end of its watch. The gateway notices a crash at the same moment.
const WITNESS_WAIT: Duration = Duration::from_millis(1_500);

/// How long a resumed run waits for a proof.
const PROOF_TIMEOUT: Duration = Duration::from_secs(2);

/// How long the worker waits for its server to take the end of a watch.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

/// The response to a watch if the worker leaves the right to the witness.
const RELEASED: Bytes = Bytes::from_static(b"true");

/// The runs that this node works on or witnesses, by the keys of their logs.
#[derive(Debug)]
pub(crate) struct Takeovers {
    logs: Arc<ReplicatedStore>,
    own: Mutex<HashMap<SessionKey, Arc<OwnRun>>>,
    /// Each gets a value when this node has a proof.
    witnessed: Mutex<HashMap<SessionKey, oneshot::Receiver<()>>>,
}

/// A run that has begun on this node.
#[derive(Debug)]
struct OwnRun {
    /// The response to the watch is its only receiver.
    state: watch::Sender<State>,
    provers: Mutex<Provers>,
    /// Whether it has lost its client, and is over.
    is_cut_off: AtomicBool,
}

/// Who has the right to act in a run that has begun on this node, and who can give it away.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    /// The run has it, and the witness has each of its calls.
    Watched,
    /// The run has it, and only this node can give it away.
    Unwatched,
    /// The run has it, and no log that another run could go on with.
    Unlogged,
    /// The witness has it, because this node stops.
    Released,
    /// Another run has it, or none needs it.
    Gone,
}

/// The right of a first run to act. Nobody can take it over when this is dropped.
#[derive(Debug)]
pub(crate) struct Right {
    takeovers: Arc<Takeovers>,
    log: SessionKey,
    run: Arc<OwnRun>,
}

impl Takeovers {
    pub(crate) fn new(logs: &Arc<ReplicatedStore>) -> Self {
        Self {
            logs: Arc::clone(logs),
            own: Mutex::default(),
            witnessed: Mutex::default(),
        }
    }

    /// Begins a run with this log. `None` if other nodes get no copies.
    pub(crate) fn begin(self: &Arc<Self>, log: &SessionKey) -> Option<Right> {
        let copies = self.logs.copies()?;
        let provers = Provers {
            worker: copies.own_id().to_string(),
            witness: copies.recipients(log).first().map(ToString::to_string),
        };
        let run = Arc::new(OwnRun {
            state: watch::Sender::new(State::Watched),
            provers: Mutex::new(provers),
            is_cut_off: AtomicBool::new(false),
        });
        if let Some(earlier) = self.own.lock().insert(log.clone(), Arc::clone(&run)) {
            earlier.state.send_replace(State::Gone);
        }
        Some(Right {
            takeovers: Arc::clone(self),
            log: log.clone(),
            run,
        })
    }

    /// Asks for the right to act in a resumed run. Returns the whole log if there is a proof.
    pub(crate) async fn take_over(&self, log: &SessionKey, provers: &Provers) -> Option<TurnList> {
        let copies = self.logs.copies()?;
        let named = provers.witness.iter().chain([&provers.worker]);
        // A worker that stops may have chosen another witness.
        let mut nodes = BTreeSet::from_iter(copies.recipients(log));
        nodes.extend(named.filter_map(|id| NodeId::new(id).ok()));
        nodes.insert(copies.own_id().clone());
        let message = MemberMessage::Takeover(TakeoverRequest {
            takeover: log.clone(),
        });
        let ask = async |id: NodeId| match id == *copies.own_id() {
            true => self.give_proof(log).await,
            false => copies.call(&id, &message, PROOF_TIMEOUT).await,
        };
        let mut answers = FuturesUnordered::new();
        for id in nodes {
            answers.push(ask(id));
        }
        while let Some(answer) = answers.next().await {
            if answer.is_some() {
                return answer;
            }
        }
        None
    }

    /// Gives the right to act away, as the worker or as the witness. Returns the log if this node had it to give.
    pub(crate) async fn give_proof(&self, log: &SessionKey) -> Option<TurnList> {
        let own = self.own.lock().get(log).cloned();
        if let Some(run) = own {
            run.change(&[State::Watched, State::Unwatched], State::Gone)
                .then_some(())?;
            run.end_watch().await;
        } else {
            let proof = self.witnessed.lock().remove(log)?;
            timeout(WITNESS_WAIT, proof).await.ok()?.ok()?;
        }
        Some(self.logs.turns(log))
    }

    /// Begins to watch the worker of a run, if this node is its witness.
    pub(crate) fn witness(self: &Arc<Self>, log: &SessionKey, provers: &Provers) {
        let is_witness =
            |copies: &&SessionCopies| provers.witness.as_deref() == Some(copies.own_id().as_str());
        let copies = self.logs.copies().filter(is_witness).cloned();
        let (Some(copies), Ok(worker)) = (copies, NodeId::new(&provers.worker)) else {
            return;
        };
        let (prove, proof) = oneshot::channel();
        match self.witnessed.lock().entry(log.clone()) {
            Entry::Vacant(entry) => entry.insert(proof),
            Entry::Occupied(_) => return,
        };
        let (takeovers, log) = (Arc::clone(self), log.clone());
        tokio::spawn(async move {
            let message = MemberMessage::Watch(WatchRequest {
                watch: log.clone(),
                by: copies.own_id().to_string(),
            });
            let end = timeout(LOST_TTL, copies.watch(&worker, &message)).await;
            let has_proof = match end {
                Ok(WatchEnd::ProcessEnded) => true,
                Ok(WatchEnd::Answered(body)) => body == RELEASED,
                Ok(WatchEnd::Unknown) | Err(_) => false,
            };
            if has_proof && prove.send(()).is_ok() {
                sleep(LOST_TTL).await;
            }
            takeovers.witnessed.lock().remove(&log);
        });
    }

    /// The response to the watch of a witness. It stays open while the witness has each call of the run.
    pub(crate) fn answer_watch(&self, request: &WatchRequest) -> Response {
        let run = self.own.lock().get(&request.watch).cloned();
        let watched = run.and_then(|run| Some((run.subscribe(&request.by)?, run)));
        let end = stream::once(async move {
            let (mut state, run) = watched?;
            drop(state.wait_for(|state| *state != State::Watched).await);
            let is_released = run.change(&[State::Released], State::Gone);
            is_released.then_some(Ok::<_, BoxError>(Frame::data(RELEASED)))
        });
        Response::new(Body::new(StreamBody::new(end.filter_map(ready))))
    }

    /// Gives each run a witness before this node stops. A run that has lost its client is released to its witness, so that its watch
    /// does not delay the stop.
    pub(crate) async fn hand_over(&self) {
        let runs = self.own.lock().clone();
        let handed_over = runs.iter().map(async |(log, run)| {
            self.replace_witness(log, run).await;
            if run.is_cut_off.load(Ordering::Relaxed) {
                run.change(&[State::Watched], State::Released);
            }
        });
        join_all(Vec::from_iter(handed_over)).await;
    }

    /// Chooses another witness if no watch is open. In a rolling restart, the first one may have stopped before this node.
    async fn replace_witness(&self, log: &SessionKey, run: &OwnRun) -> Option<()> {
        let copies = self.logs.copies()?;
        let witness = copies.recipients(log).into_iter().next()?;
        let provers = {
            let mut provers = run.provers.lock();
            let is_unwatched = run.state.receiver_count() == 0
                && run.change(&[State::Watched, State::Unwatched], State::Unwatched);
            // No watch is accepted until the new witness has the log.
            provers.witness = is_unwatched.then_some(None)?;
            Provers {
                witness: Some(witness.to_string()),
                ..provers.clone()
            }
        };
        let last_entry = || self.logs.turns(log).ids().last();
        let copied = last_entry();
        self.logs
            .copy_last(log)
            .await
            .contains(&witness)
            .then_some(())?;
        {
            let mut present = run.provers.lock();
            // A later entry may lead to a call that the witness lacks.
            let is_whole =
                last_entry() == copied && run.change(&[State::Unwatched], State::Watched);
            *present = is_whole.then(|| provers.clone())?;
        }
        let message = MemberMessage::Witness(WitnessRequest {
            witness: log.clone(),
            provers,
        });
        copies.call(&witness, &message, PROOF_TIMEOUT).await
    }
}

impl OwnRun {
    /// Returns whether the state was one of `from`.
    fn change(&self, from: &[State], to: State) -> bool {
        self.state.send_if_modified(|state| {
            let is_allowed = from.contains(state);
            if is_allowed {
                *state = to;
            }
            is_allowed
        })
    }

    /// Follows the state for the watch of this node. `None` if it is not the witness.
    fn subscribe(&self, node: &str) -> Option<watch::Receiver<State>> {
        let provers = self.provers.lock();
        (provers.witness.as_deref() == Some(node)).then(|| self.state.subscribe())
    }

    /// Waits until the response to the watch has seen the last change of the state, and so has ended.
    async fn end_watch(&self) {
        drop(timeout(FLUSH_TIMEOUT, self.state.closed()).await);
    }
}

impl Right {
    pub(crate) fn provers(&self) -> Provers {
        self.run.provers.lock().clone()
    }

    /// Whether the run may make the calls in the last entry of its log, which the nodes in `copied_to` have confirmed.
    pub(crate) async fn may_act(&self, copied_to: &[NodeId]) -> bool {
        let witness = self.provers().witness;
        if !copied_to
            .iter()
            .any(|id| Some(id.as_str()) == witness.as_deref())
        {
            self.run.change(&[State::Watched], State::Unwatched);
            self.run.end_watch().await;
        }
        *self.run.state.borrow() != State::Gone
    }

    /// The run goes on without a log.
    pub(crate) fn lose_log(&self) {
        self.run
            .change(&[State::Watched, State::Unwatched], State::Unlogged);
    }

    /// The run has lost its client. Another one can take it over until this is dropped.
    pub(crate) fn cut_off(&self) {
        self.run.is_cut_off.store(true, Ordering::Relaxed);
    }
}

impl Drop for Right {
    fn drop(&mut self) {
        self.run.state.send_replace(State::Gone);
        let mut own = self.takeovers.own.lock();
        if own
            .get(&self.log)
            .is_some_and(|run| Arc::ptr_eq(run, &self.run))
        {
            own.remove(&self.log);
        }
    }
}
