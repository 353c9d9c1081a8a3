//! The attempt at a fallback provider, after a request has reached a limit of its failed runs, or was too large.

use super::{ABORTED, ENGINE_DIED, GOOD, WHOLE, runs};
use crate::models::tls::authority;
use crate::program;
use crate::support::{CHAT, eventually};
use astromesh_core::api::ServerList;
use astromesh_core::model_api::ModelApi;
use lab::servers::known_text::Refusal;
use lab::servers::raw::{Mock, Step, answer, end, part, stream};
use lab::{DaemonProcess, free_port, spec};
use maia::Url;
use tempfile::NamedTempFile;

const LISTED: &str = "models: [m]";

/// The responses of LM Studio for `/v1/models` and `/api/v1/models` in one object.
const LM_STUDIO_LISTS: &str = r#"{"data":[{"id":"m","owned_by":"organization_owner"}],
    "models":[{"loaded_instances":[{"id":"m","config":{"parallel":4,"context_length":8192}}]}]}"#;

/// A local server that fails, and a paid service.
struct Servers {
    local: Mock,
    paid: Mock,
    trusted: NamedTempFile,
}

impl Servers {
    async fn start(paid_reply: Step) -> Self {
        let (trusted, acceptor) = authority();
        let local = Mock::with(&["m"]).await;
        let paid = Mock::with_tls(&["m"], acceptor).await;
        local.respond_with(vec![answer(200, ABORTED)]);
        paid.respond_with(vec![paid_reply]);
        Self {
            local,
            paid,
            trusted,
        }
    }

    /// Starts a node with so many local providers and so many paid ones, each with these `settings`.
    async fn node(
        &self,
        name: &str,
        [local_count, paid_count]: [usize; 2],
        settings: &str,
        seeds: &[&Url],
    ) -> DaemonProcess {
        let paid_url = format!("https://localhost:{}", self.paid.address.port());
        let mut urls = vec![format!("http://{}", self.local.address); local_count];
        urls.extend(vec![paid_url; paid_count]);
        let provider = |(number, url)| {
            format!("{{name: {name}-{number}, base_url: '{url}/{number}/v1', {settings}}}")
        };
        let providers: Vec<_> = urls.iter().enumerate().map(provider).collect();

        // Only a process can be told which certificates to trust.
        let mut command = program();
        command.env("SSL_CERT_FILE", self.trusted.path());
        let port = free_port(&["127.0.0.1"]);
        let spec = spec(
            name,
            &format!("host: 127.0.0.1, port: {port}"),
            "",
            "",
            seeds,
        );
        let spec = format!("{spec}  providers: [{}]\n", providers.join(", "));
        DaemonProcess::start(command, name, &format!("http://127.0.0.1:{port}"), &spec).await
    }

    /// Returns the client's status, and the runs at both kinds of servers.
    async fn ask(&self, node: &DaemonProcess) -> (u16, usize, usize) {
        let answer = node.post(CHAT, WHOLE).await;
        if answer.status != 200 {
            assert_eq!(answer.headers["x-should-retry"], "false");
        }
        (answer.status.as_u16(), runs(&self.local), runs(&self.paid))
    }
}

/// Asks a node that has so many failing local servers, and two paid services with this `reply`.
async fn ask(local_count: usize, reply: Step) -> (u16, usize, usize) {
    let servers = Servers::start(reply).await;
    let node = servers.node("solo", [local_count, 2], LISTED, &[]).await;
    servers.ask(&node).await
}

#[tokio::test]
async fn a_fallback_gets_one_attempt() {
    assert_eq!(ask(4, answer(200, GOOD)).await, (200, 2, 1));
    assert_eq!(ask(4, answer(500, ENGINE_DIED)).await, (500, 2, 1));
    assert_eq!(ask(4, answer(429, "{}")).await, (502, 2, 1));
    // SDKs repeat a request after this status, unless the header forbids it.
    assert_eq!(ask(4, answer(409, "{}")).await, (409, 2, 1));
}

#[tokio::test]
async fn a_fallback_gets_its_attempt_after_four_errors() {
    let servers = Servers::start(answer(200, GOOD)).await;
    servers.local.respond_with(vec![answer(500, ENGINE_DIED)]);
    let node = servers.node("solo", [6, 1], LISTED, &[]).await;
    assert_eq!(servers.ask(&node).await, (200, 4, 1));
}

#[tokio::test]
async fn a_prompt_that_an_event_refuses_for_its_size_goes_to_the_fallback() {
    let request = r#"{"model":"m","stream":true,"messages":[{"role":"user","content":"long"}]}"#;
    let event = r#"{"choices":[{"index":0,"delta":{"content":"paid"},"finish_reason":"stop"}]}"#;
    let good = format!("data: {event}\n\ndata: [DONE]\n\n");
    for (refusal, expected, expected_runs) in [
        (Refusal::OpenAiSize, "paid", (1, 1)),
        (Refusal::LmStudioSize, "paid", (1, 1)),
        (Refusal::Guardrail, Refusal::Guardrail.message(), (1, 0)),
    ] {
        let servers = Servers::start(end()).await;
        servers
            .local
            .respond_to_list_with(vec![answer(200, LM_STUDIO_LISTS)]);
        let error = refusal.event(ModelApi::ChatCompletions, 0);
        servers
            .local
            .respond_with(vec![stream(), part(&error), end()]);
        servers
            .paid
            .respond_with(vec![stream(), part(&good), end()]);
        let node = servers.node("solo", [1, 1], "", &[]).await;
        eventually("the node knows the shared context", async || {
            let list: ServerList = node.get("/v1/mesh/servers").await.json().unwrap();
            list.nodes[0]
                .models
                .iter()
                .any(|it| it.slots_known == Some(true))
        })
        .await;
        let answer = node.post(CHAT, request).await;
        let text = String::from_utf8_lossy(&answer.body);
        assert!(text.contains(expected), "{refusal:?}: {text}");
        assert_eq!(
            (runs(&servers.local), runs(&servers.paid)),
            expected_runs,
            "{refusal:?}"
        );
    }
}

#[tokio::test]
async fn a_second_fallback_gets_none() {
    assert_eq!(ask(1, answer(200, ABORTED)).await, (502, 1, 1));
}

#[tokio::test]
async fn a_paid_service_without_a_list_is_no_fallback_for_an_unknown_name() {
    let servers = Servers::start(answer(200, GOOD)).await;
    for server in [&servers.local, &servers.paid] {
        server.respond_to_list_with(vec![answer(404, "")]);
    }
    let node = servers.node("solo", [3, 1], "", &[]).await;
    assert_eq!(servers.ask(&node).await, (502, 2, 0));
}

#[tokio::test]
async fn the_fallback_of_another_node_gets_the_attempt_unless_that_node_is_gone() {
    let servers = Servers::start(answer(200, GOOD)).await;
    let gateway = servers.node("gateway", [2, 0], LISTED, &[]).await;
    let mut others = [
        servers.node("ana", [2, 1], LISTED, &[&gateway.url]).await,
        servers.node("bob", [2, 1], LISTED, &[&gateway.url]).await,
    ];
    eventually("the gateway knows both fallbacks", async || {
        let list: ServerList = gateway.get("/v1/mesh/servers").await.json().unwrap();
        let servers = list.nodes.iter().flat_map(|node| &node.models);
        servers.filter(|server| server.fallback).count() == 2
    })
    .await;

    // Of two equal fallbacks, that of the node with the lower id comes first.
    let first = others
        .iter_mut()
        .min_by_key(|node| node.id.clone())
        .unwrap();
    first.kill();
    eventually("the gateway has noticed", async || {
        gateway.record(&first.id).await.unwrap()["status"] != "alive"
    })
    .await;
    assert_eq!(servers.ask(&gateway).await, (200, 2, 1));
}
