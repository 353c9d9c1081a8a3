//! The lists of Ollama's own API, for programs that know nothing else: `/api/tags`, `/api/ps` and `/api/version`. Requests to models
//! pass unchanged to an Ollama server, like those of other APIs.

use crate::{ApiFormat, Models, Sender};
use astromesh_core::api::{Model, ModelServer};
use astromesh_core::http::response::{Response, json};
use astromesh_core::identity::session_owner::hmac_digits;
use astromesh_core::model_api::ModelApi;
use astromesh_core::text::version_numbers;
use astromesh_router::Need;
use hyper::{Method, StatusCode};
use serde_json::{Map, Value, json as value};
use std::collections::BTreeMap;

impl Models {
    /// Answers a `GET` of Ollama's own API. `None` if there is nothing at `path`.
    pub(crate) async fn answer_ollama(
        &self,
        sender: &Sender,
        method: &Method,
        path: &str,
    ) -> Option<Response> {
        if !matches!(path, "/api/tags" | "/api/ps" | "/api/version") {
            return None;
        }
        if !matches!(*method, Method::GET | Method::HEAD) {
            return Some(ApiFormat::Ollama.method_not_allowed(method, "GET, HEAD"));
        }
        // When a model leaves the memory changes with each request, as the load does.
        let need = match path {
            "/api/ps" => Need::Load,
            _ => Need::Routing,
        };
        let providers = self.providers_for(sender.is_local);
        let nodes = self.nodes(sender.origin, &providers, need).await.0;
        let servers = nodes.iter().flat_map(|node| &node.models);
        let is_ollama = |server: &&ModelServer| {
            let mut apis = server.apis.iter();
            apis.any(|api| api == ModelApi::OllamaChat.name())
        };
        let servers: Vec<&ModelServer> = servers.filter(is_ollama).collect();
        Some(match path {
            "/api/version" => {
                // Programs use what this version has, so the oldest server decides.
                let versions = servers.iter().filter_map(|server| server.version.as_ref());
                let oldest = versions.min_by_key(|version| version_numbers(version));
                match oldest {
                    Some(version) => json(StatusCode::OK, &value!({ "version": version })),
                    None => ApiFormat::Ollama.error(
                        StatusCode::SERVICE_UNAVAILABLE,
                        "no Ollama server answers in this mesh",
                    ),
                }
            }
            _ => {
                let entries = servers.iter().flat_map(|server| entries(server, path));
                let models: BTreeMap<&str, Value> = entries.collect();
                let models: Vec<Value> = models.into_values().collect();
                json(StatusCode::OK, &value!({ "models": models }))
            }
        })
    }
}

/// The models of a server that belong into the list at `path`: all, or those in memory.
fn entries<'a>(
    server: &'a ModelServer,
    path: &str,
) -> impl Iterator<Item = (&'a str, Value)> + use<'a> {
    let is_for_all = path == "/api/tags";
    let is_shown = move |model: &&Model| is_for_all || !server.unloaded.contains(&model.id);
    let models = server.models.iter().filter(is_shown);
    models.map(move |model| {
        let loaded = server.loaded.get(&model.id).filter(|_| !is_for_all);
        (model.id.as_str(), entry(model, loaded))
    })
}

/// A model as Ollama lists it, with what its server says about it in memory. What the mesh does not know is empty.
fn entry(model: &Model, loaded: Option<&Map<String, Value>>) -> Value {
    let unknown = value!({
        "parent_model": "", "format": "", "family": "", "families": null, "parameter_size": "",
        "quantization_level": "",
    });
    let details = model.more.get("details").cloned().unwrap_or(unknown);
    // Programs take names with one digest for one model, and `ollama list` prints its beginning.
    let digest = model.digest.clone();
    let digest = digest.unwrap_or_else(|| hmac_digits(b"", model.id.as_bytes()));
    let mut entry = value!({
        "name": model.id, "model": model.id, "modified_at": model.created_at, "size": model.size.unwrap_or_default(),
        "digest": digest, "details": details,
    });
    for field in ["capabilities", "remote_host", "remote_model"] {
        if let Some(value) = model.more.get(field) {
            entry[field] = value.clone();
        }
    }
    for (field, said) in loaded.into_iter().flatten() {
        if !matches!(field.as_str(), "name" | "model" | "digest") {
            entry[field] = said.clone();
        }
    }
    entry
}
