//! A machine does not look slow because it gets the long prompts or recordings.

use crate::support::{CHAT, Reports, TestNode, header_map, post_with, settle};
use astromeshd::Daemon;
use futures_util::future::join_all;
use lab::servers::raw::{Mock, ReceivedRequest, Responder, Step, answer};
use serde_json::json;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;

const TRANSCRIPTIONS: &str = "/v1/audio/transcriptions";

/// A model whose time depends only on the length of the request.
#[derive(Debug)]
struct Model;

impl Responder for Model {
    fn steps(&self, request: &ReceivedRequest) -> Vec<Step> {
        let milliseconds = if request.body.len() > 10_000 {
            3_010
        } else {
            150
        };
        let body =
            r#"{"text":"hi","choices":[{"message":{"content":"hi"},"finish_reason":"stop"}]}"#;
        vec![
            Step::Wait(Duration::from_millis(milliseconds)),
            answer(200, body),
        ]
    }
}

/// Sends a recording or a prompt of about this length.
async fn ask(gateway: &Daemon, path: &str, bytes: usize) {
    let content = "a".repeat(bytes);
    let (kind, body) = if path == TRANSCRIPTIONS {
        let field = "--x\r\nContent-Disposition: form-data; name=";
        let form = format!(
            "{field}\"model\"\r\n\r\nm\r\n{field}\"file\"; filename=\"a\"\r\n\r\n{content}\r\n--x--\r\n"
        );
        ("multipart/form-data; boundary=x", form)
    } else {
        let chat = json!({"model": "m", "messages": [{"role": "user", "content": content}]});
        ("application/json", chat.to_string())
    };
    let headers = header_map(&[("content-type", kind)]);
    let answer = post_with(&gateway.url(), path, &body, headers).await;
    assert_eq!(answer.status, 200, "{}", answer.detail());
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn no_healthy_machine_is_ejected_for_its_long_requests() {
    let mut ejecting = Vec::new();
    for (path, long) in [(CHAT, 20_000), (TRANSCRIPTIONS, 300_000)] {
        let gateway = TestNode::new("gateway").in_mesh();
        let mut nodes = vec![gateway.services("inference: false").start().await];
        for number in 0..4 {
            let server = Mock::with(&["m"]).await;
            server.respond_by(Arc::new(Model));
            let provider = format!("{{name: p, base_url: 'http://{}/v1'}}", server.address);
            let node = TestNode::new(&format!("machine-{number}")).seed(&nodes[0]);
            nodes.push(node.provider(&provider).start().await);
        }
        settle(&Vec::from_iter(&nodes)).await;
        let gateway = &nodes[0];
        let short = join_all((0..3).map(async |person| {
            loop {
                ask(gateway, path, 100 + person).await;
            }
        }));
        let long = async {
            sleep(Duration::from_secs(12)).await;
            for _ in 0..30 {
                ask(gateway, path, long).await;
            }
        };
        tokio::select! {
            _ = short => {}
            () = long => {}
        }
        let history = gateway.get_text("/v1/mesh/history?since=3600").await;
        ejecting.extend(history.contains("\"ejected\"").then_some(path));
        join_all(nodes.into_iter().map(Daemon::kill)).await;
    }
    assert_eq!(ejecting, [""; 0]);
}
