//! Models follow the order of keys, so nothing that an agent sends to its model is sorted.

use crate::agents::protocol::{WITH_MODEL, last_post, node, server};
use crate::support::{post, run};
use lab::servers::scripted::{reply, text_response};

/// Neither in alphabetical order nor in its reverse.
const SCHEMA: &str = r#"{"type":"object","properties":{"reasoning":{"type":"string"},"score":{"type":"integer"},"answer":{"anyOf":[{"type":"object","properties":{"z":{"type":"string"},"a":{"type":"string"}}}]}}}"#;

#[tokio::test]
async fn the_json_of_a_client_reaches_the_model_in_its_order() {
    let model = server(|_| text_response("{}")).await;
    let node = node(&model, &[("judge", WITH_MODEL)], &[]).await;
    let form = format!(
        r#""response_format":{{"type":"json_schema","json_schema":{{"name":"n","schema":{SCHEMA}}}}}"#
    );
    let messages = r#""messages":[{"role":"user","content":"hi"}]"#;
    for (path, body) in [
        (
            "/v1/chat/completions",
            format!(r#"{{"model":"agent/judge",{messages},{form}}}"#),
        ),
        (
            "/v1/agents/judge/run",
            format!(r#"{{"query":"hi",{form}}}"#),
        ),
    ] {
        assert_eq!(post(&node, path, &body).await.status, 200);
        let sent = last_post(&model).body;
        assert!(sent.contains(&form), "{sent}");
    }
    // A context with a picture is parsed and written again.
    let picture = r#"{"type":"image_url","image_url":{"url":"data:image/png;base64,AA"}}"#;
    let body = format!(r#"{{"query":"hi","context":{{"z":{SCHEMA},"a":{picture}}}}}"#);
    assert_eq!(post(&node, "/v1/agents/judge/run", &body).await.status, 200);
    let sent = last_post(&model).json();
    let context = sent["messages"][0]["content"][1]["text"].as_str().unwrap();
    assert!(
        context.contains(&format!(r#"{{"z":{SCHEMA},"a":"#)),
        "{context}"
    );
}

#[tokio::test]
async fn schemas_of_files_and_of_mcp_servers_reach_the_model_in_their_order() {
    let model = server(|_| text_response("{}")).await;
    let mcp = server(|request| {
        let tools =
            ["zoom", "add"].map(|name| format!(r#"{{"name":"{name}","inputSchema":{SCHEMA}}}"#));
        let (id, tools) = (&request.json()["id"], tools.join(","));
        reply(
            200,
            "application/json",
            format!(r#"{{"id":{id},"result":{{"tools":[{tools}]}}}}"#),
        )
    })
    .await;
    let spec = format!(
        "model: {{primary: {{provider: p, model: m, parameters: {{guided_json: {SCHEMA}}}}}}}
  tools:
    - {{name: other, type: mcp, url: '{url}'}}
    - {{name: note, url: '{url}', parameters: {SCHEMA}}}",
        url = mcp.url("/mcp")
    );
    let node = node(&model, &[("writer", &spec)], &[]).await;
    assert_eq!(run(&node, "writer", "hi").await.status, 200);
    let sent = last_post(&model);
    assert_eq!(sent.body.matches(SCHEMA).count(), 4, "{}", sent.body);
    let tools = sent.json()["tools"].take();
    let names = [0, 1, 2].map(|place| &tools[place]["function"]["name"]);
    assert_eq!(names, ["note", "other_zoom", "other_add"]);
}
