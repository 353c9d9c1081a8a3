//! A server keeps its fault while questions arrive in pairs, and is then repaired. By their load alone, each server would get half of them.

use super::cluster::{Cluster, Form, Layout, Servers};
use super::servers::Fault::{
    Crash, Cut, ErrorEvent, Freeze, Proxy, RetryAfter, Slow, Stall, Status,
};
use super::servers::Stage::{Head, Nothing, Words};
use super::servers::{BAD_INPUT, Fault, QUESTION};
use super::{Difference, Scenario, sweep};
use crate::models::bystanders::scene::with_trusted_tls;
use futures_util::future::{join, join_all};
use lab::sample;
use std::collections::BTreeSet;
use std::fmt;
use std::ops::RangeInclusive;
use std::time::Duration;
use tokio::time::{Instant, sleep};

const PAIRS: u32 = 30;

/// The time between two pairs. A circuit stays open for longer.
const INTERVAL: Duration = Duration::from_millis(600);

/// The number of pairs for each bad request.
const BAD_ONE_IN: usize = 4;

/// An answer that takes longer has waited for a server that does not answer.
const LATE: Duration = Duration::from_secs(2);

/// No circuit stays open so long.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(70);

/// Where the fault is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Variant {
    First,
    Both,
    /// In the requests of another client, at both servers.
    BadInput,
    /// The first server has it, and such requests also meet it at the second one.
    FirstAndBadInput,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Series {
    fault: Fault,
    form: Form,
    variant: Variant,
    has_fallback: bool,
}

/// What has become of the questions. Bad requests are not counted.
#[derive(Clone, Debug)]
pub(super) struct Counts<T> {
    failed: T,
    late: T,
    /// The runs at the first server, or at both if both are broken.
    runs: T,
    /// The runs at the fallback.
    paid: T,
    /// The probes at both servers.
    probes: T,
    /// The seconds from the repair until the first server answers.
    recovery: T,
}

type Expected = Counts<RangeInclusive<usize>>;

/// No client notices the fault, and nothing is paid for.
const UNHARMED: Expected = Counts {
    failed: 0..=0,
    late: 0..=0,
    runs: 0..=0,
    paid: 0..=0,
    probes: 0..=0,
    recovery: 0..=7,
};

/// The recovery if a circuit opens for a minute.
const AFTER_A_MINUTE: RangeInclusive<usize> = 40..=52;

const FAULTS: [(Fault, Form); 21] = [
    (Status(400), Form::Whole),
    (Status(400), Form::Stream),
    (Status(401), Form::Whole),
    (Status(404), Form::Whole),
    (Status(429), Form::Whole),
    (RetryAfter(429), Form::Stream),
    (Status(500), Form::Whole),
    (Status(500), Form::Stream),
    (Slow(500), Form::Whole),
    (Proxy(502), Form::Whole),
    (Status(503), Form::Stream),
    (RetryAfter(503), Form::Whole),
    (Status(504), Form::Whole),
    (Cut(Nothing), Form::Whole),
    (Cut(Words), Form::Stream),
    (ErrorEvent(Head), Form::Stream),
    (ErrorEvent(Words), Form::Stream),
    (Crash(Nothing), Form::Whole),
    (Freeze(Nothing), Form::Whole),
    (Freeze(Words), Form::Stream),
    (Stall(Words), Form::Stream),
];

impl Scenario for Series {
    type Outcome = Counts<usize>;
    type Expected = Expected;

    const DIFFERENCES: &[Difference<Self>] = &[
        // A node sends the fifth refusal in a row to a second server of its own, and ejects the first one if that answers. Between nodes,
        // the library compares the rates of refusals, which takes more requests and repeats none.
        Difference {
            name: "refusals have another judge between nodes",
            expected: |it, layout| {
                let applies = (it.variant, it.fault) == (Variant::First, Status(400));
                (applies && layout != Layout::OneNode).then(|| Counts {
                    failed: 8..=14,
                    runs: 8..=14,
                    recovery: 0..=35,
                    ..it.expected()
                })
            },
        },
        // A closed connection opens the circuit of a server for a second, because the server may be restarting. A node that has forwarded
        // the request counts it as an error, whose back-off doubles.
        Difference {
            name: "only another node backs off after closed connections",
            expected: |it, layout| {
                let applies = (it.variant, it.fault) == (Variant::First, Cut(Nothing));
                (applies && !it.has_fallback && is_remote(layout)).then(|| Counts {
                    runs: 8..=12,
                    recovery: 0..=18,
                    ..it.expected()
                })
            },
        },
    ];

    fn all(has_fallback: bool) -> Vec<Self> {
        use Variant::{BadInput, Both, First, FirstAndBadInput};
        let all = [First, Both, BadInput, FirstAndBadInput].map(|variant| {
            FAULTS.map(|(fault, form)| Self {
                fault,
                form,
                variant,
                has_fallback,
            })
        });
        let is_useful = |it: &Self| match (it.variant, it.fault) {
            (First, _) => true,
            // Without a fallback, all questions would fail.
            (Both, Status(500) | Slow(500) | Proxy(502) | RetryAfter(_) | ErrorEvent(Head)) => {
                has_fallback
            }
            (BadInput, Status(400 | 500) | Slow(500) | Cut(Nothing) | ErrorEvent(Head)) => true,
            (FirstAndBadInput, Status(500)) => true,
            _ => false,
        };
        all.into_iter().flatten().filter(is_useful).collect()
    }

    async fn run(&self, servers: &Servers, layout: Layout) -> Counts<usize> {
        let cluster = servers.start(layout).await;
        let (first, second) = (&servers.first, &servers.second);
        match self.variant {
            Variant::First | Variant::FirstAndBadInput => first.set_fault(self.fault),
            Variant::Both => [first, second]
                .iter()
                .for_each(|it| it.set_fault(self.fault)),
            Variant::BadInput => {}
        }
        let mut bad_requests = 0..0;
        if matches!(self.variant, Variant::BadInput | Variant::FirstAndBadInput) {
            bad_requests = 0..PAIRS;
            for server in [first, second] {
                server.state().fault_of_bad_input = Some(self.fault);
            }
        }
        let ask = async |prompt, delay| {
            sleep(delay).await;
            cluster.ask(prompt, self.form).await
        };
        let questions = (0..2 * PAIRS).map(|number| ask(QUESTION, number / 2 * INTERVAL));
        let bad_requests = bad_requests.step_by(BAD_ONE_IN);
        let bad_requests = bad_requests.map(|pair| ask(BAD_INPUT, pair * INTERVAL + INTERVAL / 4));
        let (replies, _) = join(join_all(questions), join_all(bad_requests)).await;
        let [at_first, at_second, paid] = servers.runs();
        let probes = first.state().probes + second.state().probes;
        let counts = Counts {
            failed: replies.iter().filter(|it| !it.is_whole).count(),
            late: replies.iter().filter(|it| it.took > LATE).count(),
            runs: match self.variant {
                Variant::Both => at_first + at_second,
                _ => at_first,
            },
            paid,
            probes,
            recovery: self.recover(servers, &cluster).await,
        };
        cluster.stop().await;
        counts
    }

    fn expected(&self) -> Expected {
        match self.variant {
            Variant::First => self.expected_of_first(),
            Variant::Both => self.expected_of_both(),
            // Neither server is avoided for it, and nobody else is paid for.
            Variant::BadInput => match self.fault {
                // A stream that fails at another node keeps requests from that node for four seconds, whatever the reason.
                ErrorEvent(_) => Counts {
                    runs: 1..=59,
                    ..UNHARMED
                },
                // A node that happens to get most of these requests has slow answers from its fallback. The library may eject it for that,
                // for half a minute at most. The servers of one node are not compared by their latency.
                Slow(_) if self.has_fallback => Counts {
                    runs: 5..=55,
                    probes: 0..=10,
                    recovery: 0..=35,
                    ..UNHARMED
                },
                _ => Counts {
                    runs: 15..=45,
                    ..UNHARMED
                },
            },
            // The second server is excused for the bad requests, and so stays ahead of the broken one.
            Variant::FirstAndBadInput => Counts {
                runs: 1..=5,
                recovery: 0..=35,
                ..UNHARMED
            },
        }
    }

    fn is_met(expected: &Expected, outcome: &Counts<usize>) -> bool {
        let mut pairs = expected.all().into_iter().zip(outcome.all());
        pairs.all(|(range, count)| range.contains(count))
    }
}

/// Whether the first server is on another node than the one that the client calls.
fn is_remote(layout: Layout) -> bool {
    matches!(layout, Layout::OtherNode | Layout::Gateway)
}

impl Series {
    fn expected_of_first(&self) -> Expected {
        // Beside a paid fallback, a probe decides whether a server is broken.
        let probes = |range| if self.has_fallback { range } else { 0..=0 };
        match self.fault {
            // The fifth refusal goes on to the second server, and the first one is ejected.
            Status(400) => Counts {
                failed: 4..=4,
                runs: 6..=8,
                ..UNHARMED
            },
            Status(401) | RetryAfter(_) => Counts {
                runs: 1..=2,
                recovery: AFTER_A_MINUTE,
                ..UNHARMED
            },
            // A timeout is not retried.
            Status(504) => Counts {
                failed: 1..=3,
                runs: 1..=3,
                recovery: AFTER_A_MINUTE,
                ..UNHARMED
            },
            // The back-off doubles from a second on.
            Status(500) => Counts {
                runs: 4..=6,
                recovery: 12..=20,
                ..UNHARMED
            },
            Slow(_) => Counts {
                late: 3..=7,
                runs: 3..=7,
                probes: probes(2..=4),
                recovery: 0..=12,
                ..UNHARMED
            },
            // The server may be restarting, and is tested after each second.
            Proxy(_) => Counts {
                runs: 9..=11,
                probes: probes(4..=8),
                ..UNHARMED
            },
            Cut(Nothing) if self.has_fallback => Counts {
                runs: 6..=12,
                probes: 4..=10,
                ..UNHARMED
            },
            // Each test is sent twice, since its connection may have been stale.
            Cut(Nothing) => Counts {
                runs: 18..=22,
                ..UNHARMED
            },
            Cut(_) | ErrorEvent(_) => Counts {
                runs: 3..=5,
                probes: probes(2..=4),
                ..UNHARMED
            },
            Crash(_) => Counts {
                runs: 1..=2,
                ..UNHARMED
            },
            // A health check closes the circuit before its five seconds are over.
            Freeze(Nothing) => Counts {
                late: 1..=3,
                runs: 1..=2,
                recovery: 0..=4,
                ..UNHARMED
            },
            Freeze(_) => Counts {
                late: 1..=3,
                runs: 1..=2,
                ..UNHARMED
            },
            Stall(_) => Counts {
                late: 1..=3,
                runs: 1..=3,
                probes: 1..=2,
                ..UNHARMED
            },
            // The circuit opens for five seconds.
            _ => Counts {
                runs: 3..=5,
                ..UNHARMED
            },
        }
    }

    /// The fallback answers all questions.
    fn expected_of_both(&self) -> Expected {
        let all_paid = Counts {
            paid: 60..=60,
            ..UNHARMED
        };
        match self.fault {
            RetryAfter(_) => Counts {
                runs: 2..=4,
                recovery: AFTER_A_MINUTE,
                ..all_paid
            },
            Status(_) => Counts {
                runs: 120..=120,
                ..all_paid
            },
            Slow(_) => Counts {
                late: 10..=22,
                runs: 10..=22,
                probes: 2..=6,
                ..all_paid
            },
            Proxy(_) => Counts {
                runs: 20..=22,
                probes: 10..=14,
                ..all_paid
            },
            _ => Counts {
                runs: 8..=12,
                probes: 4..=8,
                ..all_paid
            },
        }
    }

    /// Repairs the servers, and returns after how many seconds the first one answers.
    async fn recover(&self, servers: &Servers, cluster: &Cluster) -> usize {
        if matches!(self.fault, Crash(_)) {
            // Its port stays closed.
            return 0;
        }
        servers.first.repair();
        servers.second.repair();
        let start = Instant::now();
        while start.elapsed() < RECOVERY_TIMEOUT {
            let pair = join_all([(); 2].map(|()| cluster.ask(QUESTION, self.form))).await;
            if pair.iter().any(|reply| reply.end == "first") {
                break;
            }
            sleep(INTERVAL.max(start.elapsed() / 8)).await;
        }
        usize::try_from(start.elapsed().as_secs()).unwrap()
    }
}

impl<T> Counts<T> {
    fn all(&self) -> [&T; 6] {
        [
            &self.failed,
            &self.late,
            &self.runs,
            &self.paid,
            &self.probes,
            &self.recovery,
        ]
    }
}

impl fmt::Display for Series {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let fallback = if self.has_fallback { "paid" } else { "-" };
        let scenario = format!("{:?} {:?} {:?}", self.variant, self.form, self.fault);
        write!(f, "series | {fallback:4} | {scenario:38}")
    }
}

impl fmt::Display for Counts<usize> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [failed, late, runs, paid, probes, recovery] = self.all();
        write!(
            f,
            "failed {failed:2} late {late:2} runs {runs:3} paid {paid:2} probes {probes:2} recovery {recovery:2} s"
        )
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_broken_server_is_avoided_alike_in_each_layout() {
    sweep::<Series, _>(None, |all| sample(all, 6)).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_broken_server_is_avoided_alike_beside_a_paid_fallback() {
    with_trusted_tls(async |tls| sweep::<Series, _>(Some(tls), |all| sample(all, 13)).await).await;
}

/// Neither a fallback that is down nor a bad request lengthens the back-off, which would keep a healthy server idle.
#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn both_servers_return_at_once_after_requests_that_the_fallback_has_failed_too() {
    with_trusted_tls(async |tls| {
        let servers = Servers::new(Some(tls)).await;
        let paid = servers.paid.as_ref().unwrap();
        for (prompt, own_fault, paid_fault) in [
            (QUESTION, Proxy(502), Proxy(502)),
            (BAD_INPUT, Slow(500), Status(400)),
        ] {
            for layout in Layout::ALL {
                let cluster = servers.start(layout).await;
                let faults = [
                    (&servers.first, own_fault),
                    (&servers.second, own_fault),
                    (paid, paid_fault),
                ];
                for (server, fault) in faults {
                    match prompt {
                        QUESTION => server.set_fault(fault),
                        _ => server.state().fault_of_bad_input = Some(fault),
                    }
                }
                // Each circuit of the fallback is half-open again before the next request.
                for _ in 0..16 {
                    sleep(Duration::from_secs(6)).await;
                    assert!(!cluster.ask(prompt, Form::Whole).await.is_whole);
                }
                faults.iter().for_each(|(server, _)| server.repair());
                sleep(Duration::from_secs(2)).await;
                // A half-open circuit admits one request.
                for _ in 0..3 {
                    join(cluster.warm_up(), cluster.warm_up()).await;
                }
                let replies = join_all([(); 8].map(|()| cluster.ask(QUESTION, Form::Whole))).await;
                let ends: BTreeSet<_> = replies.iter().map(|it| it.end.as_str()).collect();
                assert_eq!(ends, ["first", "second"].into(), "{prompt}, {layout:?}");
                cluster.stop().await;
            }
        }
    })
    .await;
}
