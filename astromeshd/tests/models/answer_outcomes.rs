//! Each ending of an answer, in each API that generates text, on one node and on two, for each kind of client. A cell of that table checks what the client
//! gets, where the next request goes, and what the views say. Each cell has its own model, whose first answer has the ending.

mod answers;
mod clients;
mod clients_in_views;
mod odd_servers;
mod passed_on;
mod unfinished;

use crate::support::{Reports, STEADY, TestNode, eventually, settle};
use answers::Ending;
use astromesh_core::api::ServiceKind;
use astromesh_core::model_api::ModelApi;
use astromeshd::Daemon;
use clients::{Client, Got};
use hyper::Method;
use lab::servers::scripted::{MockServer, reply};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tempfile::TempDir;
use tokio::time::sleep;

const SERVERS: [&str; 2] = ["a", "b"];

/// The model and the server of each request.
type Arrivals = Arc<Mutex<Vec<(String, &'static str)>>>;

struct Mesh {
    /// Clients call the first one.
    nodes: Vec<Daemon>,
    arrivals: Arrivals,
    _servers: Vec<MockServer>,
    _home: TempDir,
}

fn model_name(api: ModelApi, ending: Ending) -> String {
    format!("{api:?}-{ending:?}").to_lowercase()
}

async fn server(name: &'static str, arrivals: Arrivals) -> MockServer {
    MockServer::new(move |request, _| {
        if request.method != Method::POST {
            return reply(404, "text/plain", "");
        }
        let api = ModelApi::at(&request.path).unwrap();
        let body = request.json();
        let model = body["model"].as_str().unwrap();
        let mut arrivals = arrivals.lock().unwrap();
        let mut ending = Ending::Complete;
        if arrivals.iter().all(|(earlier, _)| earlier != model) {
            ending = Ending::ALL
                .into_iter()
                .find(|it| model_name(api, *it) == model)
                .unwrap();
        }
        arrivals.push((model.to_owned(), name));
        Some(ending.response(api, body["stream"] == true))
    })
    .await
}

impl Mesh {
    /// One node with both servers, or a gateway and a node for each.
    async fn start(models: &[String], has_gateway: bool) -> Self {
        let home = TempDir::new().unwrap();
        let arrivals = Arrivals::default();
        let mut servers = Vec::new();
        let mut providers = Vec::new();
        let apis = ModelApi::ALL.map(ModelApi::name);
        for name in SERVERS {
            let server = server(name, Arc::clone(&arrivals)).await;
            providers.push(format!("{{name: {name}, type: ollama, base_url: '{}', models: {models:?}, apis: {apis:?}, continues: false}}", server.url("")));
            servers.push(server);
        }
        let mut first = TestNode::new("first").home(home.path().join("home"));
        for model in models {
            first = first.agent(
                model,
                &format!("model: {{primary: {{provider: a, model: {model}}}}}"),
            );
        }
        if has_gateway {
            first = first.mesh(STEADY).services("inference: false");
        } else {
            first = first.providers(&providers);
        }
        let mut nodes = vec![first.start().await];
        if has_gateway {
            for (name, provider) in SERVERS.iter().zip(providers) {
                let node = TestNode::new(name).mesh(STEADY).seed(&nodes[0]);
                nodes.push(node.provider(&provider).start().await);
            }
            settle(&nodes.iter().collect::<Vec<_>>()).await;
        }
        sleep(Duration::from_secs(2)).await;
        Self {
            nodes,
            arrivals,
            _servers: servers,
            _home: home,
        }
    }

    /// The servers that have got the requests for a model.
    fn servers_of(&self, model: &str) -> Vec<&'static str> {
        let arrivals = self.arrivals.lock().unwrap();
        arrivals
            .iter()
            .filter(|(name, _)| name == model)
            .map(|(_, server)| *server)
            .collect()
    }

    async fn check(&self, client: Client, api: ModelApi, ending: Ending) {
        let node = &self.nodes[0];
        let model = model_name(api, ending);
        let expected = match ending {
            Ending::Complete | Ending::BrokenAfterEnd => Got::Answer,
            Ending::Abandoned => Got::Nothing,
            Ending::Refused => Got::Error,
            // These clients have nothing of the first answer, so the other server can begin anew.
            _ if matches!(client, Client::Whole | Client::Batch) => Got::Answer,
            _ => Got::Error,
        };
        let (requests, errors) = client_requests(node).await;
        assert_eq!(client.ask(node, api, &model).await, expected, "{model}");
        if client != Client::Batch {
            // An agent has made the request that the server refuses.
            let is_error =
                expected == Got::Error && (ending.is_server_fault() || client == Client::Agent);
            eventually(&model, async || client_requests(node).await.0 > requests).await;
            assert_eq!(
                client_requests(node).await,
                (requests + 1, errors + u64::from(is_error)),
                "{model}"
            );
        }

        // A model stays at the server that has it in memory, unless something speaks against that.
        assert_eq!(
            Client::Whole.ask_about(node, api, &model, "next").await,
            Got::Answer,
            "{model}"
        );
        let servers = self.servers_of(&model);
        let is_avoided = !servers[1..].contains(&servers[0]);
        let nodes = self.nodes.len();
        // After a refusal or a long wait without a response, a gateway lets the nodes take turns, to find out who is at fault.
        let is_miss =
            ending == Ending::Refused || (client, ending) == (Client::Whole, Ending::Abandoned);
        if nodes == 1 || !is_miss {
            assert_eq!(
                is_avoided,
                ending.is_server_fault(),
                "{model} with {nodes} nodes: {servers:?}"
            );
        }

        let owner = self
            .nodes
            .iter()
            .find(|it| it.name() == servers[0])
            .unwrap_or(node);
        let health = owner.health().await;
        let replicas = &health.service(ServiceKind::Model, &model).unwrap().replicas;
        let replica = replicas
            .iter()
            .find(|it| it.provider == servers[0])
            .unwrap();
        assert_eq!(
            replica.traffic.errors,
            u64::from(ending.is_server_fault()),
            "{model}"
        );
    }
}

/// How many requests of clients the views show for this node, and how many of them as failed.
async fn client_requests(node: &Daemon) -> (u64, u64) {
    let own = node.own_servers().await;
    own.clients
        .map_or((0, 0), |it| (it.traffic.requests, it.traffic.errors))
}

async fn check_all(client: Client) {
    let mut cells = Vec::new();
    for api in client.apis() {
        cells.extend(
            Ending::ALL
                .into_iter()
                .filter(|it| it.exists(client, api))
                .map(|it| (api, it)),
        );
    }
    let models: Vec<_> = cells
        .iter()
        .map(|(api, ending)| model_name(*api, *ending))
        .collect();
    for has_gateway in [false, true] {
        let mesh = Mesh::start(&models, has_gateway).await;
        for (api, ending) in &cells {
            mesh.check(client, *api, *ending).await;
        }
        for node in mesh.nodes {
            node.kill().await;
        }
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn each_ending_for_a_stream() {
    check_all(Client::Stream).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn each_ending_for_a_whole_answer() {
    check_all(Client::Whole).await;
}

#[tokio::test(start_paused = true)]
async fn each_ending_for_an_agent() {
    check_all(Client::Agent).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn each_ending_for_a_batch() {
    check_all(Client::Batch).await;
}
