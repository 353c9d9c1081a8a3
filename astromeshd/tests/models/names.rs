//! A prompt reaches only a server that may have its model.
//!
//! Each scene has a `service` of some kind, with a list in some state, and a `local` server with another model. [`Scene::right`] says
//! from these facts alone which server gets each prompt, and what its client gets.
//!
//! `EXHAUSTIVE=1 cargo test --test astromeshd models::names::` runs all scenes.

use super::bystanders::scene::{unique, with_trusted_tls};
use crate::support::{CHAT, QUICK, TestNode, get, header_map, post_with, wait_for_members};
use astromesh_core::http::Answer;
use astromeshd::Daemon;
use futures_util::future::join_all;
use lab::servers::raw::{Mock, ReceivedRequest, Responder, Step, answer};
use lab::{free_address, sample};
use serde_json::{Value, json};
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::time::sleep;
use tokio_rustls::TlsAcceptor;

const LOCAL_MODEL: &str = "qwen3:8b";
const TYPO: &str = "qwen3-8b";
const SERVICE_MODEL: &str = "vendor/big";
const VARIANT: &str = "vendor/big:nitro";
/// A second model of the service, and a model of Ollama that only looks like a variant of it.
const PLAIN_MODEL: &str = "deepseek-r1";
const TAGGED_MODEL: &str = "deepseek-r1:8b";

/// Each name, and whether the request names the provider `service`.
const QUESTIONS: [(&str, bool); 7] = [
    (LOCAL_MODEL, false),
    (TYPO, false),
    (SERVICE_MODEL, false),
    (VARIANT, false),
    (TAGGED_MODEL, false),
    (SERVICE_MODEL, true),
    (TYPO, true),
];

/// Afterwards, lists have timed out or spread, and killed nodes are dead.
const SETTLING: Duration = Duration::from_secs(15);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Https,
    Http,
    /// It answers for any name.
    LlamaCpp,
}

/// What the node learns about the models of the service.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum List {
    Good,
    /// The list takes half a second, and the client of a lone node asks before that.
    Late,
    /// The key may not list models, and the settings name them.
    Configured,
    Refused,
    Missing,
    /// The list never comes, although chats work.
    Hangs,
    /// The server has been off since before its node started.
    Off,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Local {
    Absent,
    Runs,
    /// It has listed its model, and fails since.
    Stopped,
    NeverRan,
    /// Its node has listed the model, and is killed.
    MachineOff,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Layout {
    OneNode,
    GatewayAndOneNode,
    /// Here and in the next two, each server has a node of its own.
    Gateway,
    AtService,
    AtLocal,
}

#[derive(Clone, Copy, Debug)]
struct Scene {
    kind: Kind,
    list: List,
    local: Local,
    layout: Layout,
}

/// What is right for one request.
#[derive(Debug)]
struct Right {
    /// The only server that may see the prompt.
    server: Option<&'static str>,
    status: u16,
    /// What the error must say.
    words: Vec<&'static str>,
}

impl Scene {
    fn all() -> Vec<Self> {
        use {Layout::*, List::*, Local::*};
        let lists = [Good, Late, Configured, Refused, Missing, Hangs, Off];
        let mut services = vec![(Kind::LlamaCpp, Good), (Kind::LlamaCpp, Late)];
        services.extend(lists.map(|list| (Kind::Https, list)));
        services.extend(lists.map(|list| (Kind::Http, list)));
        let mut scenes = Vec::new();
        for (kind, list) in services {
            for local in [Absent, Runs, Stopped, NeverRan, MachineOff] {
                for layout in [OneNode, GatewayAndOneNode, Gateway, AtService, AtLocal] {
                    let is_possible = match (list, local) {
                        (Late, Stopped | MachineOff) => false,
                        (Late, _) => layout == OneNode,
                        (_, MachineOff) => matches!(layout, Gateway | AtService),
                        (_, Absent) => matches!(layout, OneNode | GatewayAndOneNode),
                        _ => true,
                    };
                    scenes.extend(is_possible.then_some(Self {
                        kind,
                        list,
                        local,
                        layout,
                    }));
                }
            }
        }
        scenes
    }

    fn right(self, name: &str, names_provider: bool) -> Right {
        let right = |server, status, words: &[&'static str]| Right {
            server,
            status,
            words: words.to_vec(),
        };
        let is_llama = self.kind == Kind::LlamaCpp;
        let has_list = matches!(self.list, List::Good | List::Late | List::Configured);
        let is_local_known = !matches!(self.local, Local::Absent | Local::NeverRan);
        let has_model = name == SERVICE_MODEL || name == VARIANT && !is_llama;

        if name == LOCAL_MODEL && is_local_known {
            let status = if self.local == Local::Runs { 200 } else { 503 };
            return right(Some("local"), status, &[]);
        }
        let takes_name = match self.kind {
            _ if has_list && has_model => true,
            Kind::LlamaCpp => names_provider || !is_local_known,
            Kind::Http => !has_list,
            Kind::Https => !has_list && names_provider,
        };
        if takes_name && self.list != List::Off && (has_model || is_llama) {
            return right(Some("service"), 200, &[]);
        }

        let is_service_away = self.list == List::Off
            || self.list == List::Hangs && self.kind == Kind::Https && !takes_name;
        let is_local_away = self.local == Local::NeverRan && !names_provider;
        let words: &[_] = match self.kind {
            _ if is_local_away && is_service_away => &["-node/"],
            _ if is_local_away => &["/local "],
            Kind::Https if !has_list && !takes_name => &["/service ", "`models`"],
            Kind::LlamaCpp if self.local == Local::MachineOff => {
                &["--alias", "mesh forget local-node on service-node"]
            }
            Kind::LlamaCpp => &["/service ", "--alias"],
            _ if is_service_away => &["/service "],
            _ => &[],
        };
        let status = if is_service_away || is_local_away {
            503
        } else {
            404
        };
        right(takes_name.then_some("service"), status, words)
    }
}

/// A model server that notes each prompt.
#[derive(Debug, Default)]
struct Server(Mutex<ServerState>);

#[derive(Debug, Default)]
struct ServerState {
    /// `None` if it answers for any name.
    models: Option<&'static [&'static str]>,
    is_stopped: bool,
    prompts: usize,
}

impl Responder for Server {
    fn steps(&self, request: &ReceivedRequest) -> Vec<Step> {
        let Ok(body) = serde_json::from_slice::<Value>(&request.body) else {
            return vec![answer(404, "")];
        };
        let (mut state, name) = (self.0.lock().unwrap(), body["model"].as_str().unwrap());
        state.prompts += 1;
        let (status, body) = if state.is_stopped {
            (503, json!({"error": {"message": "Loading model"}}))
        } else if state.models.is_none_or(|models| models.contains(&name)) {
            let choice = json!({"message": {"content": "hi"}, "finish_reason": "stop"});
            (200, json!({"choices": [choice]}))
        } else {
            (
                404,
                json!({"error": {"message": format!("no model {name:?}")}}),
            )
        };
        vec![answer(status, &body.to_string())]
    }
}

/// A server keeps its port until the test ends, so all scenes share these.
struct Servers {
    https: Mock,
    http: Mock,
    /// The model behind both.
    service: Arc<Server>,
    local_mock: Mock,
    local: Arc<Server>,
    nowhere: SocketAddr,
}

impl Servers {
    async fn start(tls: &TlsAcceptor) -> Self {
        let servers = Self {
            https: Mock::with_tls(&[], tls.clone()).await,
            http: Mock::with(&[]).await,
            service: Arc::default(),
            local_mock: Mock::with(&[]).await,
            local: Arc::default(),
            nowhere: free_address(),
        };
        servers.https.respond_by(servers.service.clone());
        servers.http.respond_by(servers.service.clone());
        servers.local_mock.respond_by(servers.local.clone());
        servers
    }

    /// Prepares the service, and returns its entry in `providers`.
    fn service(&self, kind: Kind, list: List) -> String {
        let (mock, scheme) = match kind {
            Kind::Https => (&self.https, "https"),
            Kind::Http | Kind::LlamaCpp => (&self.http, "http"),
        };
        let data = match kind {
            Kind::LlamaCpp => json!([{"id": SERVICE_MODEL, "owned_by": "llamacpp"}]),
            Kind::Https | Kind::Http => json!([{"id": SERVICE_MODEL}, {"id": PLAIN_MODEL}]),
        };
        let good = answer(200, &json!({ "data": data }).to_string());
        mock.respond_to_list_with(match list {
            List::Good | List::Off => vec![good],
            List::Late => vec![Step::Wait(Duration::from_millis(500)), good],
            List::Configured | List::Refused => vec![answer(403, "")],
            List::Missing => vec![answer(404, "")],
            List::Hangs => vec![Step::Hang],
        });
        self.service.0.lock().unwrap().models =
            (kind != Kind::LlamaCpp).then_some(&[SERVICE_MODEL, VARIANT, PLAIN_MODEL]);
        let address = match list {
            List::Off => self.nowhere,
            _ => mock.address,
        };
        let mut provider =
            json!({"name": "service", "base_url": format!("{scheme}://{address}/v1")});
        if list == List::Configured {
            provider["models"] = json!([SERVICE_MODEL, PLAIN_MODEL]);
        }
        provider.to_string()
    }

    /// The same for the local server.
    fn local(&self, local: Local) -> Option<String> {
        self.local_mock.lists(&[LOCAL_MODEL]);
        *self.local.0.lock().unwrap() = ServerState {
            models: Some(&[LOCAL_MODEL]),
            ..ServerState::default()
        };
        let address = match local {
            Local::Absent => return None,
            Local::NeverRan => self.nowhere,
            _ => self.local_mock.address,
        };
        Some(format!("{{name: local, base_url: 'http://{address}/v1'}}"))
    }

    /// The nodes of a scene. The client calls the first one.
    async fn start_nodes(&self, scene: Scene) -> Vec<Daemon> {
        let service = vec![self.service(scene.kind, scene.list)];
        let local = Vec::from_iter(self.local(scene.local));
        let both = ("service-node", [local.clone(), service.clone()].concat());
        let (service, local) = (("service-node", service), ("local-node", local));
        let gateway = ("gateway", Vec::new());
        let mut nodes = match scene.layout {
            Layout::OneNode => vec![TestNode::new(both.0).providers(&both.1).start().await],
            Layout::GatewayAndOneNode => mesh([gateway, both]).await,
            Layout::Gateway => mesh([gateway, service, local]).await,
            Layout::AtService => mesh([service, local]).await,
            Layout::AtLocal => mesh([local, service]).await,
        };
        if scene.list != List::Late {
            sleep(SETTLING).await;
        }
        if scene.local == Local::Stopped {
            self.local_mock.respond_to_list_with(vec![answer(503, "")]);
            self.local.0.lock().unwrap().is_stopped = true;
        } else if scene.local == Local::MachineOff {
            nodes.pop().unwrap().kill().await;
            sleep(SETTLING).await;
        }
        nodes
    }

    /// The servers that have got a prompt since the last call.
    fn take_reached(&self) -> Vec<&'static str> {
        let servers = [("service", &self.service), ("local", &self.local)].into_iter();
        let reached =
            servers.filter(|(_, it)| std::mem::take(&mut it.0.lock().unwrap().prompts) > 0);
        reached.map(|(name, _)| name).collect()
    }
}

/// A node for each name and its providers. Each knows the lists of the others.
async fn mesh(members: impl IntoIterator<Item = (&str, Vec<String>)>) -> Vec<Daemon> {
    let mut nodes: Vec<Daemon> = Vec::new();
    for (name, providers) in members {
        let mut node = TestNode::new(name).mesh(QUICK).providers(&providers);
        if providers.is_empty() {
            node = node.services("inference: false");
        }
        nodes.push(node.seed_urls(nodes.first().map(Daemon::url)).start().await);
    }
    wait_for_members(&Vec::from_iter(&nodes)).await;
    join_all(nodes.iter().map(|node| get(node, "/v1/models"))).await;
    nodes
}

async fn ask(node: &Daemon, name: &str, names_provider: bool) -> Answer {
    let body =
        json!({"model": name, "messages": [{"role": "user", "content": unique("a secret")}]});
    let provider = names_provider.then_some(("x-astromesh-provider", "service"));
    let headers = header_map(provider.as_slice());
    post_with(&node.url(), CHAT, &body.to_string(), headers).await
}

fn text(answer: &Answer) -> String {
    String::from_utf8_lossy(&answer.body).into_owned()
}

#[tokio::test(start_paused = true)]
async fn a_prompt_reaches_only_a_server_that_may_have_its_model() {
    with_trusted_tls(async |tls| {
        let (servers, mut wrong) = (Servers::start(tls).await, Vec::new());
        for scene in sample(Scene::all(), 17) {
            let nodes = servers.start_nodes(scene).await;
            for (name, names_provider) in QUESTIONS {
                let right = scene.right(name, names_provider);
                let answer = ask(&nodes[0], name, names_provider).await;
                let (reached, text) = (servers.take_reached(), text(&answer));
                if reached.iter().any(|server| Some(*server) != right.server)
                    || answer.status != right.status
                    || !right.words.iter().all(|words| text.contains(words))
                {
                    wrong.push(format!(
                        "{scene:?}, {name}, names the provider: {names_provider}: {right:?}, but it reaches {reached:?}, and gets {} {text}",
                        answer.status
                    ));
                }
            }
            join_all(nodes.into_iter().map(Daemon::kill)).await;
        }
        let (count, requests) = (wrong.len(), wrong.join("\n"));
        assert!(wrong.is_empty(), "{count} requests are wrong:\n{requests}");
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_llama_cpp_takes_any_name_beside_its_replica_and_none_beside_a_server_without_a_list() {
    with_trusted_tls(async |tls| {
        let servers = Servers::start(tls).await;
        let replica = json!({"data": [{"id": SERVICE_MODEL}]}).to_string();
        for (list, expected) in [
            (answer(200, &replica), "service"),
            // It may be a replica that loads.
            (answer(503, ""), "service"),
            (answer(404, ""), "local"),
        ] {
            let llama = vec![servers.service(Kind::LlamaCpp, List::Good)];
            let local = Vec::from_iter(servers.local(Local::Runs));
            servers.local_mock.respond_to_list_with(vec![list]);
            let nodes = mesh([("service-node", llama), ("local-node", local)]).await;
            sleep(SETTLING).await;
            for node in nodes.iter().cycle().take(20) {
                let answer = ask(node, LOCAL_MODEL, false).await;
                assert_eq!(answer.status, 200, "{}", text(&answer));
            }
            assert_eq!(servers.take_reached(), [expected]);
            join_all(nodes.into_iter().map(Daemon::kill)).await;
        }
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_llama_cpp_takes_any_name_unless_its_static_peer_has_another_model() {
    with_trusted_tls(async |tls| {
        let servers = Servers::start(tls).await;
        let llama = vec![servers.service(Kind::LlamaCpp, List::Good)];
        let [none, other, off] = [Local::Absent, Local::Runs, Local::NeverRan]
            .map(|local| Vec::from_iter(servers.local(local)));
        let mut wrong = Vec::new();
        // The providers of the peer at each of its starts, and the status for the model of `other` after the last one.
        for (name, starts, expected) in [
            ("no server", vec![&none], 200),
            ("a replica", vec![&llama], 200),
            ("a replica that loads", vec![&llama, &off], 200),
            ("a server that has never listed its models", vec![&off], 503),
            ("a model that is gone", vec![&other, &none], 200),
            ("a model that is off", vec![&other, &off], 503),
        ] {
            let address = free_address();
            let node = TestNode::new("service-node").providers(&llama);
            let node = node.peer("peer", format!("http://{address}")).start().await;
            let mut status = 0;
            for providers in starts {
                let peer = TestNode::new("peer").port(address.port());
                let peer = peer.providers(providers).start().await;
                for _ in 0..2 {
                    sleep(SETTLING).await;
                    get(&node, "/v1/models").await;
                }
                sleep(SETTLING).await;
                servers.take_reached();
                status = ask(&node, LOCAL_MODEL, false).await.status.as_u16();
                if *providers == other {
                    assert_eq!(servers.take_reached(), ["local"], "{name}");
                    assert_eq!(ask(&node, TYPO, false).await.status, 404, "{name}");
                }
                peer.kill().await;
            }
            if status != expected {
                wrong.push(format!("{name}: {status}, not {expected}"));
            }
            node.kill().await;
        }
        assert!(wrong.is_empty(), "{wrong:#?}");
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn an_unlisted_name_gets_503_while_the_member_that_takes_it_is_dead() {
    with_trusted_tls(async |tls| {
        let servers = Servers::start(tls).await;
        for (kind, list) in [(Kind::LlamaCpp, List::Good), (Kind::Http, List::Missing)] {
            let service = vec![servers.service(kind, list)];
            let mut nodes = mesh([("gateway", Vec::new()), ("service-node", service)]).await;
            sleep(SETTLING).await;
            assert_eq!(ask(&nodes[0], VARIANT, false).await.status, 200);
            nodes.pop().unwrap().kill().await;
            sleep(Duration::from_secs(5)).await;
            let answer = ask(&nodes[0], VARIANT, false).await;
            let text = text(&answer);
            assert!(
                answer.status == 503 && text.contains("service-node: dead"),
                "{kind:?}: {text}"
            );
            join_all(nodes.into_iter().map(Daemon::kill)).await;
        }
    })
    .await;
}
