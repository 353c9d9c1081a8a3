//! The answer of llama.cpp to `GET /props`. Clients get the names of its files, and not the folders of another machine.

use crate::server::endpoint::no_answer::{NoAnswer, NoAnswerKind};
use crate::server::endpoint::{LIST_TIMEOUT, MAX_LIST_BYTES};
use astromesh_core::http::response::Response;
use astromesh_core::http::{empty, full, read_bounded};
use astromesh_core::json_tree;
use hyper::StatusCode;
use serde_json::Value;
use tokio::time::timeout;

/// Returns the response without folders.
pub(crate) async fn without_folders(response: Response) -> Result<Response, NoAnswer> {
    if !response.status().is_success() {
        return Ok(response);
    }
    let (mut head, body) = response.into_parts();
    let Ok(Ok(body)) = timeout(LIST_TIMEOUT, read_bounded(body, MAX_LIST_BYTES)).await else {
        return Err(NoAnswer::new(
            NoAnswerKind::Broken,
            "did not send all its properties",
        ));
    };
    let Ok(mut properties) = json_tree::parse(&body) else {
        // Some servers answer each unknown path with their web page.
        head.status = StatusCode::NOT_FOUND;
        return Ok(Response::from_parts(head, empty()));
    };
    remove_folders("", &mut properties);
    Ok(Response::from_parts(head, full(properties.to_string())))
}

fn remove_folders(name: &str, value: &mut Value) {
    match value {
        Value::Object(fields) => fields
            .iter_mut()
            .for_each(|(name, value)| remove_folders(name, value)),
        Value::Array(items) => items.iter_mut().for_each(|item| remove_folders(name, item)),
        // Without an alias, older releases name a model by its path.
        Value::String(text) if name.ends_with("path") || text.ends_with(".gguf") => {
            if let Some(end) = text.rfind(['/', '\\']) {
                text.drain(..=end);
            }
        }
        _ => {}
    }
}
