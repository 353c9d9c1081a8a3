//! The command `models` with a token that may list models, but not read the state of the mesh.

use crate::stage::{FakeDaemon, http, json};
use serde_json::{Value, json};

fn list() -> Value {
    let model = |id: &str, owner: &str| {
        json!({
            "id": id, "object": "model", "type": "model", "created": 0, "created_at": "", "owned_by": owner, "display_name": id,
        })
    };
    let mut gemma = model("gemma\u{1b}[2J", "llamacpp");
    (gemma["context_length"], gemma["capabilities"]) = (json!(8_192), json!(["vision"]));
    let data = [
        gemma,
        model("agent/echo", "astromesh"),
        model("echo", "astromesh"),
    ];
    json!({"object": "list", "data": data, "has_more": false})
}

/// A daemon that answers the list of models with one status, and all other requests with another.
fn daemon(of_list: u16, of_others: u16) -> FakeDaemon {
    FakeDaemon::new(move |call| match call {
        "GET /v1/models" if of_list == 200 => http(200, &json(&list())),
        "GET /v1/models" => http(of_list, br#"{"detail": "needs the scope models"}"#),
        _ => http(of_others, br#"{"detail": "needs the scope read"}"#),
    })
}

#[test]
fn the_scope_models_lists_the_models_without_their_servers() {
    let daemon = daemon(200, 403);
    let output = daemon.run_cli("models");
    let expected = format!(
        "\
MODEL           CONTEXT  ABILITIES
gemma\\u001b[2J     8192  vision
echo                  -  -

As {} sees it. A token with the scope read also shows the servers and their health.
",
        daemon.url()
    );
    assert_eq!((output.code, output.stdout), (0, expected));
    let output = daemon.run_cli("--json models");
    assert_eq!(
        serde_json::from_str::<Value>(&output.stdout).ok(),
        Some(list())
    );
}

#[test]
fn any_other_refusal_is_reported() {
    for (of_list, of_others) in [(403, 403), (200, 401), (200, 500)] {
        let output = daemon(of_list, of_others).run_cli("models");
        assert_ne!(output.code, 0, "{of_list} {of_others}");
        assert!(output.stderr.contains("scope read"), "{}", output.stderr);
    }
}
