//! How often a request for a model runs, and how long a failing server is avoided.

mod accounts;
mod crashes;
mod fallback;
mod pauses;
mod restart;
mod table;

use crate::support::{CHAT, STEADY, TestNode, eventually, post, settle};
use astromesh_core::http::Answer;
use astromeshd::Daemon;
use lab::servers::raw::{Mock, Step, answer};

const WHOLE: &str = r#"{"model":"m","messages":[{"role":"user","content":"hello"}]}"#;
const GOOD: &str = r#"{"choices":[{"message":{"content":"hi"},"finish_reason":"stop"}]}"#;
const UNFINISHED: &str = r#"{"choices":[{"message":{"content":"half"},"finish_reason":null}]}"#;
const ABORTED: &str =
    r#"{"choices":[{"finish_reason":"error","native_finish_reason":"MALFORMED_FUNCTION_CALL"}]}"#;
const ENGINE_DIED: &str = r#"{"error":{"message":"the engine has died"}}"#;

#[derive(Clone, Copy, Debug)]
enum Layout {
    /// The node that the client calls has all servers.
    OneNode,
    /// Each server has its own node behind a gateway.
    Mesh,
}

const LAYOUTS: [Layout; 2] = [Layout::OneNode, Layout::Mesh];

/// Servers with one slot each, which answer until a test gives them another script.
struct Fleet {
    gateway: Daemon,
    nodes: Vec<Daemon>,
    servers: Vec<Mock>,
}

impl Fleet {
    async fn start(layout: Layout, count: usize) -> Self {
        let (mut servers, mut providers) = (Vec::new(), Vec::new());
        for number in 0..count {
            let server = Mock::with(&["m"]).await;
            server.respond_with(vec![answer(200, GOOD)]);
            server.has_loaded(vec![answer(200, r#"{"models":[{"name":"m"}]}"#)]);
            providers.push(format!(
                "{{name: s{number}, type: ollama, base_url: 'http://{}/v1', models: [m], parallel: 1}}",
                server.address
            ));
            servers.push(server);
        }
        let mut fleet = Self::with_providers(layout, &providers).await;
        // The first health check finds out that a server can continue answers.
        eventually("the servers are checked", || {
            servers.iter().all(|it| it.listed() > 0)
        })
        .await;
        fleet.servers = servers;
        fleet
    }

    /// The nodes for servers that the test has started.
    async fn with_providers(layout: Layout, providers: &[String]) -> Self {
        let gateway = TestNode::new("gateway");
        let gateway = match layout {
            Layout::OneNode => gateway.providers(providers),
            Layout::Mesh => gateway.mesh(STEADY).services("inference: false"),
        };
        let gateway = gateway.start().await;
        let mut nodes = Vec::new();
        if matches!(layout, Layout::Mesh) {
            for (number, provider) in providers.iter().enumerate() {
                let node = TestNode::new(&format!("gpu-{number}"))
                    .mesh(STEADY)
                    .seed(&gateway);
                nodes.push(node.provider(provider).start().await);
            }
            settle(&nodes.iter().chain([&gateway]).collect::<Vec<_>>()).await;
        }
        Self {
            gateway,
            nodes,
            servers: Vec::new(),
        }
    }

    fn respond_with(&self, steps: &[Step]) {
        for server in &self.servers {
            server.respond_with(steps.to_vec());
        }
    }

    async fn ask(&self, body: &str) -> Answer {
        post(&self.gateway, CHAT, body).await
    }

    /// How many servers have got a request.
    fn reached(&self) -> usize {
        self.servers
            .iter()
            .filter(|server| runs(server) > 0)
            .count()
    }

    async fn stop(self) {
        for node in self.nodes.into_iter().chain([self.gateway]) {
            node.kill().await;
        }
    }
}

/// The probes of its node do not count.
fn runs(server: &Mock) -> usize {
    let is_run = |body: &str| !body.is_empty() && !body.contains(r#""Hi""#);
    let requests = server.requests();
    let bodies = requests.iter().map(|it| String::from_utf8_lossy(&it.body));
    bodies.filter(|body| is_run(body)).count()
}

/// The first turn of a conversation of its own.
fn question(number: usize) -> String {
    WHOLE.replace("hello", &format!("question {number}"))
}
