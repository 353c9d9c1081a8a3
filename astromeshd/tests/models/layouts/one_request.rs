//! One request meets a fault at the first server that gets it, or at both.

use super::cluster::{CLIENT_TIMEOUT, Cluster, Form, Layout, Servers};
use super::servers::Fault::{
    Block, ClosedPort, Crash, Cut, Deaf, ErrorEvent, Freeze, Proxy, RetryAfter, Slow, Stall, Status,
};
use super::servers::Stage::{Head, Nothing, Words};
use super::servers::{Fault, QUESTION, WORK};
use super::{Difference, Scenario, sweep};
use crate::models::bystanders::scene::{unique, with_trusted_tls};
use futures_util::future::{join, select};
use lab::sample;
use std::fmt;
use std::ops::Range;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// How long a client waits that leaves early.
const SHORT_TIMEOUT: Duration = Duration::from_secs(1);

/// How long a client waits for a stalled engine. The timeouts of a node are longer.
const LONG_TIMEOUT: Duration = Duration::from_secs(200);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Variant {
    /// The first server has the fault.
    First,
    Both,
    /// The first one has it, and the client leaves early and sends its request again.
    Leaves,
    /// The first one has it, and the request is too large for the second one.
    SecondRefuses,
    /// The other way round.
    FirstRefuses,
    /// The first one has it, and the second one crashes.
    SecondCrashes,
    /// The first one refuses the request, and the second one is known to be deaf when it gets it.
    DeafBefore,
    /// Both have it, and the fallback is full.
    FallbackRefuses,
    /// Both have it, and the fallback calls the request invalid.
    FallbackRejects,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct OneRequest {
    fault: Fault,
    form: Form,
    variant: Variant,
    has_fallback: bool,
}

pub(super) struct Outcome {
    /// See [`Reply::end`](super::cluster::Reply::end).
    end: String,
    /// At the first, the second and the paid server.
    runs: [usize; 3],
    seconds: u64,
}

/// The end, the runs and the seconds of an [`Outcome`].
type Expected = (&'static str, [usize; 3], Range<u64>);

fn faults(form: Form) -> Vec<Fault> {
    let mut faults = Vec::from([400, 401, 404, 408, 413, 429, 500, 502, 503, 504].map(Status));
    faults.extend([Slow(408), Slow(500), RetryAfter(429), RetryAfter(503)]);
    faults.extend([Proxy(502), Proxy(503), Block, ClosedPort]);
    for fault in [Cut, Crash, Freeze, Deaf, Stall] {
        faults.extend([Nothing, Words].map(fault));
        faults.extend((form == Form::Stream).then_some(fault(Head)));
    }
    match form {
        Form::Stream => faults.extend([Head, Words].map(ErrorEvent)),
        // A server sends a whole answer when its engine has finished.
        Form::Whole => faults.retain(|fault| *fault != Stall(Words)),
    }
    faults
}

impl Scenario for OneRequest {
    type Outcome = Outcome;
    type Expected = Expected;

    const DIFFERENCES: &[Difference<Self>] =
        &[
            // The request returns to the deaf server, but its prompt starts again there.
            Difference {
                name: "a node does not know which other nodes have had a request",
                expected: |it, layout| {
                    (it.variant == Variant::FirstRefuses && layout != Layout::OneNode).then_some((
                        "second",
                        [1, 2, 0],
                        7..12,
                    ))
                },
            },
            // The gateway does not learn that these are the same service.
            Difference {
                name: "each node asks its own fallback",
                expected: |it, layout| {
                    (it.variant == Variant::FallbackRefuses && layout != Layout::OneNode)
                        .then_some(("second", [1, 2, 2], 10..17))
                },
            },
            // The client's node remembers a client that has left only for another node, and only until the head of the response. The node
            // of the server remembers it too, but can choose only among its own providers.
            Difference {
                name: "the second try of a stream returns to the node that its client has left",
                expected: |it, layout| {
                    let is_forgotten = match layout {
                        Layout::OneNode => false,
                        Layout::OwnNode => it.form == Form::Stream,
                        Layout::OtherNode | Layout::Gateway => it.fault.stage() == Head,
                    };
                    // A node with a fallback returns the request instead of using that.
                    (it.variant == Variant::Leaves && is_forgotten && !it.has_fallback)
                        .then(|| ("second", [2, 1, 0], it.detection()))
                },
            },
        ];

    fn all(has_fallback: bool) -> Vec<Self> {
        let mut all = Vec::new();
        use Variant::{
            Both, DeafBefore, FallbackRefuses, FallbackRejects, First, FirstRefuses, Leaves,
            SecondCrashes, SecondRefuses,
        };
        let returns = [
            SecondRefuses,
            FirstRefuses,
            SecondCrashes,
            DeafBefore,
            FallbackRefuses,
            FallbackRejects,
        ];
        for variant in [First, Both, Leaves].into_iter().chain(returns) {
            for form in [Form::Whole, Form::Stream] {
                let mut faults = faults(form);
                let is_silent = |fault: &Fault| matches!(fault, Stall(Nothing | Head));
                match variant {
                    First => {}
                    // Finding two such stalls takes longer than a client waits.
                    Both => faults.retain(|fault| !is_silent(fault)),
                    Leaves => faults.retain(is_silent),
                    // A fallback that works would answer.
                    _ => faults.retain(|fault| {
                        *fault == Deaf(Nothing)
                            && has_fallback == matches!(variant, FallbackRefuses | FallbackRejects)
                    }),
                }
                all.extend(faults.into_iter().map(|fault| Self {
                    fault,
                    form,
                    variant,
                    has_fallback,
                }));
            }
        }
        all
    }

    async fn run(&self, servers: &Servers, layout: Layout) -> Outcome {
        let cluster = servers.start(layout).await;
        // The first server has the lower load when the request arrives, and when its client tries again.
        servers.second.state().warm_up_delay = match self.variant {
            Variant::Leaves => 2 * SHORT_TIMEOUT,
            _ => WORK,
        };
        let warm_ups = select(Box::pin(cluster.warm_up()), Box::pin(cluster.warm_up()));
        let (reply, at_second) = warm_ups.await.factor_first();
        assert_eq!(reply.end, "first", "{self}, {layout:?}");
        // An answer in the same instant as the request would show a node that the server works.
        sleep(WORK / 10).await;
        let (outcome, _) = join(self.ask(servers, &cluster), at_second).await;
        cluster.stop().await;
        outcome
    }

    fn expected(&self) -> Expected {
        let (runs, once) = (self.runs_at_faulty(), self.detection());
        if let Some(status) = self.final_status() {
            return (status, [1, 0, 0], once);
        }
        let has_words = (self.form, self.fault.stage()) == (Form::Stream, Words);
        let second = if has_words { "first+second" } else { "second" };
        let paid = if has_words {
            "first+second+paid"
        } else {
            "paid"
        };
        let twice = 2 * once.start..2 * once.end;
        match (self.variant, self.fault) {
            (Variant::First, _) => (second, [runs, 1, 0], once),
            (Variant::Leaves, _) => (second, [1, 1, 0], 1..2),
            // A plain proxy would have waited for the deaf server.
            (Variant::SecondRefuses | Variant::SecondCrashes, _) => ("first", [2, 1, 0], 7..12),
            // A node repeats its first stream to a server after a 400, in case that does not know `stream_options`.
            (Variant::FallbackRejects, _) if self.form == Form::Stream => {
                ("second", [1, 2, 2], 10..17)
            }
            (Variant::FallbackRefuses | Variant::FallbackRejects, _) => {
                ("second", [1, 2, 1], 10..17)
            }
            (Variant::DeafBefore, _) => ("second", [1, 1, 0], 7..12),
            (Variant::FirstRefuses, _) => ("second", [1, 1, 0], 5..6),
            (Variant::Both, _) if self.has_fallback => (paid, [runs, runs, 1], twice),
            // The request stays at the last server that could answer it.
            (Variant::Both, Deaf(_)) => (second, [1, 1, 0], 7..10),
            (Variant::Both, Freeze(_)) => ("timeout", [1, 1, 0], 30..31),
            (Variant::Both, Stall(_)) => ("broken", [1, 1, 0], 140..180),
            (Variant::Both, _) => (self.last_error(), [runs, runs, 0], twice),
        }
    }

    fn is_met((end, runs, seconds): &Expected, outcome: &Outcome) -> bool {
        outcome.end == *end && outcome.runs == *runs && seconds.contains(&outcome.seconds)
    }
}

impl OneRequest {
    /// What the client gets if no other server may get the request.
    fn final_status(&self) -> Option<&'static str> {
        match self.fault {
            Status(400) | Block => Some("400"),
            // Another server would take as long.
            Status(504) | Slow(408) => Some("504"),
            _ => None,
        }
    }

    /// What the client gets if both servers have failed.
    fn last_error(&self) -> &'static str {
        match self.fault {
            _ if self.form == Form::Stream && self.fault.stage() != Nothing => "broken",
            Status(404) => "404",
            Status(413) => "413",
            Status(429) | RetryAfter(429) => "429",
            Status(500) | Slow(500) => "500",
            Cut(_) | Crash(_) => "502",
            _ => "503",
        }
    }

    fn runs_at_faulty(&self) -> usize {
        match self.fault {
            ClosedPort => 0,
            // The connection may only have been stale, so the request is sent again on a new one.
            Cut(Nothing) => 2,
            _ => 1,
        }
    }

    /// After how many seconds a node knows of the fault.
    fn detection(&self) -> Range<u64> {
        match self.fault {
            Slow(_) => 2..3,
            Freeze(_) | Deaf(_) => 2..5,
            Stall(Words) => 10..14,
            // Silence before the first word may have a harmless cause.
            Stall(_) if self.form == Form::Stream => 124..129,
            Stall(_) => 149..154,
            _ => 0..1,
        }
    }

    async fn ask(&self, servers: &Servers, cluster: &Cluster) -> Outcome {
        let (at_first, at_second) = match self.variant {
            Variant::First | Variant::Leaves => (self.fault, None),
            Variant::Both | Variant::FallbackRefuses | Variant::FallbackRejects => {
                (self.fault, Some(self.fault))
            }
            Variant::SecondCrashes => (self.fault, Some(Crash(Nothing))),
            Variant::DeafBefore => {
                // It still has a warm-up, so its node checks it each second.
                servers.second.be_deaf_for(Duration::from_secs(14));
                sleep(Duration::from_secs(6)).await;
                (Status(413), None)
            }
            Variant::SecondRefuses => (self.fault, Some(Status(413))),
            Variant::FirstRefuses => (Status(413), Some(self.fault)),
        };
        servers.first.set_fault(at_first);
        if let Some(fault) = at_second {
            servers.second.set_fault(fault);
        }
        match (self.variant, &servers.paid) {
            (Variant::FallbackRefuses, Some(paid)) => paid.set_fault(Status(429)),
            (Variant::FallbackRejects, Some(paid)) => paid.set_fault(Status(400)),
            _ => {}
        }
        let (prompt, start) = (unique(QUESTION), Instant::now());
        let request = async {
            if self.variant == Variant::Leaves {
                cluster.send(&prompt, self.form, SHORT_TIMEOUT).await;
                sleep(WORK).await;
            }
            let limit = match self.fault {
                Stall(_) => LONG_TIMEOUT,
                _ => CLIENT_TIMEOUT,
            };
            let reply = cluster.send(&prompt, self.form, limit).await;
            Outcome {
                end: reply.end,
                runs: servers.runs(),
                seconds: start.elapsed().as_secs(),
            }
        };
        let first_choice = async {
            sleep(WORK).await;
            let is_first = self.fault == ClosedPort || servers.runs() == [1, 0, 0];
            assert!(is_first, "{self}: the request has begun elsewhere");
        };
        join(request, first_choice).await.0
    }
}

impl fmt::Display for OneRequest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let fallback = if self.has_fallback { "paid" } else { "-" };
        let scenario = format!("{:?} {:?} {:?}", self.variant, self.form, self.fault);
        write!(f, "one    | {fallback:4} | {scenario:38}")
    }
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { end, runs, seconds } = self;
        write!(f, "{end:17} runs {runs:?} {seconds:3} s")
    }
}

/// Runs the one scenario with these values.
async fn run_only(variant: Variant, fault: Fault) {
    let is_it = |it: &OneRequest| (it.variant, it.fault, it.form) == (variant, fault, Form::Whole);
    sweep(None, |all| all.filter(|(_, it)| is_it(it))).await;
}

#[tokio::test(start_paused = true)]
async fn a_request_leaves_a_server_that_freezes_before_its_answer() {
    run_only(Variant::First, Freeze(Nothing)).await;
}

#[tokio::test(start_paused = true)]
async fn a_request_stays_at_the_second_of_two_deaf_servers() {
    run_only(Variant::Both, Deaf(Nothing)).await;
}

#[tokio::test(start_paused = true)]
async fn a_request_returns_to_a_deaf_server_if_the_other_one_refuses_it() {
    run_only(Variant::SecondRefuses, Deaf(Nothing)).await;
    run_only(Variant::FirstRefuses, Deaf(Nothing)).await;
    run_only(Variant::DeafBefore, Deaf(Nothing)).await;
}

#[tokio::test(start_paused = true)]
async fn a_request_returns_to_a_deaf_server_if_the_fallback_calls_it_invalid() {
    let is_it = |it: &OneRequest| it.variant == Variant::FallbackRejects;
    with_trusted_tls(async |tls| sweep(Some(tls), |all| all.filter(|(_, it)| is_it(it))).await)
        .await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn each_fault_ends_alike_in_each_layout() {
    sweep::<OneRequest, _>(None, |all| sample(all, 13)).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn each_fault_ends_alike_beside_a_paid_fallback() {
    with_trusted_tls(async |tls| sweep::<OneRequest, _>(Some(tls), |all| sample(all, 17)).await)
        .await;
}
