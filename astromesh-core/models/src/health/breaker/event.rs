//! What happens at a server, and what its circuit breaker wants done about that.

use crate::formats::request::Wanted;
use astromesh_core::api::PauseScope;
use astromesh_core::model_api::server_error::ErrorSubject;
use std::time::Duration;
use tokio::time::Instant;

/// Something that a node has seen of a server. A request has the server's own name of its model.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Event<'a> {
    /// The server gets such a request. If a circuit is half-open, this request tests it.
    Sent(&'a Wanted),
    /// It has begun the answer.
    Answered(&'a Wanted),
    /// It has finished the answer.
    Completed(&'a Wanted),
    /// It has refused the request, which may be the fault of the request.
    Refused(&'a Wanted),
    Failed {
        wanted: &'a Wanted,
        fault: Fault,
        /// The message for operators, after the name of the provider. Empty if the server has done nothing wrong.
        reason: &'a str,
        /// Set if either the request or a broken server may be the reason.
        suspicion: Option<Suspicion>,
    },
    /// Another server has answered a request that has failed here, so this server is at fault.
    AnsweredElsewhere(&'a Wanted),
    /// A request that has failed here would now go to a fallback that works, but that is held back. This node will not learn who answers.
    PassedOn(&'a Wanted),
    /// Such a request has failed at two servers, so it was probably the reason.
    FailedElsewhere(&'a Wanted),
    /// The failure of such a request looks like a crash.
    Crashed(&'a Wanted),
    /// The server has had a health check right after an error.
    CheckedAfterError {
        wanted: &'a Wanted,
        is_down: bool,
    },
    /// The probe that this `fault` has [called for](Effects::needs_probe) is over.
    ProbeEnded {
        wanted: &'a Wanted,
        fault: Fault,
        result: ProbeResult<'a>,
    },
    /// The server has removed the model from its memory while such a request waited there.
    Unloaded(&'a Wanted),
    /// The client of a request that began at `start` has left before an answer, by its own decision or because the request is too large.
    /// That says nothing about the health of the server: only its next try goes elsewhere.
    ClientLeft {
        try_id: u64,
        start: Instant,
    },
    /// The periodic health check has found the port closed, or open.
    PortChecked {
        is_closed: bool,
    },
    CheckPassed,
    /// It has the reason.
    CheckFailed(&'a str),
    /// The stall detector says which requests need the silent engine, and its state. `None` if the engine works.
    EngineChecked(Option<&'a (PauseScope, EngineState)>),
}

/// What a failed request says about its server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fault {
    /// There was no connection.
    Unreachable,
    /// The connection was closed, or a proxy or a node has no server for the request.
    Unavailable,
    /// It is full. This has its `Retry-After`.
    Overloaded(Option<Duration>),
    /// Likewise for its rate limit.
    RateLimited(Option<Duration>),
    /// A quick 500, which servers also send for bad requests.
    Error,
    /// A slow 500, a failed load, or a whole answer whose text is unfinished.
    FailedRun,
    /// An answer that had begun has ended early.
    BrokeOff,
    /// The same behind another node, whose list will soon have the state of that server.
    BrokeOffAtNode,
    Timeout,
    /// It rejects the key, or the account has no credit.
    Account,
    LacksApi,
    LacksModel,
    /// It keeps refusing such requests, and another server has answered the last one.
    WrongRefusals,
}

/// What is known of a failure that may come from a broken server.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Suspicion {
    /// The [`try_id`](crate::ModelRequest::try_id) of the request. Without one, the failure does not count.
    pub(crate) try_id: Option<u64>,
    /// What its error is about.
    pub(crate) subject: Option<ErrorSubject>,
    /// Whether a probe can follow.
    pub(crate) can_probe: bool,
}

/// How the probe after a failure has ended. A failure has its reason.
#[derive(Clone, Copy, Debug)]
pub(crate) enum ProbeResult<'a> {
    Passed,
    Failed(&'a str),
    /// A proxy has answered 502 at once.
    Restarting(&'a str),
}

/// What the stall detector says of an engine that has not answered a probe.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum EngineState {
    /// It may be reading a prompt.
    Reading,
    /// No prompt explains its silence any longer.
    Silent,
    /// That has lasted so long that it counts as hanging. This has the message for operators, which follows the name of the provider.
    Stalled(String),
}

/// What follows from an [`Event`].
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Effects {
    /// Requests that wait for a slot should look at their servers now, and again after this time unless it is zero.
    pub(crate) wake_queues: Option<Duration>,
    /// Open requests should look whether they are to be given up.
    pub(crate) is_outage: bool,
    pub(crate) log: Option<News>,
    /// Whether a check, or the removal of a model, is news.
    pub(crate) has_changed: bool,
    /// The sender of the event has to probe the server, and then send [`Event::ProbeEnded`].
    pub(crate) needs_probe: bool,
    /// A second server should get the refused request, to show which of them is at fault.
    pub(crate) needs_second_server: bool,
}

/// What operators are told.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum News {
    /// The server has begun to fail, for this reason.
    Fails(String),
    Recovered,
}
