//! Answers that no server finishes.

use super::client_requests;
use crate::support::provider_node::node;
use crate::support::{CHAT, STEADY, TestNode, eventually, post, settle};
use lab::servers::raw::{Mock, Step, answer, end, part, stream};
use serde_json::Value;
use std::time::Duration;

const HALF: &str = r#"{"choices":[{"message":{"content":"half"},"finish_reason":null}]}"#;

fn provider(name: &str, kind: &str, server: &Mock) -> String {
    format!(
        "{{name: {name}, type: {kind}, base_url: 'http://{}/v1', models: [m], continues: false}}",
        server.address
    )
}

fn posts(servers: &[Mock]) -> usize {
    let requests = servers.iter().flat_map(Mock::requests);
    requests.filter(|request| !request.body.is_empty()).count()
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn the_client_gets_it_unchanged_after_two_servers_and_an_agent_fails() {
    for (kind, count, runs) in [("ollama", 1, 1), ("ollama", 3, 2), ("openai", 3, 1)] {
        let mut nodes = vec![
            TestNode::new("gateway")
                .mesh(STEADY)
                .services("inference: false")
                .agent("helper", "model: {primary: {provider: p, model: m}}")
                .start()
                .await,
        ];
        let mut servers = Vec::new();
        for number in 0..count {
            let server = Mock::with(&["m"]).await;
            server.respond_with(vec![answer(200, HALF)]);
            let node = TestNode::new(&format!("n{number}"))
                .mesh(STEADY)
                .seed(&nodes[0])
                .provider(&provider("p", kind, &server));
            nodes.push(node.start().await);
            servers.push(server);
        }
        settle(&nodes.iter().collect::<Vec<_>>()).await;

        // Only Ollama means by null that it has not finished.
        let is_cut_off = kind == "ollama";
        for (number, node) in nodes[..2].iter().enumerate() {
            let got = post(node, CHAT, r#"{"model":"m"}"#).await;
            assert_eq!(
                (got.status.as_u16(), &got.body[..]),
                (200, HALF.as_bytes()),
                "{kind} {count}"
            );
            assert_eq!(
                got.headers.contains_key("x-astromesh-server-error"),
                is_cut_off
            );
            assert_eq!(posts(&servers), runs * (number + 1), "{kind} {count}");
            eventually("it is counted", async || client_requests(node).await.0 == 1).await;
            assert_eq!(
                client_requests(node).await.1,
                u64::from(is_cut_off),
                "{kind} {count}"
            );
        }
        let run = post(&nodes[0], "/v1/agents/helper/run", r#"{"query":"Hi"}"#).await;
        assert_eq!(run.status, if is_cut_off { 502 } else { 200 });
        for node in nodes {
            node.kill().await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_stream_of_responses_ends_with_response_failed() {
    let created = part(
        "data: {\"type\":\"response.created\",\"sequence_number\":0,\"response\":{\"id\":\"resp_1\"}}\n\n",
    );
    let error = r#"{"error":{"code":"too_hot","message":"the reason"}}"#;
    for (steps, reason, numbers) in [
        (
            vec![Step::Wait(Duration::from_secs(27)), answer(400, error)],
            "the reason",
            2,
        ),
        (vec![stream(), created.clone(), end()], "broke off", 3),
        (
            vec![
                stream(),
                created,
                part(&format!("data: {error}\n\n")),
                end(),
            ],
            "the reason",
            3,
        ),
    ] {
        let server = Mock::with(&["m"]).await;
        server.respond_with(steps);
        let node = node(&[provider("p", "openai", &server)], &[]).await;
        let got = post(
            &node,
            "/v1/responses",
            r#"{"model":"m","input":"Hi","stream":true}"#,
        )
        .await;
        let text = String::from_utf8(got.body).unwrap();
        let data = text.lines().filter_map(|line| line.strip_prefix("data: "));
        let events: Vec<Value> = data
            .map(|data| serde_json::from_str(data).unwrap())
            .collect();
        let found: Vec<_> = events
            .iter()
            .map(|event| event["sequence_number"].clone())
            .collect();
        assert_eq!(found, (0..numbers).collect::<Vec<_>>(), "{text}");
        let [.., error, last] = &events[..] else {
            panic!("{text}")
        };
        assert_eq!(
            [&error["type"], &last["type"]],
            ["error", "response.failed"]
        );
        assert!(
            last["response"]["error"]["message"]
                .as_str()
                .unwrap()
                .contains(reason),
            "{text}"
        );
        node.kill().await;
    }
}
