//! The list of cases.

mod addresses;
mod clocks;
mod cuts;
mod fifty;
mod overload;
mod requests;
mod scarce;
mod serf_start;
mod streams;
mod together;

use crate::case_run::{CaseResult, CaseRun};
use std::pin::Pin;
use together::Daemons;

type CaseFuture = Pin<Box<dyn Future<Output = CaseResult>>>;

/// A case: a fault, and the code that causes it.
pub(crate) struct Case {
    pub(crate) name: &'static str,
    /// The description for the table.
    pub(crate) fault: &'static str,
    /// The number of runs.
    pub(crate) runs: usize,
    /// The number of runs with `--slice`.
    pub(crate) runs_in_slice: usize,
    /// Whether no other case may run at the same time, because the case measures.
    pub(crate) is_alone: bool,
    pub(crate) run: Box<dyn Fn(CaseRun) -> CaseFuture + Send + Sync>,
}

impl Case {
    /// Sets the number of runs, and the number with `--slice`.
    fn times(self, runs: usize, runs_in_slice: usize) -> Self {
        Self {
            runs,
            runs_in_slice,
            ..self
        }
    }

    fn alone(self) -> Self {
        let is_alone = true;
        Self { is_alone, ..self }
    }
}

fn case<F: Future<Output = CaseResult> + 'static>(
    name: &'static str,
    fault: &'static str,
    run: impl Fn(CaseRun) -> F + Send + Sync + 'static,
) -> Case {
    Case {
        name,
        fault,
        runs: 1,
        runs_in_slice: 1,
        is_alone: false,
        run: Box::new(move |parameters| Box::pin(run(parameters))),
    }
}

fn mass_start(name: &'static str, fault: &'static str, daemons: Daemons) -> Case {
    let case = case(name, fault, move |run| together::start(run, daemons));
    case.times(1, 0).alone()
}

/// All cases, the longest first.
pub(crate) fn all() -> Vec<Case> {
    let clocks = "wall clocks −1 h, 0, +1 h, +10 years; then kill -9 of a node with a fast clock";
    let throttled = "one of 8 with 5 % of a core, shared with a busy loop";
    let few_files = "`ulimit -n 64`, then 100 idle connections to one of them";
    let short_timers = "50 with 0.5/3/6 s: one killed, then 5 % packet loss";
    let endings = "requests that end in 10 ways, while the node is killed again and again";
    let sharing = |count, has_key| Daemons {
        count,
        has_key,
        percent: None,
        aim_seconds: None,
    };
    vec![
        case(
            "refused",
            "partition 1/7 with rejected packets, then healed",
            cuts::refused,
        ),
        case(
            "one-way-packets",
            "3 pairs with packets in one direction only",
            cuts::one_way_packets,
        ),
        case(
            "one-way-in",
            "one node without incoming connections",
            cuts::one_way_in,
        ),
        case(
            "one-way-out",
            "one node without outgoing connections",
            cuts::one_way_out,
        ),
        case("black-hole", "3 of 8 drop all packets", cuts::black_hole),
        case("loss-5", "5 % packet loss", |run| cuts::loss(run, 5)),
        case("loss-30", "30 % packet loss", |run| cuts::loss(run, 30)),
        case("clocks", clocks, clocks::wrong),
        case(
            "open-bind",
            "3 hosts with `bind: 0.0.0.0`, 60 s (slice: 45 s)",
            addresses::open_bind,
        ),
        case("processor", throttled, scarce::processor),
        case("files", few_files, scarce::files),
        case("memory", "64 MiB for one of 8", scarce::memory),
        case("full-disk", "one of 8 on a full tmpfs", scarce::full_disk),
        case(
            "read-only",
            "one of 8 without a writable disk",
            scarce::read_only,
        ),
        case(
            "gateway-overload",
            "a gateway with a key and 5 % of a core gets three times what it can forward",
            overload::one_token,
        )
        .alone(),
        case(
            "gateway-overload-answers",
            "the same with answers of 200 tokens",
            overload::real_answers,
        )
        .alone(),
        case("short-timers", short_timers, fifty::short_timers)
            .times(1, 0)
            .alone(),
        case("fifty", "50 on one machine: resources of each", fifty::cost)
            .times(1, 0)
            .alone(),
        mass_start(
            "start-fifty",
            "50 on one machine start at once",
            sharing(50, false),
        ),
        mass_start(
            "fifty-key",
            "50 with a key start at once",
            sharing(50, true),
        ),
        mass_start(
            "hundred",
            "100 on one machine start at once",
            sharing(100, false),
        ),
        mass_start(
            "hundred-key",
            "100 with a key start at once",
            sharing(100, true),
        ),
        mass_start(
            "hundred-30-key",
            "130 with a key start at once",
            sharing(130, true),
        ),
        mass_start(
            "two-hundred",
            "200 on one machine start at once",
            sharing(200, false),
        ),
        mass_start(
            "slow-fifty",
            "50 with a tenth of a core each start at once",
            Daemons {
                percent: Some(10),
                aim_seconds: Some(12.0),
                ..sharing(50, false)
            },
        ),
        case(
            "worker-crash",
            "kill -9 of one of 3 workers at 2,000 requests/s",
            requests::crash,
        )
        .times(10, 0)
        .alone(),
        case(
            "rolling-workers",
            "3 workers restarted at 2,000 requests/s",
            requests::rolling_workers,
        )
        .alone(),
        case(
            "rolling-gateways",
            "2 gateways restarted at 2,000 requests/s",
            requests::rolling_gateways,
        )
        .times(1, 0)
        .alone(),
        case(
            "overload",
            "an agent gets twice the requests that it can handle",
            requests::overload,
        )
        .times(1, 0)
        .alone(),
        case(
            "streams",
            "8,000 streams at once through one gateway",
            streams::crowd,
        )
        .times(1, 0)
        .alone(),
        case(
            "disconnects",
            "400 clients that disconnect",
            streams::disconnects,
        )
        .alone(),
        case("endings", endings, streams::endings).alone(),
    ]
}
