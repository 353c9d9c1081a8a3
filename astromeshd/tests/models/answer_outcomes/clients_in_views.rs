//! Clients that leave, and names that are missing, are a problem only if that repeats.

use super::client_requests;
use crate::support::provider_node::{KEY, node, openai};
use crate::support::{CHAT, Reports, open, post_json};
use futures_util::future::join_all;
use http_body_util::BodyExt;
use lab::servers::raw::{Mock, Step, part, stream};
use serde_json::json;
use std::time::Duration;
use tokio::time::{sleep, timeout};

#[tokio::test(start_paused = true)]
async fn clients_that_keep_giving_up_without_output_have_failed() {
    let token = part("data: {\"choices\":[{\"delta\":{\"content\":\"a\"}}]}\n\n");
    for (steps, seconds, code, errors) in [
        (vec![Step::Hang], 1, 499, 0),
        (vec![Step::Hang], 10, 499, 2),
        // By then, the node has begun the stream with signs of life.
        (vec![Step::Hang], 30, 200, 2),
        (vec![stream(), part(": ping\n\n"), Step::Hang], 10, 200, 2),
        (vec![stream(), token, Step::Hang], 10, 200, 0),
    ] {
        let server = Mock::with(&["m"]).await;
        server.respond_with(steps);
        let node = node(&[openai("p", &server)], &[KEY]).await;
        let ask = async || {
            open(&node, CHAT, r#"{"model":"m","stream":true}"#)
                .await
                .collect()
                .await
        };
        let results = join_all((0..4).map(|_| timeout(Duration::from_secs(seconds), ask()))).await;
        assert!(results.iter().all(Result::is_err));
        sleep(Duration::from_secs(1)).await;
        assert_eq!(
            client_requests(&node).await,
            (4, errors),
            "{code} after {seconds} s"
        );
        let metrics = node.metrics().await;
        let line = metrics
            .lines()
            .find(|it| it.starts_with("astromesh_requests_total") && it.contains(CHAT))
            .unwrap();
        assert!(
            line.contains(&format!("code=\"{code}\"")) && line.ends_with(" 4"),
            "{line}"
        );
        node.kill().await;
    }
}

#[tokio::test(start_paused = true)]
async fn the_tenth_request_for_one_missing_name_in_a_minute_has_failed() {
    let node = node(&[], &[]).await;
    let ask = async |model: &str, count| {
        for _ in 0..count {
            assert_eq!(
                post_json(&node, CHAT, &json!({ "model": model }))
                    .await
                    .status,
                404
            );
        }
        client_requests(&node).await
    };
    assert_eq!(ask("gone", 9).await, (9, 0));
    assert_eq!(ask("typo", 9).await, (18, 0));
    sleep(Duration::from_secs(61)).await;
    assert_eq!(ask("gone", 9).await, (27, 0));
    assert_eq!(ask("gone", 1).await, (28, 1));
}
