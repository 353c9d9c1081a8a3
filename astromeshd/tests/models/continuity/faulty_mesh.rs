//! A mesh whose model servers take their faults from one list, and record each run of one request.

use super::{ask, last, provider, read, text};
use crate::mesh::key::client;
use crate::support::{TestNode, get, settle};
use astromesh_core::api::SleepAnswer;
use astromesh_router::SERVERS_PATH;
use astromeshd::Daemon;
use futures_util::future::join_all;
use lab::servers::raw::{Mock, ReceivedRequest, Responder, Step, answer, end, part, stream};
use lab::{Link, free_address};
use maia::key::Key;
use serde_json::json;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::time::{Instant, sleep};
use tokio_rustls::TlsAcceptor;

/// By then the gateway has what a server has sent.
const DELIVERY: Duration = Duration::from_millis(100);

/// How long a server works before it answers.
const WORK: Duration = Duration::from_secs(2);

/// How long a machine swaps until its system kills the server.
const SWAPPING: Duration = Duration::from_secs(5);

const ERROR: &str = r#"{"error":{"code":500,"message":"cannot parse the tool call"}}"#;
const RATE_LIMIT: &str = r#"{"error":{"message":"slow down"}}"#;

const MAX_MACHINES: usize = 6;

/// The number of the paid service among the servers.
pub(super) const FALLBACK: usize = MAX_MACHINES;

/// How far an answer has got at its fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Stage {
    Request,
    Head,
    Word,
    Paragraph,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fault {
    /// A 500, or an error event after the head. The server survives it.
    Error,
    RateLimit,
    /// The server closes the connection, and survives.
    Cut,
    ServerCrash,
    NodeCrash,
    /// The link of the machine pauses for this number of seconds.
    Pause(u64),
    /// The machine stands still, its server dies, and its node answers again.
    DeadlyPause,
}

/// It is over before the next machine has its fault.
pub(super) const SHORT_PAUSE: Fault = Fault::Pause(4);
/// It outlasts the fault of the next machine.
pub(super) const LONG_PAUSE: Fault = Fault::Pause(12);

impl Fault {
    pub(super) fn is_crash(self) -> bool {
        matches!(
            self,
            Self::ServerCrash | Self::NodeCrash | Self::DeadlyPause
        )
    }
}

/// Which nodes have the paid service as their fallback.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fallback {
    AtGateway,
    AtMachines,
}

/// What happens to one request.
#[derive(Clone, Debug, Default)]
pub(super) struct Scene {
    pub(super) machines: usize,
    /// Those of the first runs, on whichever server they are.
    pub(super) faults: Vec<(Fault, Stage)>,
    /// That of all later runs. Without one, they are answered.
    pub(super) lasting: Option<(Fault, Stage)>,
    pub(super) fallback: Option<Fallback>,
    /// Whether all machines are asleep until the request has arrived.
    pub(super) is_asleep: bool,
}

impl Scene {
    /// A machine for each fault, and one more.
    pub(super) fn of(faults: &[(Fault, Stage)]) -> Self {
        Self {
            machines: faults.len() + 1,
            faults: faults.to_vec(),
            ..Self::default()
        }
    }
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Run {
    pub(super) server: usize,
    pub(super) fault: Option<(Fault, Stage)>,
}

#[derive(Debug)]
pub(super) struct End {
    pub(super) is_answered: bool,
    pub(super) status: u16,
    pub(super) may_retry: bool,
    pub(super) runs: Vec<Run>,
    #[expect(dead_code, reason = "a failed test prints it")]
    error: String,
}

#[derive(Debug, Default)]
struct Play {
    scene: Scene,
    runs: Vec<Run>,
    /// Those of the machines.
    links: Vec<Arc<Link>>,
    crashed: Vec<usize>,
    /// When a server has last closed a connection before its response.
    cut_at: Option<Instant>,
}

#[derive(Debug)]
struct Server {
    number: usize,
    mock: Mock,
    play: Arc<Mutex<Play>>,
}

impl Responder for Server {
    fn steps(&self, request: &ReceivedRequest) -> Vec<Step> {
        if request.body.is_empty() {
            return vec![answer(404, "{}")];
        }
        let mut play = self.play.lock().unwrap();
        // A node sends a request again at once if its connection may only have been stale. That belongs to the same run.
        let is_resent = play.cut_at.take_if(|at| *at <= Instant::now());
        let is_resent = is_resent.is_some_and(|at| at.elapsed() < DELIVERY)
            && play.runs.last().is_some_and(|it| it.server == self.number);
        if is_resent || play.crashed.contains(&self.number) {
            return vec![Step::Cut];
        }
        let is_probe = String::from_utf8_lossy(&request.body).contains(r#""Hi""#);
        if is_probe {
            return vec![answer(200, "{}")];
        }
        let (run, server) = (play.runs.len(), self.number);
        let fault = play.scene.faults.get(run).copied().or(play.scene.lasting);
        play.runs.push(Run { server, fault });
        let words = (0..25).map(|word| text("id", &format!("{run}.{word} ")));
        let mut steps = vec![Step::Wait(WORK), stream()];
        steps.extend(words.chain([text("id", "end")]).chain(last("id", 1, 26)));
        let Some((fault, stage)) = fault else {
            return steps;
        };
        let rest = steps.split_off(match stage {
            Stage::Request => 1,
            Stage::Head => 2,
            Stage::Word => 3,
            Stage::Paragraph => 27,
        });
        steps.push(Step::Wait(2 * DELIVERY));
        steps.extend(match fault {
            Fault::Error if stage == Stage::Request => vec![answer(500, ERROR)],
            Fault::Error => vec![part(&format!("data: {ERROR}\n\n")), end()],
            Fault::RateLimit => vec![answer(429, RATE_LIMIT)],
            Fault::Cut | Fault::ServerCrash | Fault::NodeCrash => vec![Step::Cut],
            Fault::Pause(_) => rest,
            Fault::DeadlyPause => vec![Step::Wait(SWAPPING), Step::Cut],
        });
        if (fault, stage) == (Fault::Cut, Stage::Request) {
            play.cut_at = Some(Instant::now() + WORK + 2 * DELIVERY);
        }
        if fault.is_crash() {
            play.crashed.push(server);
            self.mock.respond_to_list_with(vec![Step::Cut]);
        }
        if let Some(link) = play.links.get(server) {
            tokio::spawn(disturb(Arc::clone(link), fault));
        }
        steps
    }
}

async fn disturb(link: Arc<Link>, fault: Fault) {
    sleep(WORK + DELIVERY).await;
    match fault {
        Fault::Pause(seconds) => link.pause(Duration::from_secs(seconds)),
        Fault::DeadlyPause => link.pause(SWAPPING + Duration::from_secs(1)),
        Fault::NodeCrash => link.close(),
        _ => {}
    }
}

/// The servers of all scenes of a test. Each keeps its port until the test ends, so a sweep cannot have new ones for each scene.
pub(super) struct FaultyMesh {
    servers: Vec<Mock>,
    key: Key,
    play: Arc<Mutex<Play>>,
}

impl FaultyMesh {
    /// Only with `tls`, scenes can have a fallback.
    pub(super) async fn new(tls: Option<&TlsAcceptor>) -> Self {
        let mut servers = Vec::new();
        for _ in 0..MAX_MACHINES {
            servers.push(Mock::with(&["m"]).await);
        }
        if let Some(tls) = tls {
            servers.push(Mock::with_tls(&["m"], tls.clone()).await);
        }
        let play = Arc::<Mutex<Play>>::default();
        for (number, mock) in servers.iter().enumerate() {
            mock.respond_by(Arc::new(Server {
                number,
                mock: mock.clone(),
                play: Arc::clone(&play),
            }));
        }
        Self {
            servers,
            key: Key::generate(),
            play,
        }
    }

    /// Sends one streamed chat to a new mesh.
    pub(super) async fn play(&self, scene: &Scene) -> End {
        *self.play.lock().unwrap() = Play {
            scene: scene.clone(),
            ..Play::default()
        };
        let nodes = self.start_nodes(scene).await;
        if scene.is_asleep {
            // The gateway then knows their models.
            get(&nodes[0], SERVERS_PATH).await;
            self.set_asleep(nodes[1..].iter(), true).await;
            // A request wakes no machine that has only just fallen asleep.
            sleep(Duration::from_secs(40)).await;
        }
        let wake_up = async {
            if scene.is_asleep {
                sleep(Duration::from_secs(3)).await;
                // The request waits for the one that fell asleep last, and finds no other node at first.
                self.set_asleep(nodes[1..].iter().rev(), false).await;
            }
        };
        let (response, ()) = tokio::join!(async { ask(&nodes[0], &json!({})).await }, wake_up);
        let status = response.status().as_u16();
        let may_retry = !response.headers().contains_key("x-should-retry");
        let got = read(response).await;
        join_all(nodes.into_iter().map(Daemon::kill)).await;
        End {
            is_answered: got.is_complete && got.error.is_empty() && got.text.ends_with(" end"),
            error: if status == 200 { got.error } else { got.all },
            status,
            may_retry,
            runs: self.play.lock().unwrap().runs.clone(),
        }
    }

    /// The gateway comes first.
    async fn start_nodes(&self, scene: &Scene) -> Vec<Daemon> {
        for server in &self.servers {
            server.lists(&["m"]);
        }
        let key = self.key.expose();
        let member = |name: &str| match scene.is_asleep {
            // Only a mesh with a key knows its machines.
            true => TestNode::new(name).key(&key).api("trust_local: true"),
            false => TestNode::new(name),
        };
        let paid = || {
            let address = self.servers[FALLBACK].address;
            format!("{{name: paid, base_url: 'https://{address}/v1', continues: true}}")
        };
        let mut gateway = member("gateway").in_mesh();
        if scene.fallback == Some(Fallback::AtGateway) {
            let address = self.servers[0].address;
            let own = format!("{{name: own, base_url: 'http://{address}/v1', models: [another]}}");
            gateway = gateway.providers(&[own, paid()]);
        } else {
            gateway = gateway.services("inference: false");
        }
        let mut nodes = vec![gateway.start().await];
        for (number, server) in self.servers[..scene.machines].iter().enumerate() {
            let (address, link) = (free_address(), Arc::new(Link::new(Duration::ZERO, 1_000)));
            let url = format!("http://{}", link.relay_to(address));
            self.play.lock().unwrap().links.push(link);
            let mut node = member(&format!("gpu-{number}"))
                .seed(&nodes[0])
                .advertise(&url)
                .port(address.port())
                .provider(&provider("server", server));
            if scene.fallback == Some(Fallback::AtMachines) {
                node = node.provider(&paid());
            }
            nodes.push(node.start().await);
        }
        settle(&nodes.iter().collect::<Vec<_>>()).await;
        nodes
    }

    async fn set_asleep(&self, nodes: impl Iterator<Item = &Daemon>, is_asleep: bool) {
        let (member, body) = (client(&[&self.key]), json!({"asleep": is_asleep}));
        for url in nodes.map(Daemon::url) {
            let answer: SleepAnswer = member.post(&url, "/v1/mesh/sleep", &body).await.unwrap();
            assert_eq!(answer.asleep, is_asleep);
            sleep(WORK / 2).await;
        }
    }
}
