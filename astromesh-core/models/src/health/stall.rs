//! Stall detection: finds a model server whose engine hangs while its HTTP front passes the health checks.
//!
//! The signal is the `progress` of real requests. If all of them are silent for far longer than the usual gap between two tokens, the
//! server gets a probe. While that has no answer, new requests go to other servers first. When the `evidence` is sufficient, the server
//! counts as stalled until it answers the probe. Both open a circuit of the server, and `give_up` says when they end its
//! open requests.
//!
//! A hung request that has the only slot looks like a slow one. Such an engine shows only when clients keep leaving in silence.

pub(crate) mod evidence;
mod experience;
pub(crate) mod probe;
pub(crate) mod progress;
mod runner_expiry;
pub(crate) mod watch;

use crate::formats::request::{ModelRequest, Wanted};
use crate::health::breaker::circuit::covers;
use crate::health::breaker::event::EngineState;
use crate::server::slots::stream_counts::StreamCounts;
use astromesh_core::api::PauseScope;
use astromesh_core::text::excerpt;
use evidence::{Capacity, DOUBTFUL_TIMEOUT, Silence, Suspicion, judge_departures};
use experience::Experience;
use parking_lot::Mutex;
use progress::{OpenRequests, Progress, ProgressReporter, Snapshot};
use std::sync::Arc;
use tokio::task::JoinSet;
use tokio::time::Instant;

/// What a node knows of the engine of one server.
#[derive(Debug, Default)]
pub(crate) struct StallDetector {
    requests: Arc<OpenRequests>,
    state: Mutex<State>,
}

/// What is known of a server beside its progress.
#[derive(Debug)]
pub(crate) struct Server<'a> {
    pub(crate) name: &'a str,
    /// Whether it is vLLM, SGLang or llama.cpp with one model, which is always in memory.
    pub(crate) has_one_engine: bool,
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
    /// It ends when the server reacts.
    task: JoinSet<()>,
}

/// The requests that need an engine which has not answered a probe in time, and its state.
pub(crate) type Finding = (PauseScope, EngineState);

impl StallDetector {
    /// How many streams have flowed at once.
    pub(crate) fn stream_counts(&self) -> StreamCounts {
        self.requests.stream_counts()
    }

    /// Follows a request that the server gets now. `may_load` says whether it may have to load the model first.
    pub(crate) fn follow(
        &self,
        request: &ModelRequest,
        wanted: &Arc<Wanted>,
        may_load: bool,
    ) -> ProgressReporter {
        self.requests.begin(request, wanted, may_load)
    }

    /// Looks at the progress of the requests. If a probe is due, it runs `probe`, which ends when the server reacts. `capacity` is that for
    /// a model, and `has_spare` says whether it is worth a probe if clients have left that model. Returns `None` while the engine works, as
    /// far as this node knows.
    pub(crate) fn check<F: Future<Output = ()> + Send + 'static>(
        &self,
        server: &Server<'_>,
        capacity: impl Fn(&str) -> Capacity,
        has_spare: impl Fn(&str) -> bool,
        probe: impl FnOnce(&Progress) -> F,
    ) -> Option<Finding> {
        let (now, requests) = (Instant::now(), self.requests.snapshot());
        let (streams, state) = (self.stream_counts(), &mut *self.state.lock());
        state.experience.learn(&requests.open, &streams, now);
        if let Some(probe) = &mut state.probe {
            let probe_sent = probe.sent;
            if probe.task.try_join_next().is_some() {
                (state.probe, state.reacted) = (None, Some(now));
                self.requests.forget_abandoned(probe_sent);
            } else if probe.is_overtaken(&requests, now) {
                state.probe = None;
            } else if probe.suspicion.follows_departures {
                // A new request tests the engine itself, and a probe behind it would say nothing.
                state.probe.take_if(|_| !requests.open.is_empty());
            } else if requests.open.is_empty() {
                // No request is left that could keep the probe waiting.
                let (stall_at, latest) = (&mut probe.suspicion.stall_at, now + DOUBTFUL_TIMEOUT);
                *stall_at = Some(stall_at.map_or(latest, |at| at.min(latest)));
            }
        } else if requests.open.is_empty() {
            let suspicion = judge_departures(&requests.abandoned, &state.experience, now);
            let suspicion = suspicion.filter(|it| has_spare(&it.probed.wanted.model));
            state.probe = suspicion.map(|suspicion| Probe::start(server, suspicion, probe, now));
        } else if let Some(since) =
            (requests.last_progress.max(requests.busy_since)).max(state.reacted)
        {
            let silence = Silence {
                requests: &requests.open,
                abandoned: &requests.abandoned,
                streams: &streams,
                since,
                follows_probe: state.reacted == Some(since),
                streams_at_once: server.has_one_engine,
            };
            let suspicion = silence.judge(&state.experience, capacity, now);
            state.probe = suspicion.map(|suspicion| Probe::start(server, suspicion, probe, now));
        }
        state.probe.as_ref()?.finding(now)
    }

    /// The server was away, and may have other settings now.
    pub(crate) fn forget(&self) {
        self.state.lock().experience = Experience::default();
        self.requests.forget();
    }
}

impl Probe {
    fn start<F: Future<Output = ()> + Send + 'static>(
        server: &Server<'_>,
        suspicion: Suspicion,
        probe: impl FnOnce(&Progress) -> F,
        now: Instant,
    ) -> Self {
        log::debug!("provider {} is silent, and gets a probe", server.name);
        let mut task = JoinSet::new();
        task.spawn(probe(&suspicion.probed));
        let scope = PauseScope {
            model: (!server.has_one_engine).then(|| suspicion.probed.wanted.model.clone()),
            ..PauseScope::default()
        };
        Self {
            suspicion,
            scope,
            sent: now,
            task,
        }
    }

    /// Whether a real request has made progress since the probe was sent. A server may have an engine for each model, so the others do
    /// not end a stall.
    fn is_overtaken(&self, requests: &Snapshot, now: Instant) -> bool {
        let open = requests.open.iter();
        let concerned = open.filter(|it| covers(&self.scope, &it.wanted));
        let last = if self.has_stalled(now) {
            concerned.filter_map(Progress::last_token).max()
        } else {
            requests.last_progress
        };
        last > Some(self.sent)
    }

    fn has_stalled(&self, now: Instant) -> bool {
        self.suspicion.stall_at.is_some_and(|at| now >= at)
    }

    fn finding(&self, now: Instant) -> Option<Finding> {
        if now < self.suspicion.avoid_at {
            return None;
        }
        let state = if self.has_stalled(now) {
            EngineState::Stalled(format!(
                "has stalled: model \"{}\" sends no tokens, and does not answer a request for one; restart the server",
                excerpt(&self.suspicion.probed.wanted.model)
            ))
        } else if now < self.suspicion.reading_end {
            EngineState::Reading
        } else {
            EngineState::Silent
        };
        Some((self.scope.clone(), state))
    }
}
