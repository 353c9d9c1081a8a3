//! The ways in which an answer of a model reaches a client.

use crate::models::batches::{form, id_in};
use crate::support::{Reports, eventually, header_map, post, post_with};
use astromesh_core::model_api::ModelApi::{self, ChatCompletions, Messages, OllamaChat, Responses};
use astromesh_core::model_api::batch_file::ENDPOINTS;
use astromeshd::Daemon;
use serde_json::{Value, json};
use std::time::Duration;
use tokio::time::timeout;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Client {
    Stream,
    Whole,
    /// A streamed run of the agent with the name of the model.
    Agent,
    Batch,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Got {
    Answer,
    Error,
    /// The client has left.
    Nothing,
    /// Neither a whole answer nor an error.
    Lie(String),
}

impl Client {
    pub(super) fn apis(self) -> Vec<ModelApi> {
        let has = |api: &ModelApi| match self {
            // For these servers, such a path means an API that is in the list already.
            Self::Stream | Self::Whole => api.text().is_some() && api.for_other_servers().is_none(),
            Self::Agent => *api == ChatCompletions,
            Self::Batch => api.text().is_some() && ENDPOINTS.contains(&api.path()),
        };
        ModelApi::ALL.into_iter().filter(has).collect()
    }

    pub(super) async fn ask(self, node: &Daemon, api: ModelApi, model: &str) -> Got {
        self.ask_about(node, api, model, "first").await
    }

    pub(super) async fn ask_about(
        self,
        node: &Daemon,
        api: ModelApi,
        model: &str,
        prompt: &str,
    ) -> Got {
        let mut path = api.path().to_owned();
        let mut body = json!({"model": model, "stream": self == Self::Stream});
        match api {
            ChatCompletions | Messages | OllamaChat => {
                body["messages"] = json!([{"role": "user", "content": prompt}]);
            }
            Responses => body["input"] = prompt.into(),
            _ => body["prompt"] = prompt.into(),
        }
        if self == Self::Batch {
            return in_batch(node, &path, &body).await;
        }
        if self == Self::Agent {
            path = format!("/v1/agents/{model}/run");
            body = json!({"query": prompt, "stream": true});
        }
        let Ok(answer) =
            timeout(Duration::from_secs(4), post(node, &path, &body.to_string())).await
        else {
            return Got::Nothing;
        };
        let text = String::from_utf8(answer.body).unwrap();
        let last = text
            .trim()
            .lines()
            .last()
            .unwrap()
            .trim_start_matches("data: ");
        let last: Value = serde_json::from_str(last).unwrap_or_default();
        let has_error = ["/error", "/response/error", "/detail"]
            .iter()
            .any(|it| last.pointer(it).is_some());
        if has_error && (self != Self::Whole || !answer.status.is_success()) {
            return Got::Error;
        }
        success(text)
    }
}

fn success(text: String) -> Got {
    if text.contains("\"whole\"") && !text.contains("half") {
        Got::Answer
    } else {
        Got::Lie(text)
    }
}

async fn in_batch(node: &Daemon, path: &str, body: &Value) -> Got {
    let line = json!({"custom_id": "1", "method": "POST", "url": path, "body": body});
    let form = String::from_utf8(form("", line.to_string().as_bytes())).unwrap();
    let headers = header_map(&[("content-type", "multipart/form-data; boundary=x")]);
    let file = id_in(&post_with(&node.url(), "/v1/files", &form, headers).await);
    let batch = json!({"input_file_id": file, "endpoint": path});
    let batch = id_in(&post(node, "/v1/batches", &batch.to_string()).await);
    let state = eventually("the batch is completed", async || {
        let state = node.get_json(&format!("/v1/batches/{batch}")).await;
        (state["status"] == "completed").then_some(state)
    })
    .await;
    if state["request_counts"]["failed"] == 1 {
        return Got::Error;
    }
    let path = format!(
        "/v1/files/{}/content",
        state["output_file_id"].as_str().unwrap()
    );
    success(node.get_text(&path).await)
}
