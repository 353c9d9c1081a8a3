//! Every client of a mesh of daemons can ask the example `agent`, with and without a key.

use crate::{Instance, TIMEOUT};
use astromesh_core::api::{AgentList, RunAnswer};
use astromesh_core::config::settings::{Environment, Flags, Settings};
use astromesh_core::http::{Answer, Client, empty, full};
use astromeshd::Daemon;
use hyper::header::{AUTHORIZATION, HeaderValue};
use hyper::{Method, Request};
use lab::eventually;
use maia::key::{Key, Keys, Scope};
use std::net::Ipv4Addr;

async fn gateway(key: Option<&str>) -> Daemon {
    let environment = Environment::empty()
        .with("ASTROMESH_ROLE", "gateway")
        .with("ASTROMESH_MESH_ENABLED", "true")
        .with("ASTROMESH_KEY", key.unwrap_or_default());
    let settings = Settings::load(&Flags::default(), &environment);
    let mut settings = settings.expect("a built-in profile");
    (settings.api.host, settings.api.port) = (Ipv4Addr::LOCALHOST.into(), 0);
    Daemon::start(settings).await.expect("it starts")
}

#[tokio::test]
async fn the_agent_answers_the_clients_of_a_mesh() {
    let keys = Keys::from(Key::generate());
    let token = keys.sign_token("ci", [Scope::Run, Scope::Models]);
    let token = format!("Bearer {}", token.expect("a valid name"));
    for key in [None, Some(keys.expose())] {
        let gateway = gateway(key.as_deref()).await;
        let seed = Some(gateway.address());
        let start = || Instance::start_with("agent", seed, key.as_deref());
        let (mut first, second) = (start().await, start().await);
        let ask = async |method: Method, path: &str, body: &'static str| -> Answer {
            let body = if body.is_empty() { empty() } else { full(body) };
            let mut request = Request::new(body);
            (*request.method_mut(), *request.uri_mut()) = (method, path.parse().expect("a path"));
            let token = HeaderValue::from_str(&token).expect("a token is visible ASCII");
            request.headers_mut().insert(AUTHORIZATION, token);
            let client = Client::new(TIMEOUT);
            let answer = client.send_request(&gateway.url(), request).await;
            answer.expect("the gateway answers")
        };
        eventually("both are listed, with a description", async || {
            let list = ask(Method::GET, "/v1/agents", "").await;
            let list: AgentList = list.json().expect("a list");
            let prices = list.agents.iter().find(|agent| agent.name == "prices");
            prices.is_some_and(|agent| agent.nodes.len() == 2 && agent.description.is_some())
        })
        .await;

        let chat = r#"{"model":"agent/prices","messages":[{"role":"user","content":"tea"}]}"#;
        let answer = ask(Method::POST, "/v1/chat/completions", chat).await;
        assert!(String::from_utf8_lossy(&answer.body).contains("the price of tea is 42"));
        first.process.kill().await.expect("it runs");
        for _ in 0..6 {
            let answer = ask(Method::POST, "/v1/agents/prices/run", r#"{"query":"tea"}"#).await;
            assert_eq!(answer.status, 200, "{}", answer.detail());
            let answer: RunAnswer = answer.json().expect("an answer");
            assert_eq!(answer.answer, "the price of tea is 42");
        }
        assert!(second.stop().await.success());
        gateway.kill().await;
    }
}
