//! Stall detection: finds a model server whose engine hangs while its HTTP front passes the health checks.
//!
//! The signal is the `progress` of real requests. If all of them are silent for far longer than the usual gap between two tokens, the
//! server gets a probe. While that has no answer, new requests go to other servers first. When the `evidence` is sufficient, the server
//! counts as stalled. It is then given up until it answers the probe: its open answers end, so that mid-stream failover finishes them
//! elsewhere, and it gets no requests. If no other server has the model, its clients lose nothing by waiting, so that happens later.

pub(super) mod evidence;
mod experience;
pub(super) mod progress;

use crate::fit::history::covers;
use crate::request::{ModelRequest, Wanted};
use astromesh_core::api::PauseScope;
use astromesh_core::text::excerpt;
use evidence::{Capacity, DOUBTFUL_TIMEOUT, Silence, Suspicion};
use experience::Experience;
use parking_lot::Mutex;
use progress::{OpenRequests, Progress, ProgressReporter, Snapshot};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};

/// What a node knows of the engine of one server.
#[derive(Debug, Default)]
pub(super) struct StallDetector {
    requests: Arc<OpenRequests>,
    state: Mutex<State>,
    /// `None` while the engine works, as far as this node knows.
    finding: watch::Sender<Option<Finding>>,
}

/// What is known of a server beside its progress.
#[derive(Debug)]
pub(super) struct Server<'a> {
    pub(super) name: &'a str,
    pub(super) capacity: Capacity,
    /// Whether it is vLLM, SGLang or llama.cpp with one model, which is always in memory.
    pub(super) has_one_engine: bool,
}

#[derive(Debug, Default)]
struct State {
    experience: Experience,
    /// When the server last reacted to a probe.
    reacted: Option<Instant>,
    probe: Option<Probe>,
}

/// A probe without an answer.
#[derive(Debug)]
struct Probe {
    suspicion: Suspicion,
    scope: PauseScope,
    sent: Instant,
    is_given_up: bool,
    /// It ends when the server reacts.
    task: JoinSet<()>,
}

/// The server has not answered a probe in time.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Finding {
    /// The requests that need the silent engine.
    scope: PauseScope,
    /// The message for operators, which follows the name of the provider. `None` while the server is only avoided.
    stall: Option<String>,
    /// Whether its requests end.
    is_given_up: bool,
}

impl StallDetector {
    /// Whether such requests should go to other servers first. `wanted` has the server's own name of the model.
    pub(super) fn is_avoided(&self, wanted: &Wanted) -> bool {
        let finding = self.finding.borrow();
        finding.as_ref().is_some_and(|it| covers(&it.scope, wanted))
    }

    /// The requests that should go to other servers first.
    pub(super) fn avoided(&self) -> Option<PauseScope> {
        Some(self.finding.borrow().as_ref()?.scope.clone())
    }

    /// Says that the server has stalled, if it has.
    pub(super) fn reason(&self) -> Option<String> {
        self.finding.borrow().as_ref()?.stall.clone()
    }

    /// The same if the server is given up for such requests.
    pub(super) fn reason_for(&self, wanted: &Wanted) -> Option<String> {
        stall_of(self.finding.borrow().as_ref(), wanted).cloned()
    }

    /// Waits until the server has been given up for such requests for the time `lasts`, and returns the reason.
    pub(super) async fn wait_for_stall(&self, wanted: &Wanted, lasts: Duration) -> String {
        let mut finding = self.finding.subscribe();
        let is_stalled = |finding: &Option<Finding>| stall_of(finding.as_ref(), wanted).is_some();
        loop {
            drop(finding.wait_for(is_stalled).await);
            let recovery = async { drop(finding.wait_for(|it| !is_stalled(it)).await) };
            if (lasts.is_zero() || timeout(lasts, recovery).await.is_err())
                && let Some(reason) = self.reason_for(wanted)
            {
                return reason;
            }
        }
    }

    /// Follows a request that the server gets now. `may_load` says whether it may have to load the model first.
    pub(super) fn follow(
        &self,
        request: &ModelRequest,
        wanted: &Arc<Wanted>,
        may_load: bool,
    ) -> ProgressReporter {
        self.requests.begin(request, wanted, may_load)
    }

    /// Looks at the progress of the requests. If a probe is due, it runs `probe`, which ends when the server reacts. `can_move` says whether
    /// another server is ready for such requests. Returns whether the finding has changed.
    pub(super) fn check<F: Future<Output = ()> + Send + 'static>(
        &self,
        server: &Server<'_>,
        probe: impl FnOnce(&Wanted) -> F,
        can_move: impl Fn(&Wanted) -> bool,
    ) -> bool {
        let (now, requests) = (Instant::now(), self.requests.snapshot());
        let was_stalled = self.reason().is_some();
        let state = &mut *self.state.lock();
        state.experience.learn(&requests.open, now);
        if let Some(probe) = &mut state.probe {
            if probe.task.try_join_next().is_some() {
                (state.probe, state.reacted) = (None, Some(now));
            } else if probe.is_overtaken(&requests, was_stalled) {
                state.probe = None;
            } else if requests.open.is_empty() {
                // No request is left that could keep the probe waiting.
                let (stall_at, latest) = (&mut probe.suspicion.stall_at, now + DOUBTFUL_TIMEOUT);
                *stall_at = Some(stall_at.map_or(latest, |at| at.min(latest)));
            }
        } else if let Some(since) =
            (requests.last_progress.max(requests.busy_since)).max(state.reacted)
        {
            let silence = Silence {
                requests: &requests.open,
                since,
                follows_probe: state.reacted == Some(since),
                capacity: server.capacity,
                streams_at_once: server.has_one_engine,
            };
            let suspicion = silence.judge(&state.experience, now);
            state.probe = suspicion.map(|suspicion| Probe::start(server, suspicion, probe, now));
        }
        let finding = (state.probe.as_mut()).and_then(|probe| probe.finding(now, can_move));
        if finding == *self.finding.borrow() {
            return false;
        }
        match finding.as_ref().map(|finding| &finding.stall) {
            Some(Some(_)) if was_stalled => {}
            Some(Some(reason)) => log::warn!("provider {} {reason}", server.name),
            Some(None) => log::info!(
                "provider {} sends no tokens: new requests go to other servers first",
                server.name
            ),
            None => log::info!("provider {} is no longer silent", server.name),
        }
        self.finding.send_replace(finding);
        true
    }

    /// The server was away, and may have other settings now.
    pub(super) fn forget(&self) {
        self.state.lock().experience = Experience::default();
    }
}

fn stall_of<'a>(finding: Option<&'a Finding>, wanted: &Wanted) -> Option<&'a String> {
    let finding = finding.filter(|it| it.is_given_up && covers(&it.scope, wanted))?;
    finding.stall.as_ref()
}

impl Probe {
    fn start<F: Future<Output = ()> + Send + 'static>(
        server: &Server<'_>,
        suspicion: Suspicion,
        probe: impl FnOnce(&Wanted) -> F,
        now: Instant,
    ) -> Self {
        log::debug!("provider {} is silent, and gets a probe", server.name);
        let mut task = JoinSet::new();
        task.spawn(probe(&suspicion.wanted));
        let scope = PauseScope {
            model: (!server.has_one_engine).then(|| suspicion.wanted.model.clone()),
            ..PauseScope::default()
        };
        Self {
            suspicion,
            scope,
            sent: now,
            is_given_up: false,
            task,
        }
    }

    /// Whether a real request has made progress since the probe was sent. A server may have an engine for each model, so the others do
    /// not end a stall.
    fn is_overtaken(&self, requests: &Snapshot, is_stalled: bool) -> bool {
        let open = requests.open.iter();
        let concerned = open.filter(|it| covers(&self.scope, &it.wanted));
        let last = if is_stalled {
            concerned.filter_map(Progress::last_token).max()
        } else {
            requests.last_progress
        };
        last > Some(self.sent)
    }

    fn finding(&mut self, now: Instant, can_move: impl Fn(&Wanted) -> bool) -> Option<Finding> {
        let suspicion = &self.suspicion;
        // This is asked from the start of the probe, because the lists of other nodes may have to be fetched.
        let can_move = can_move(&suspicion.wanted);
        self.is_given_up |= (suspicion.stall_at)
            .is_some_and(|at| can_move && now >= at || now >= at + DOUBTFUL_TIMEOUT);
        let stall = suspicion.stall_at.is_some_and(|at| now >= at).then(|| {
            format!(
                "has stalled: model \"{}\" sends no tokens, and does not answer a request for one; restart the server",
                excerpt(&suspicion.wanted.model)
            )
        });
        (now >= suspicion.avoid_at).then(|| Finding {
            scope: self.scope.clone(),
            stall,
            is_given_up: self.is_given_up,
        })
    }
}
