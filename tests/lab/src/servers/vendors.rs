//! Stand-ins for the usual model servers. Each lists, takes and refuses requests as the real server does, and names the
//! document or the repository that says so. What the model answers is up to the test.

use super::scripted::{MockServer, ReceivedRequest, reply_json, text_response};
use astromesh_core::http::Body;
use hyper::{Method, Response};
use serde_json::{Value, json};
use std::sync::atomic::{AtomicUsize, Ordering};

/// The kind of a model server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ModelServer {
    Ollama,
    LlamaCpp,
    Vllm,
    OpenAi,
    Anthropic,
    Mistral,
    OpenRouter,
}

use ModelServer::*;

impl ModelServer {
    /// Starts a server with these models, which answer `hello`.
    pub async fn start(self, models: &[&str]) -> MockServer {
        self.start_with(models, |request, _| match request.path.as_str() {
            "/v1/messages" => reply_json(
                200,
                &json!({
                    "id": "msg_1", "type": "message", "role": "assistant", "model": request.json()["model"],
                    "content": [{"type": "text", "text": "hello"}], "stop_reason": "end_turn",
                    "usage": {"input_tokens": 10, "output_tokens": 2},
                }),
            ),
            "/v1/responses" => reply_json(
                200,
                &json!({"id": "resp_1", "object": "response", "status": "completed", "output": []}),
            ),
            _ => text_response("hello"),
        })
        .await
    }

    /// Starts a server with these models. `script` gets the requests that the server accepts, and how many it has accepted
    /// before.
    pub async fn start_with(
        self,
        models: &[&str],
        script: impl Fn(&ReceivedRequest, usize) -> Option<Response<Body>> + Send + Sync + 'static,
    ) -> MockServer {
        let models: Vec<String> = models.iter().map(ToString::to_string).collect();
        let accepted = AtomicUsize::new(0);
        MockServer::with_list(move |request, _| {
            if request.method == Method::GET {
                return self.list(&models, &request.path);
            }
            if let Err((status, error)) = self.check(&models, request) {
                return reply_json(status, &error);
            }
            let mut request = request.clone();
            if self == Ollama {
                // The model may call tools although the client forbids it (docs/api/openai-compatibility.mdx of ollama/ollama).
                let mut body = request.json();
                body.as_object_mut().unwrap().remove("tool_choice");
                request.body = body.to_string();
            }
            script(&request, accepted.fetch_add(1, Ordering::SeqCst))
        })
        .await
    }

    /// The provider in YAML. Its API key, if it needs one, is in the variable `KEY`.
    pub fn provider(self, name: &str, server: &MockServer) -> String {
        let address = server.address;
        match self {
            Ollama => format!("{{name: {name}, type: ollama, base_url: 'http://{address}'}}"),
            LlamaCpp | Vllm => format!("{{name: {name}, base_url: 'http://{address}/v1'}}"),
            Anthropic => format!(
                "{{name: {name}, type: anthropic, base_url: 'http://{address}', api_key_env: KEY}}"
            ),
            OpenAi | Mistral | OpenRouter => {
                format!("{{name: {name}, base_url: 'http://{address}/v1', api_key_env: KEY}}")
            }
        }
    }

    fn list(self, models: &[String], path: &str) -> Option<Response<Body>> {
        let owner = match self {
            Ollama => "library",
            // tools/server/README.md of ggml-org/llama.cpp.
            LlamaCpp => "llamacpp",
            Vllm => "vllm",
            _ => "system",
        };
        let path = path.split('?').next().unwrap();
        let entries = (1..).zip(models).map(|(number, name)| match path {
            "/api/ps" | "/api/tags" => json!({
                "name": name, "model": name, "size": number, "digest": format!("{number:064x}"),
                "expires_at": "2318-10-02T00:00:00-07:00", "size_vram": number,
            }),
            _ => json!({"id": name, "object": "model", "created": 1, "owned_by": owner}),
        });
        let entries: Vec<Value> = entries.collect();
        match path {
            "/v1/models" => reply_json(200, &json!({"object": "list", "data": entries})),
            // All models, and those in memory, with their tags (docs/api.md of ollama/ollama).
            "/api/version" if self == Ollama => reply_json(200, &json!({"version": "0.13.0"})),
            "/api/ps" | "/api/tags" if self == Ollama => {
                reply_json(200, &json!({ "models": entries }))
            }
            _ => reply_json(404, &json!({"detail": "Not Found"})),
        }
    }

    /// Refuses a request as the server does: with a status and an error.
    fn check(self, models: &[String], request: &ReceivedRequest) -> Result<(), (u16, Value)> {
        let body = request.json();
        let model = body["model"].as_str().unwrap_or_default();
        let is_listed = models.iter().any(|known| known == model);
        let error = |status, message: String, kind: &str, param: Value, code: Value| {
            let error = json!({"message": message, "type": kind, "param": param, "code": code});
            Err((status, json!({ "error": error })))
        };
        match self {
            // A name without a tag means the tag `latest` (docs/api.md of ollama/ollama). Upper and lower case are the same
            // (server/routes.go there).
            Ollama => {
                let full_name = match model.contains(':') {
                    true => model.to_owned(),
                    false => format!("{model}:latest"),
                };
                let mut models = models.iter();
                if !models.any(|known| known.eq_ignore_ascii_case(&full_name)) {
                    let message = format!("model '{model}' not found");
                    return error(404, message, "not_found_error", Value::Null, Value::Null);
                }
            }
            // A server with one model ignores the name (tools/server/README.md of ggml-org/llama.cpp). It serves embeddings
            // only if it is started for them.
            LlamaCpp if request.path == "/v1/embeddings" => {
                let message =
                    "This server does not support embeddings. Start it with `--embeddings`";
                let error = json!({"code": 501, "message": message, "type": "not_supported_error"});
                return Err((501, json!({ "error": error })));
            }
            LlamaCpp => {}
            // vllm/entrypoints/openai/models/serving.py of vllm-project/vllm.
            Vllm if !is_listed => {
                let message = format!("The model `{model}` does not exist.");
                return error(404, message, "NotFoundError", json!("model"), json!(404));
            }
            // Responses are not stored by default, and a restart loses them (reported to BerriAI/litellm).
            Vllm => {
                if let Some(id) = body["previous_response_id"].as_str() {
                    let message = format!("Response with id '{id}' not found.");
                    let kind = "invalid_request_error";
                    return error(404, message, kind, json!("response_id"), json!(404));
                }
            }
            // Quoted in reports to Aider-AI/aider.
            OpenAi if !is_listed => {
                let message =
                    format!("The model `{model}` does not exist or you do not have access to it.");
                let code = json!("model_not_found");
                return error(404, message, "invalid_request_error", Value::Null, code);
            }
            // The schema of a tool needs `properties`, even if it has none (reported to openai/openai-agents-python).
            OpenAi => {
                let tools = body["tools"].as_array().into_iter().flatten();
                for (index, tool) in tools.enumerate() {
                    if !tool["function"]["parameters"]["properties"].is_object() {
                        let message = format!(
                            "Invalid schema for function {}: In context=(), object schema missing properties.",
                            tool["function"]["name"]
                        );
                        let param = json!(format!("tools[{index}].function.parameters"));
                        let code = json!("invalid_function_parameters");
                        return error(400, message, "invalid_request_error", param, code);
                    }
                }
            }
            // Quoted in reports to anthropics/claude-code.
            Anthropic if !is_listed => {
                let error =
                    json!({"type": "not_found_error", "message": format!("model: {model}")});
                return Err((404, json!({"type": "error", "error": error})));
            }
            Anthropic => {}
            // Quoted in reports to lfnovo/open-notebook.
            Mistral if !is_listed => {
                let message = format!("Invalid model: {model}");
                return Err((
                    400,
                    json!({"object": "error", "message": message, "type": "invalid_model", "param": null, "code": "1500"}),
                ));
            }
            // Unknown fields are errors, and `stream_options` is one (reported to dnakov/anon-kode).
            Mistral => {
                if let Some(options) = body.get("stream_options") {
                    let detail = json!([{
                        "type": "extra_forbidden", "loc": ["body", "stream_options"],
                        "msg": "Extra inputs are not permitted", "input": options,
                    }]);
                    return Err((
                        422,
                        json!({"object": "error", "message": {"detail": detail}, "type": "invalid_request_error", "param": null, "code": null}),
                    ));
                }
            }
            // Variants such as `:nitro` are not listed (openrouter.ai/docs/guides/routing/model-variants).
            OpenRouter => {
                let base = model.split(':').next().unwrap();
                if !is_listed && !models.iter().any(|known| known == base) {
                    let message = format!("{model} is not a valid model ID");
                    return Err((400, json!({"error": {"message": message, "code": 400}})));
                }
                // Some models have no tools (reported to evalstate/fast-agent).
                if base.starts_with("deepseek/deepseek-r1") && body.get("tools").is_some() {
                    let message = "No endpoints found that support tool use. To learn more about provider routing, visit: https://openrouter.ai/docs/provider-routing";
                    return Err((404, json!({"error": {"message": message, "code": 404}})));
                }
            }
        }
        Ok(())
    }
}

/// The requests for answers of a model, without those for lists.
pub fn model_requests(server: &MockServer) -> Vec<ReceivedRequest> {
    let requests = server.requests().into_iter();
    requests
        .filter(|request| request.method == Method::POST)
        .collect()
}
