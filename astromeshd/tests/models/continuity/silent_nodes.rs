//! A node that falls silent may have crashed, or may only pause. Only a crash counts for the limit of two.

use super::{ask, last, provider, read, text};
use crate::support::{TestNode, settle};
use lab::servers::raw::{Mock, ReceivedRequest, Responder, Step, answer, stream};
use lab::{Link, free_address};
use serde_json::json;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};
use std::time::Duration;
use tokio::time::sleep;

/// By then the gateway has what a server has sent.
const DELIVERY: Duration = Duration::from_millis(100);

/// How far an answer has got at its fault.
#[derive(Clone, Copy, Debug)]
enum Stage {
    Request,
    Head,
    Text,
}

const STAGES: [Stage; 3] = [Stage::Request, Stage::Head, Stage::Text];

#[derive(Clone, Copy, Debug)]
enum Fault {
    /// The link of the machine pauses for this number of seconds.
    Pause(u64),
    ServerCrash,
    NodeCrash,
}

/// It is over before the next machine has its fault.
const SHORT_PAUSE: Fault = Fault::Pause(4);
/// It outlasts the fault of the next machine.
const LONG_PAUSE: Fault = Fault::Pause(12);
const FREEZE: Fault = Fault::Pause(3_600);
const CRASHES: [Fault; 2] = [Fault::ServerCrash, Fault::NodeCrash];

/// How long a server works before it answers.
const WORK: Duration = Duration::from_secs(2);

/// All machines take their faults from one list, and answer when that is used up.
#[derive(Debug)]
struct Machine {
    faults: Vec<(Fault, Stage)>,
    runs: Arc<AtomicUsize>,
    link: Arc<Link>,
    has_crashed: AtomicBool,
}

impl Responder for Machine {
    fn steps(&self, request: &ReceivedRequest) -> Vec<Step> {
        if request.body.is_empty() {
            return vec![answer(404, "{}")];
        }
        if self.has_crashed.load(SeqCst) {
            return vec![Step::Cut];
        }
        let run = self.runs.fetch_add(1, SeqCst);
        let word = text("id", &format!("{run} "));
        let mut steps = vec![Step::Wait(WORK), stream(), word, text("id", "end")];
        steps.extend(last("id", 1, 2));
        let Some(&(fault, stage)) = self.faults.get(run) else {
            return steps;
        };
        let rest = steps.split_off(match stage {
            Stage::Request => 1,
            Stage::Head => 2,
            Stage::Text => 3,
        });
        steps.push(Step::Wait(2 * DELIVERY));
        if matches!(fault, Fault::Pause(_)) {
            steps.extend(rest);
        } else {
            self.has_crashed.store(true, SeqCst);
            steps.push(Step::Cut);
        }
        let link = Arc::clone(&self.link);
        tokio::spawn(async move {
            sleep(WORK + DELIVERY).await;
            match fault {
                Fault::Pause(seconds) => link.pause(Duration::from_secs(seconds)),
                Fault::NodeCrash => link.close(),
                Fault::ServerCrash => {}
            }
        });
        steps
    }
}

#[derive(Debug, PartialEq)]
enum End {
    Answered,
    Failed { runs: usize },
}

/// Sends one request to a mesh that has a machine for each fault, and one more.
async fn play(faults: &[(Fault, Stage)]) -> End {
    let gateway = TestNode::new("gateway").in_mesh();
    let mut nodes = vec![gateway.services("inference: false").start().await];
    let runs = Arc::new(AtomicUsize::new(0));
    for number in 0..=faults.len() {
        let (address, link) = (free_address(), Arc::new(Link::new(Duration::ZERO, 1_000)));
        let url = format!("http://{}", link.relay_to(address));
        let server = Mock::with(&["m"]).await;
        server.respond_by(Arc::new(Machine {
            faults: faults.to_vec(),
            runs: Arc::clone(&runs),
            link,
            has_crashed: AtomicBool::new(false),
        }));
        let node = TestNode::new(&format!("gpu-{number}"))
            .seed(&nodes[0])
            .advertise(&url)
            .port(address.port())
            .provider(&provider("server", &server));
        nodes.push(node.start().await);
    }
    settle(&nodes.iter().collect::<Vec<_>>()).await;
    let got = read(ask(&nodes[0], &json!({})).await).await;
    for node in nodes {
        node.kill().await;
    }
    let runs = runs.load(SeqCst);
    assert!(runs >= faults.len(), "{faults:?}: {runs} runs, {got:?}");
    if got.is_complete && got.error.is_empty() && got.text.ends_with(" end") {
        End::Answered
    } else {
        End::Failed { runs }
    }
}

#[tokio::test(start_paused = true)]
async fn a_request_outlasts_a_pause_and_the_crash_of_its_next_node() {
    let faults = [LONG_PAUSE, Fault::NodeCrash].map(|fault| (fault, Stage::Request));
    assert_eq!(play(&faults).await, End::Answered);
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_pause_and_one_more_fault_end_no_request_at_any_stage() {
    let mut pairs = vec![(LONG_PAUSE, LONG_PAUSE)];
    for crash in CRASHES {
        pairs.extend([
            (SHORT_PAUSE, crash),
            (LONG_PAUSE, crash),
            (crash, LONG_PAUSE),
        ]);
    }
    let mut lost = Vec::new();
    for (first, second) in pairs {
        for first_stage in STAGES {
            for second_stage in STAGES {
                let faults = [(first, first_stage), (second, second_stage)];
                if play(&faults).await != End::Answered {
                    lost.push(faults);
                }
            }
        }
    }
    assert!(lost.is_empty(), "{} are lost: {lost:?}", lost.len());
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_node_that_stays_silent_counts_as_crashed() {
    for first_stage in STAGES {
        // Text would show that the request has not caused the first fault.
        for second_stage in [Stage::Request, Stage::Head] {
            let faults = [(FREEZE, first_stage), (Fault::NodeCrash, second_stage)];
            assert_eq!(play(&faults).await, End::Failed { runs: 2 }, "{faults:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn two_crashes_after_a_pause_end_a_request() {
    for first_stage in STAGES {
        for second_stage in [Stage::Request, Stage::Head] {
            for third_stage in [Stage::Request, Stage::Head] {
                let faults = [
                    (SHORT_PAUSE, first_stage),
                    (Fault::NodeCrash, second_stage),
                    (Fault::NodeCrash, third_stage),
                ];
                assert_eq!(play(&faults).await, End::Failed { runs: 3 }, "{faults:?}");
            }
        }
    }
}
