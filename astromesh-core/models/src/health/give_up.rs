//! When a node gives up a request to a server that seems to be down.
//!
//! Ending a request helps only if another server can take it over. Otherwise the client loses nothing by waiting, since the server may
//! only be slow.

use crate::formats::request::Wanted;
use crate::health::Health;
use crate::health::breaker::queries::Outage;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// How long a request must have been silent before a failed health check ends it.
const SILENCE: Duration = Duration::from_secs(1);

/// How long a server accepts no connections until its silent answers end in any case. When vLLM is stopped, it closes its port, and waits
/// until its clients close their connections.
const STOPPED_FOR: Duration = Duration::from_secs(5);

/// How long a server is stalled until its requests end in any case.
const STALLED_FOR: Duration = Duration::from_secs(120);

/// How often a request looks for another server during an outage.
const LOOK_INTERVAL: Duration = Duration::from_millis(250);

/// Says whether another server than the present one is ready for such a request, on this node or on another one.
pub(crate) type HasOtherServer = Arc<dyn Fn(&Wanted, Successor) -> bool + Send + Sync>;

/// Which servers may get a request after the present one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Successor {
    Any,
    /// Only a fallback, with the one attempt beyond the limits.
    Fallback,
}

/// How far a request has come at its server.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Phase {
    Unsent,
    /// It was sent at this time, and has no response.
    Sent(Instant),
    /// Its answer has begun, and has been silent since this time.
    Answering(Instant),
}

/// A request that waits for its server.
#[derive(Clone, Copy)]
pub(crate) struct Waiting<'a> {
    /// With the server's own name of the model.
    pub(crate) wanted: &'a Wanted,
    pub(crate) phase: Phase,
    /// Whether the [limits of its runs](astromesh_router::RunLedger::is_last_run) would end it if this one failed now.
    pub(crate) is_last_run: bool,
    /// Says whether such a server can take it over.
    pub(crate) can_move: &'a (dyn Fn(Successor) -> bool + Sync),
}

/// Why a request is given up.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum GivenUp {
    /// The server has closed its port.
    Stopped,
    /// It answers no health checks. That is only a guess: its machine may be swapping.
    Silent,
    /// Its engine hangs. This has the message for operators.
    Stalled(String),
}

impl Health {
    /// Why the request is to end now, if it is.
    pub(crate) fn given_up(&self, request: Waiting<'_>) -> Option<GivenUp> {
        let outage = self.record.read(|it| it.outage(request.wanted))?;
        judge(&outage, request, self.answers_while_busy(), Instant::now())
    }

    /// Waits until [`Self::given_up`] has a reason.
    pub(crate) async fn wait_until_given_up(&self, request: Waiting<'_>) -> GivenUp {
        loop {
            let news = self.record.next_outage();
            if self.record.read(|it| it.outage(request.wanted)).is_none() {
                news.await;
                continue;
            }
            if let Some(reason) = self.given_up(request) {
                return reason;
            }
            tokio::select! {
                () = news => {}
                () = sleep(LOOK_INTERVAL) => {}
            }
        }
    }
}

/// The rule. Unless a server `answers_while_busy`, a failed health check says nothing about its open requests.
fn judge(
    outage: &Outage,
    request: Waiting<'_>,
    answers_while_busy: bool,
    now: Instant,
) -> Option<GivenUp> {
    if let (Phase::Answering(since), Some(closed)) = (request.phase, outage.closed_since)
        && now >= closed.max(since) + STOPPED_FOR
    {
        return Some(GivenUp::Stopped);
    }
    // On its last run, a request has only this server and a fallback left that could answer.
    let successor = match request.is_last_run {
        true => Successor::Fallback,
        false => Successor::Any,
    };
    // The system of a frozen server keeps its connections open.
    if let Phase::Sent(since) | Phase::Answering(since) = request.phase
        && answers_while_busy
        && (outage.unreachable_at).is_some_and(|at| at >= since + SILENCE)
        && (request.can_move)(successor)
    {
        return Some(GivenUp::Silent);
    }
    // A probe has shown that this server cannot answer, so the last run is no exception.
    let (since, reason) = outage.stall.as_ref()?;
    (now >= *since + STALLED_FOR || (request.can_move)(Successor::Any))
        .then(|| GivenUp::Stalled(reason.clone()))
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn only_an_answer_that_cannot_come_ends_without_another_server() {
        let (start, wanted) = (Instant::now(), Wanted::chat("m"));
        let silent = Outage {
            unreachable_at: Some(start + 3 * SECOND),
            ..Outage::default()
        };
        let closed = Outage {
            closed_since: Some(start),
            ..Outage::default()
        };
        let stalled = Outage {
            stall: Some((start, String::new())),
            ..Outage::default()
        };
        let (unsent, sent, answering) =
            (Phase::Unsent, Phase::Sent(start), Phase::Answering(start));
        let never = None;
        // After how many seconds it ends: with another server that is no fallback, the same on its last run, and without another server.
        for (outage, phase, expected) in [
            (&silent, unsent, [never, never, never]),
            (&silent, sent, [Some(3), never, never]),
            (&silent, answering, [Some(3), never, never]),
            (&silent, Phase::Sent(start + 3 * SECOND), [never; 3]),
            (&closed, sent, [never; 3]),
            (&closed, answering, [Some(5); 3]),
            (&stalled, unsent, [Some(3), Some(3), Some(120)]),
            (&stalled, sent, [Some(3), Some(3), Some(120)]),
            (&stalled, answering, [Some(3), Some(3), Some(120)]),
        ] {
            let end = |(can_move, is_last_run): (bool, bool)| {
                let request = Waiting {
                    wanted: &wanted,
                    phase,
                    is_last_run,
                    can_move: &|successor| can_move && successor == Successor::Any,
                };
                (3..600).find(|s| judge(outage, request, true, start + *s * SECOND).is_some())
            };
            let ends = [(true, false), (true, true), (false, false)].map(end);
            assert_eq!(ends, expected, "{outage:?} {phase:?}");
        }
    }
}
