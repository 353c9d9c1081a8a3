//! A request with a usual mistake is served, or gets an error that names the mistake.

use crate::support::{get, post, post_with, start_node};
use hyper::HeaderMap;

#[tokio::test(start_paused = true)]
async fn a_path_with_a_part_too_many_is_served() {
    let provider = format!(
        "providers: [{{name: p, base_url: 'http://{}/v1', models: [/models/x.gguf]}}]",
        lab::free_address()
    );
    let node = start_node("one", &provider).await;
    let message = r#"{"model":"echo","max_tokens":9,"messages":[{"role":"user","content":"hi"}]}"#;
    let answers = [
        post(&node, "/v1/agents/echo/run/", r#"{"query":"hi"}"#).await,
        post(&node, "/v1/v1/messages?beta=true", message).await,
        get(&node, "/v1/models//models/x.gguf").await,
        get(&node, "/v1/v1/system/status").await,
    ];
    assert_eq!(
        answers.map(|answer| answer.status.as_u16()),
        [200, 200, 200, 404]
    );
}

#[tokio::test(start_paused = true)]
async fn the_error_for_an_unreadable_body_names_its_header() {
    let node = start_node("one", "").await;
    for (path, name, value, status, word) in [
        (
            "/v1/audio/transcriptions",
            "content-type",
            "multipart/form-data",
            400,
            "boundary",
        ),
        (
            "/v1/agents/echo/run",
            "content-encoding",
            "gzip",
            415,
            "Content-Encoding",
        ),
    ] {
        let headers = HeaderMap::from_iter([(name.parse().unwrap(), value.parse().unwrap())]);
        let answer = post_with(&node.url(), path, "--x", headers).await;
        let text = String::from_utf8(answer.body).unwrap();
        assert!(answer.status == status && text.contains(word), "{text}");
    }
}
