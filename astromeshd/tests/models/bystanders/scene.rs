//! Two servers that fail unlucky requests or all of them, and the nodes in front of them.

use crate::models::tls::authority_for;
use crate::support::{CHAT, TestNode, open, settle};
use astromeshd::Daemon;
use futures_util::future::join_all;
use http_body_util::BodyExt;
use lab::servers::known_errors::KnownError;
use lab::servers::raw::{
    Mock, ReceivedRequest, Responder, Step, answer, chunks, end, part, stream,
};
use serde_json::{Value, json};
use std::process::Command;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use std::{env, fs, thread};
use tempfile::NamedTempFile;
use tokio::time::sleep;
use tokio_rustls::TlsAcceptor;

pub(super) const UNLUCKY: &str = "unlucky";
pub(super) const LUCKY: &str = "an ordinary question";

/// How long a server works on a request.
pub(super) const WORK: Duration = Duration::from_millis(50);

/// Runs `test` with the TLS of a paid service. Nodes read their trusted certificates from the
/// environment, so the test starts again in a process of its own. It keeps its paused clock there.
pub(crate) async fn with_trusted_tls(test: impl AsyncFnOnce(&TlsAcceptor)) {
    static ONE_AT_A_TIME: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());
    if let Some(trusted) = env::var_os(lab::CHILD_TEST) {
        let (authority, tls) = authority_for("127.0.0.1");
        fs::copy(authority.path(), trusted).unwrap();
        return Box::pin(test(&tls)).await;
    }
    let _turn = ONE_AT_A_TIME.lock().await;
    let trusted = NamedTempFile::new().unwrap();
    let output = Command::new(env::current_exe().unwrap())
        .args([
            "--exact",
            "--include-ignored",
            "--nocapture",
            thread::current().name().unwrap(),
        ])
        .envs([
            (lab::CHILD_TEST, trusted.path()),
            ("SSL_CERT_FILE", trusted.path()),
        ])
        .env_remove("SSL_CERT_DIR")
        .output()
        .unwrap();
    let text = [output.stdout, output.stderr].concat();
    let text = String::from_utf8_lossy(&text);
    eprint!("{text}");
    assert!(
        output.status.success() && text.contains(" 1 passed"),
        "the test has failed in its own process"
    );
}

/// Where an error stands in a response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Place {
    Status,
    FirstEvent,
    AfterText,
    InToolCall,
    AfterEnd,
}

impl Place {
    pub(super) const ALL: [Self; 5] = [
        Self::Status,
        Self::FirstEvent,
        Self::AfterText,
        Self::InToolCall,
        Self::AfterEnd,
    ];

    /// The response with the `error` here, if it can stand here.
    pub(super) fn steps(self, error: KnownError) -> Option<Vec<Step>> {
        let choice = match self {
            Self::Status => return Some(vec![answer(error.status, error.body)]),
            Self::FirstEvent => json!({"delta": {"role": "assistant"}}),
            Self::AfterText => json!({"delta": {"content": "One "}}),
            Self::InToolCall => {
                json!({"delta": {"tool_calls": [{"index": 0, "function": {"name": "f"}}]}})
            }
            Self::AfterEnd => json!({"delta": {"content": "One"}, "finish_reason": "stop"}),
        };
        let before = part(&format!("data: {}\n\n", json!({ "choices": [choice] })));
        Some(vec![
            stream(),
            before,
            Step::Wait(WORK),
            part(&error.event()?),
            end(),
        ])
    }
}

/// A stream that breaks off before its first word.
pub(super) fn broken_stream() -> Vec<Step> {
    let role = json!({"choices": [{"delta": {"role": "assistant"}}]});
    vec![stream(), part(&format!("data: {role}\n\n")), Step::Cut]
}

/// The same response after two seconds.
pub(super) fn slowly(mut steps: Vec<Step>) -> Vec<Step> {
    steps.insert(0, Step::Wait(Duration::from_secs(2)));
    steps
}

/// What a chat has beside its text.
#[derive(Clone, Copy, Debug)]
pub(super) enum Form {
    Plain,
    Tools,
    Picture,
}

/// A model that answers with the name of its server.
#[derive(Debug)]
struct Model {
    name: &'static str,
    trouble: Mutex<Option<Vec<Step>>>,
    /// What a broken server does with all other requests, also with a probe.
    breakdown: Mutex<Option<Vec<Step>>>,
    unlucky_runs: AtomicUsize,
    lucky_runs: AtomicUsize,
    probes: AtomicUsize,
}

impl Responder for Model {
    fn steps(&self, request: &ReceivedRequest) -> Vec<Step> {
        let Ok(body) = serde_json::from_slice::<Value>(&request.body) else {
            return vec![answer(404, "")];
        };
        let text = json!({"role": "assistant", "content": format!("from {}", self.name)});
        let mut steps = if body["stream"] == true {
            chunks(&[json!({"choices": [{"delta": text, "finish_reason": "stop"}]})])
        } else {
            let choices = json!([{"message": text, "finish_reason": "stop"}]);
            let id = format!("resp_{}", self.name);
            vec![answer(
                200,
                &format!(r#"{{"id":"{id}","choices":{choices}}}"#),
            )]
        };
        if body.to_string().contains(UNLUCKY) {
            self.unlucky_runs.fetch_add(1, Ordering::Relaxed);
            steps = self.trouble.lock().unwrap().clone().unwrap_or(steps);
        } else {
            let is_probe = body["messages"][0]["content"] == "Hi";
            let counter = if is_probe {
                &self.probes
            } else {
                &self.lucky_runs
            };
            counter.fetch_add(1, Ordering::Relaxed);
            match self.breakdown.lock().unwrap().clone() {
                // What breaks a stream is an error in a whole answer.
                Some(broken) if body["stream"] != true && is_stream(&broken) => {
                    steps = vec![answer(500, r#"{"error":"the runner has stopped"}"#)];
                }
                Some(broken) => steps = broken,
                None => {}
            }
        }
        steps.insert(0, Step::Wait(WORK));
        steps
    }
}

fn is_stream(steps: &[Step]) -> bool {
    matches!((steps.first(), stream()), (Some(Step::Say(first)), Step::Say(head)) if *first == head)
}

pub(super) struct Server {
    pub(super) mock: Mock,
    /// Its entry in `providers`.
    pub(super) provider: String,
    model: Arc<Model>,
}

impl Server {
    /// A server with one slot.
    pub(super) async fn local(name: &'static str) -> Self {
        Self::new(
            name,
            Mock::with(&["m"]).await,
            "http",
            "parallel: 1, continues: true",
        )
    }

    pub(super) async fn paid(tls: &TlsAcceptor) -> Self {
        Self::new(
            "paid",
            Mock::with_tls(&["m"], tls.clone()).await,
            "https",
            "continues: false",
        )
    }

    fn new(name: &'static str, mock: Mock, scheme: &str, settings: &str) -> Self {
        let model = Arc::new(Model {
            name,
            trouble: Mutex::default(),
            breakdown: Mutex::default(),
            unlucky_runs: AtomicUsize::new(0),
            lucky_runs: AtomicUsize::new(0),
            probes: AtomicUsize::new(0),
        });
        mock.respond_by(model.clone());
        let url = format!("{scheme}://{}/v1", mock.address);
        let provider = format!("{{name: {name}, base_url: '{url}', models: [m], {settings}}}");
        Self {
            mock,
            provider,
            model,
        }
    }

    /// Its entry in `providers` if it has only another model.
    pub(super) fn without_model(&self) -> String {
        self.provider.replace("[m]", "[another]")
    }

    /// Sets the response to unlucky requests.
    pub(super) fn set_trouble(&self, steps: Vec<Step>) {
        *self.model.trouble.lock().unwrap() = Some(steps);
    }

    /// Sets the response to all other requests. With `None`, the server answers them.
    pub(super) fn set_breakdown(&self, steps: Option<Vec<Step>>) {
        *self.model.breakdown.lock().unwrap() = steps;
    }

    pub(super) fn lucky_runs(&self) -> usize {
        self.model.lucky_runs.load(Ordering::Relaxed)
    }

    pub(super) fn probes(&self) -> usize {
        self.model.probes.load(Ordering::Relaxed)
    }

    pub(super) fn unlucky_runs(&self) -> usize {
        self.model.unlucky_runs.load(Ordering::Relaxed)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Layout {
    /// One node has the server `own`, and the fallback `paid`.
    Fallback,
    /// The same node is behind a gateway.
    FallbackBehindGateway,
    /// The servers `own` and `other` each have a node behind a gateway.
    TwoMachines,
}

pub(super) struct Scene {
    /// Clients call the first one.
    pub(super) nodes: Vec<Daemon>,
    pub(super) own: Server,
    /// The paid service, or the server of the other machine.
    pub(super) second: Server,
}

impl Scene {
    pub(super) async fn start(layout: Layout, tls: &TlsAcceptor) -> Self {
        let own = Server::local("own").await;
        let second = match layout {
            Layout::TwoMachines => Server::local("other").await,
            _ => Server::paid(tls).await,
        };
        Self::with_servers(layout, own, second).await
    }

    /// Replaces the nodes. A server keeps its port until the test ends, so a sweep cannot have new ones for each scene.
    pub(super) async fn restart(self, layout: Layout) -> Self {
        join_all(self.nodes.into_iter().map(Daemon::kill)).await;
        for server in [&self.own, &self.second] {
            server.model.unlucky_runs.store(0, Ordering::Relaxed);
        }
        Self::with_servers(layout, self.own, self.second).await
    }

    async fn with_servers(layout: Layout, own: Server, second: Server) -> Self {
        let both = [own.provider.clone(), second.provider.clone()];
        let nodes = match layout {
            Layout::Fallback => vec![TestNode::new("solo").providers(&both).start().await],
            Layout::FallbackBehindGateway => mesh(&[&[], &both]).await,
            Layout::TwoMachines => mesh(&[&[], &both[..1], &both[1..]]).await,
        };
        sleep(Duration::from_secs(1)).await;
        // A node repeats its first stream after a 400, in case the server does not know `stream_options`.
        ask_many(&nodes[0], LUCKY, Form::Plain, 2).await;
        Self { nodes, own, second }
    }

    pub(super) async fn stop(self) {
        join_all(self.nodes.into_iter().map(Daemon::kill)).await;
    }
}

/// A node for each list of providers.
pub(crate) async fn mesh(providers: &[&[String]]) -> Vec<Daemon> {
    let mut nodes: Vec<Daemon> = Vec::new();
    for (number, providers) in providers.iter().enumerate() {
        let mut node = TestNode::new(&format!("node-{number}")).in_mesh();
        if providers.is_empty() {
            node = node.services("inference: false");
        }
        let node = node
            .seed_urls(nodes.first().map(Daemon::url))
            .providers(providers);
        nodes.push(node.start().await);
    }
    settle(&nodes.iter().collect::<Vec<_>>()).await;
    nodes
}

/// Begins a conversation. Returns the name of the server that has answered, or else the response.
pub(super) async fn ask(node: &Daemon, text: &str, form: Form) -> String {
    ask_exactly(node, &unique(text), form).await
}

/// A question with this text that no other conversation has.
pub(crate) fn unique(text: &str) -> String {
    static COUNT: AtomicUsize = AtomicUsize::new(0);
    format!("{}: {text}", COUNT.fetch_add(1, Ordering::Relaxed))
}

/// Like [`ask`], but a second call with the same text is a retry.
pub(super) async fn ask_exactly(node: &Daemon, text: &str, form: Form) -> String {
    let mut body =
        json!({"model": "m", "stream": true, "messages": [{"role": "user", "content": text}]});
    match form {
        Form::Plain => {}
        Form::Tools => body["tools"] = json!([{"type": "function", "function": {"name": "f"}}]),
        Form::Picture => {
            let picture = json!({"type": "image_url", "image_url": {"url": "data:,x"}});
            body["messages"][0]["content"] = json!([{"type": "text", "text": text}, picture]);
        }
    }
    let response = open(node, CHAT, &body.to_string()).await;
    let body = response.collect().await.unwrap().to_bytes();
    let body = String::from_utf8_lossy(&body);
    match body.split_once("\"from ") {
        Some((_, rest)) if rest.contains("[DONE]") => rest.split('"').next().unwrap().to_owned(),
        _ => body.into_owned(),
    }
}

/// The same for `count` conversations at once.
pub(super) async fn ask_many(node: &Daemon, text: &str, form: Form, count: usize) -> Vec<String> {
    join_all((0..count).map(|_| ask(node, text, form))).await
}
