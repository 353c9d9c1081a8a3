//! No tool that may act is called twice for one request, and no answer is false, whatever happens to the worker and the gateway.
//!
//! A scene has runs of each entry that wait at each of their steps, so one fault meets all of them. The workers reach their model and
//! their tools also when they are cut off.

use super::channels::{SECRET, send_to};
use crate::program;
use crate::support::{QUICK, client, eventually, folder_with_agent, header_map, post_with};
use astromesh_core::http::{Answer, Body};
use futures_util::{FutureExt, StreamExt, stream};
use http_body_util::{BodyStream, StreamBody};
use hyper::{Method, Response};
use lab::servers::scripted::{
    LateHead, MockServer, ReceivedRequest, call_response, reply_json, stream_response,
    text_response,
};
use lab::{DaemonProcess, VirtualNetwork, search_size, spec};
use maia::Url;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tempfile::TempDir;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

/// A run calls the model, `order`, the model, `pay`, and the model.
const STEPS: usize = 5;
const TOOLS: [&str; 2] = ["order", "pay"];

/// Longer than the members take to find a node dead, and to resume its runs.
const FAILOVER: Duration = Duration::from_secs(5);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Entry {
    Client,
    Stream,
    Background,
    Channel,
    /// Its model server calls the tools.
    Batch,
}

/// Its value is the place of the node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Node {
    Gateway,
    Worker,
    OtherWorker,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    Kill(Node),
    Restart(Node),
    /// A graceful stop, which cuts off the runs.
    Stop(Node),
    Pause(Node),
    CutOff(Node),
    /// A firewall refuses new connections, and leaves the open ones silent.
    Refuse(Node),
    /// The worker reaches only the gateway.
    Split,
}

use {Fault::*, Node::*};

const SINGLE: [Fault; 11] = [
    Kill(Worker),
    CutOff(Worker),
    Pause(Gateway),
    Kill(Gateway),
    Refuse(Worker),
    Pause(Worker),
    Restart(Worker),
    Restart(Gateway),
    CutOff(Gateway),
    Kill(OtherWorker),
    Split,
];

const PAIRS: [[Fault; 2]; 9] = [
    [Restart(OtherWorker), Stop(Worker)],
    [Split, Kill(Worker)],
    [Kill(Worker), Restart(Gateway)],
    [Pause(OtherWorker), Kill(Worker)],
    [CutOff(Worker), Restart(Worker)],
    [Pause(Gateway), Kill(Worker)],
    [Restart(Gateway), Kill(Worker)],
    [Pause(Worker), Restart(Gateway)],
    [Kill(Worker), Kill(OtherWorker)],
];

/// A request. Its name begins with the step at which it waits for the first fault.
struct Request {
    entry: Entry,
    name: String,
}

impl Request {
    fn all() -> Vec<Self> {
        let mut all = Vec::new();
        for step in 0..STEPS {
            use Entry::*;
            for entry in [Client, Stream, Background, Channel, Batch] {
                // Runs with a session are placed by its name, and the others by the load.
                for number in (0..4).filter(|_| entry != Batch || step == 1) {
                    let name = format!("{step}-{entry:?}-{number}");
                    all.push(Self { entry, name });
                }
            }
        }
        all
    }

    /// Returns the body of the response, if there is one.
    async fn send(&self, gateway: &Url) -> Option<String> {
        let session = self.name.ends_with(['0', '1']).then_some(&self.name);
        let mut body = json!({"query": self.name, "session_id": session});
        match self.entry {
            Entry::Client => {}
            Entry::Stream => body["stream"] = json!(true),
            Entry::Background => body["background"] = json!(true),
            Entry::Channel => {
                let body = body.to_string();
                let send = || send_to(gateway, "shop", &body).map(Some);
                let answer = until_admitted(send).await?;
                assert_eq!(answer.status, 202, "{}", answer.detail());
                return None;
            }
            Entry::Batch => {
                self.submit_batch(gateway).await;
                return None;
            }
        }
        let (path, body) = ("/v1/agents/ana/run", Some(body.to_string().into_bytes()));
        let client = client();
        let send = || (client.send(gateway, Method::POST, path, body.clone())).map(Result::ok);
        String::from_utf8(until_admitted(send).await?.body).ok()
    }

    async fn submit_batch(&self, gateway: &Url) {
        let tool =
            json!({"type": "mcp", "server_label": "shop", "server_url": "http://127.0.0.1:1"});
        let body = json!({"model": "shared", "input": self.name, "tools": [tool]});
        let row = json!({"custom_id": "1", "method": "POST", "url": "/v1/responses", "body": body});
        let part = "--b\r\ncontent-disposition: form-data; name=";
        let form = format!(
            "{part}\"purpose\"\r\n\r\nbatch\r\n{part}\"file\"; filename=\"a.jsonl\"\r\n\r\n{row}\n\r\n--b--\r\n"
        );
        let kind = header_map(&[("content-type", "multipart/form-data; boundary=b")]);
        let file = post_with(gateway, "/v1/files", &form, kind).await;
        let id = &file.json::<Value>().unwrap()["id"];
        let batch =
            json!({"input_file_id": id, "endpoint": "/v1/responses", "completion_window": "24h"});
        let batch: Result<Value, _> = client().post(gateway, "/v1/batches", &batch).await;
        batch.unwrap();
    }
}

/// On a busy machine, the gateway sheds some of a burst. Such a request has not run, and its client sends it again.
async fn until_admitted<F: Future<Output = Option<Answer>>>(
    send: impl Fn() -> F,
) -> Option<Answer> {
    loop {
        let answer = send().await?;
        if answer.status != 503
            || !answer
                .detail()
                .contains("more requests than it can forward")
        {
            return Some(answer);
        }
        sleep(Duration::from_secs(1)).await;
    }
}

/// The name of the request, and the step of its run.
fn step_of(request: &ReceivedRequest) -> Option<(String, usize)> {
    let body: Value = serde_json::from_str(&request.body).ok()?;
    let (name, step) = match request.path.as_str() {
        "/order" => (&body["name"], 1),
        "/pay" => (&body["name"], 3),
        "/v1/responses" => (&body["input"], 1),
        _ => {
            let messages = body["messages"].as_array()?;
            let question = messages.iter().rposition(|it| it["role"] == "user")?;
            (
                &messages[question]["content"],
                messages.len() - question - 1,
            )
        }
    };
    Some((name.as_str()?.lines().next()?.to_owned(), step))
}

/// The model, the tools and the callback. `progress` says how many steps the runs may go beyond the one in their names. `waiting` gets
/// the names of the runs that have reached that one.
fn respond(
    request: &ReceivedRequest,
    progress: &watch::Receiver<usize>,
    waiting: &watch::Sender<BTreeSet<String>>,
) -> Option<Response<Body>> {
    let Some((name, step)) = step_of(request) else {
        return reply_json(200, &json!({}));
    };
    let calls = TOOLS
        .get(step / 2)
        .map(|tool| (*tool, json!({ "name": name })));
    let done = format!("{name} is done");
    let response = match (step % 2, request.json()["stream"] == true, calls) {
        (1, ..) => reply_json(200, &json!({"status": "completed", "output": []})),
        (_, true, Some(call)) => stream_response("", &[call]),
        (_, true, None) => stream_response(&done, &[]),
        (_, false, Some(call)) => call_response(&[call]),
        (_, false, None) => text_response(&done),
    };
    let (waits_at, mut progress) = (name[..1].parse::<usize>().ok()?, progress.clone());
    waiting.send_if_modified(|names| step == waits_at && names.insert(name));
    let mut response = response?.map(|body| {
        let later = stream::once(async move {
            drop(progress.wait_for(|more| step < waits_at + more).await);
            BodyStream::new(body)
        });
        Body::new(StreamBody::new(later.flatten()))
    });
    response.extensions_mut().insert(LateHead);
    Some(response)
}

struct Scene {
    nodes: Vec<DaemonProcess>,
    network: VirtualNetwork,
    server: MockServer,
    progress: watch::Sender<usize>,
    waiting: watch::Receiver<BTreeSet<String>>,
    _homes: TempDir,
}

impl Scene {
    /// With three workers, the gateway is one of them.
    async fn start(workers: usize) -> Self {
        let is_gateway_worker = workers == 3;
        let hosts = workers + usize::from(!is_gateway_worker);
        let (network, homes) = (
            VirtualNetwork::create(hosts).unwrap(),
            TempDir::new().unwrap(),
        );
        let (progress, watched) = watch::channel(0);
        let (arrived, waiting) = watch::channel(BTreeSet::new());
        let address = format!("{}:0", network.address(254)).parse().unwrap();
        let server = MockServer::at(address, move |request, _| {
            respond(request, &watched, &arrived)
        })
        .await;
        let (url, mut nodes) = (server.url(""), Vec::<DaemonProcess>::new());
        let tools =
            TOOLS.map(|tool| format!("{{name: {tool}, description: acts, url: '{url}/{tool}'}}"));
        for host in 1..=hosts {
            let name = format!("node-{host}");
            let services = match host == 1 && !is_gateway_worker {
                true => "agents: false, inference: false",
                false => "",
            };
            let seeds: Vec<_> = nodes.iter().map(|node| &node.url).collect();
            let spec = spec(&name, "host: 0.0.0.0", services, QUICK, &seeds)
                + &format!(
                    "  providers: [{{name: p, base_url: '{url}/v1', models: [m{host}, shared], parallel: 200}}]\n"
                )
                + &format!(
                    "  channels: {{shop: {{agent: ana, secret_env: SECRET, callback: {{url: '{url}/answer'}}}}}}\n"
                )
                + "  limits: {concurrent_requests: 200, stop_timeout: 15}\n";
            let model = format!("model: {{primary: {{provider: p, model: m{host}}}}}");
            let folder =
                folder_with_agent("ana", &format!("{model}\n  tools: [{}]", tools.join(", ")));
            let mut command = program();
            command.env("HOME", homes.path()).env("SECRET", SECRET);
            let (command, url) = (
                network.on_host(host, &command),
                format!("http://{}:8000", network.address(host)),
            );
            nodes.push(DaemonProcess::start_in(folder, command, &name, &url, &spec).await);
        }
        lab::wait_for_members(&nodes).await;
        eventually("the gateway knows all workers", async || {
            let list: Value = nodes[0].get("/v1/agents").await.json().unwrap();
            let mut agents = list["agents"].as_array().unwrap().iter();
            agents.any(|it| it["name"] == "ana" && it["nodes"].as_array().unwrap().len() == workers)
        })
        .await;
        Self {
            nodes,
            network,
            server,
            progress,
            waiting,
            _homes: homes,
        }
    }

    async fn cause(&mut self, fault: Fault) {
        let hosts = 1..=self.nodes.len();
        let cut = |node: Node, from: usize, target| {
            let own = node as usize + 1;
            let others = Vec::from_iter(hosts.filter(|host| *host != own && *host >= from));
            self.network.cut(&[own], &others, target);
        };
        match fault {
            Kill(node) => self.nodes[node as usize].kill(),
            Restart(node) => drop(self.nodes[node as usize].restart().await),
            Stop(node) => {
                self.nodes[node as usize].signal("-TERM");
                self.nodes[node as usize].exit_code().await;
            }
            Pause(node) => self.nodes[node as usize].signal("-STOP"),
            CutOff(node) => cut(node, 1, "DROP"),
            Refuse(node) => cut(node, 1, "REJECT"),
            Split => cut(Worker, 2, "DROP"),
        }
    }

    async fn end(&mut self, fault: Fault) {
        match fault {
            Kill(node) | Stop(node) => drop(self.nodes[node as usize].restart().await),
            Restart(_) => {}
            Pause(node) => self.nodes[node as usize].signal("-CONT"),
            CutOff(_) | Refuse(_) | Split => self.network.heal(),
        }
    }

    fn steps(&self) -> Vec<(String, usize)> {
        self.server.requests().iter().filter_map(step_of).collect()
    }

    fn began_at_worker(&self, name: &str) -> bool {
        let mut requests = self.server.requests().into_iter();
        let first = requests.find(|it| step_of(it).is_some_and(|(found, _)| found == name));
        first.is_some_and(|it| it.json()["model"] == format!("m{}", Worker as usize + 1))
    }

    async fn wait_at_step(&mut self, name: &str) {
        let arrived = self.waiting.wait_for(|names| names.contains(name));
        let arrived = timeout(Duration::from_secs(60), arrived).await;
        assert!(arrived.is_ok(), "{name} does not reach its step");
    }

    async fn wait_until_quiet(&self) {
        let mut last = (Instant::now(), 0);
        eventually("the runs have ended", || {
            let count = self.server.requests().len();
            if count != last.1 {
                last = (Instant::now(), count);
            }
            last.0.elapsed() > FAILOVER
        })
        .await;
    }

    /// All that the clients and the callback have got, with the states of the background runs.
    async fn outcomes(&self, mut responses: Vec<String>) -> String {
        for response in responses.clone() {
            let accepted: Value = serde_json::from_str(&response).unwrap_or_default();
            if let Some(id) = accepted["id"].as_str() {
                let state = self.nodes[0].get(&format!("/v1/runs/{id}")).await;
                responses.push(String::from_utf8(state.body).unwrap());
            }
        }
        let delivered = self.server.requests().into_iter();
        responses.extend(
            delivered
                .filter(|it| it.path == "/answer")
                .map(|it| it.body),
        );
        responses.join("\n")
    }
}

/// Returns what is wrong.
async fn play(workers: usize, faults: &[Fault]) -> Vec<String> {
    let (mut scene, requests) = (Scene::start(workers).await, Arc::new(Request::all()));
    let (responses, mut clients) = (Arc::new(Mutex::new(Vec::new())), JoinSet::new());
    for (place, Request { entry, name }) in requests.iter().enumerate() {
        let (requests, responses) = (Arc::clone(&requests), Arc::clone(&responses));
        let gateway = scene.nodes[0].url.clone();
        clients.spawn(async move {
            let response = requests[place].send(&gateway).await;
            responses.lock().unwrap().extend(response);
        });
        // In a burst on a busy machine, a copy of a log can take more than its second. That run then rightly ends with its worker.
        // A node begins with few rows of batches at once.
        if *entry != Entry::Batch {
            scene.wait_at_step(name).await;
        }
    }
    // The watch of the last run is on its way.
    sleep(Duration::from_secs(1)).await;
    for fault in faults {
        scene.cause(*fault).await;
        sleep(FAILOVER).await;
        scene.progress.send_modify(|more| *more += 2);
        sleep(Duration::from_secs(2)).await;
    }
    scene.progress.send_replace(STEPS + 1);
    sleep(Duration::from_secs(2)).await;
    for fault in faults {
        scene.end(*fault).await;
    }
    scene.wait_until_quiet().await;

    let responses = responses.lock().unwrap().clone();
    let (steps, outcomes) = (scene.steps(), scene.outcomes(responses).await);
    let mut wrong = Vec::new();
    for Request { entry, name } in requests.iter() {
        let calls = [1, 3].map(|step| {
            steps
                .iter()
                .filter(|it| (&it.0, it.1) == (name, step))
                .count()
        });
        let is_answered = outcomes.contains(&format!(r#""answer":"{name} is done""#));
        // After a kill, only a call that was in flight ends a run.
        let must_answer = match faults {
            [Kill(Worker) | Restart(Worker)] => name.starts_with(['0', '2', '4']),
            // These wait for their model at both faults. The others may have lost their worker in the first one.
            [Restart(OtherWorker), Stop(Worker)] => {
                name.starts_with('0') && scene.began_at_worker(name)
            }
            _ => false,
        };
        let lacks_answer = must_answer && !is_answered && *entry != Entry::Batch;
        if calls.iter().any(|calls| *calls > 1) || is_answered && calls != [1, 1] || lacks_answer {
            wrong.push(format!(
                "{workers} workers, {faults:?}, {name}: calls {calls:?}, answered: {is_answered}"
            ));
        }
    }
    wrong
}

#[tokio::test]
#[ignore = "needs root, ip and iptables"]
async fn no_fault_makes_a_tool_act_twice() {
    let faults = SINGLE.iter().map(std::slice::from_ref);
    let faults = faults.chain(PAIRS.iter().map(|pair| &pair[..]));
    // Such as `SCENE=Split`.
    let wanted = std::env::var("SCENE").unwrap_or_default();
    let faults = faults.filter(|faults| format!("{faults:?}").contains(&wanted));
    // The quick search has each sequence of faults with one size of the mesh.
    let scenes = faults.enumerate().flat_map(|(place, faults)| {
        let sizes = [2, 3, 5].into_iter().cycle().skip(place);
        sizes
            .take(search_size(1, 3))
            .map(move |workers| play(workers, faults))
    });
    // A scene has up to six daemons. With more at once, two cores can delay a handover beyond its limit.
    let wrong = stream::iter(scenes).buffer_unordered(2).concat().await;
    assert!(wrong.is_empty(), "{wrong:#?}");
}
