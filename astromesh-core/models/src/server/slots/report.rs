//! Asks a model server how many requests it runs at once, and with which context. Each product says that in its own way, if at all.

use crate::formats::names;
use crate::server::endpoint::Endpoint;
use crate::server::endpoint::client::ProviderClient;
use crate::server::slots::shared_context::ContextReport;
use crate::server::slots::{Contexts, Report};
use astromesh_core::json_tree;
use astromesh_core::model_api::model_servers::SlotSource;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::Value;
use std::collections::BTreeMap;

/// How many models of a llama.cpp router are asked, one after the other.
const MAX_MODELS: usize = 16;

/// The question to one server.
pub(crate) struct SlotQuery<'a> {
    pub(crate) endpoint: &'a Endpoint,
    pub(crate) client: &'a ProviderClient,
}

/// What a server says of itself.
#[derive(Debug, Default)]
pub(crate) struct ServerReport {
    pub(crate) slots: Report,
    pub(crate) contexts: Contexts,
    /// Whether llama.cpp has removed its only model from the memory, until the next request. `None` if the server does not say that.
    pub(crate) is_sleeping: Option<bool>,
}

/// The answer of llama.cpp to `GET /props`.
struct Properties {
    slots: usize,
    context: Option<ContextReport>,
    is_sleeping: Option<bool>,
}

impl SlotQuery<'_> {
    /// `loaded` has the models in memory, if the server loads them on request.
    pub(crate) async fn report(
        &self,
        source: SlotSource,
        loaded: Option<&[String]>,
    ) -> Option<ServerReport> {
        let slots = match (source, loaded) {
            (SlotSource::Props, None) => return self.report_of_llama().await,
            (SlotSource::Props, Some(loaded)) => return self.report_of_router(loaded).await,
            (SlotSource::LmStudioApi, _) => return self.report_of_lm_studio().await,
            (SlotSource::ServerInfo, _) => self.slots_of_sglang().await?,
            (SlotSource::None, _) => return None,
        };
        Some(ServerReport {
            slots,
            ..ServerReport::default()
        })
    }

    async fn get_json(&self, path: &str) -> Option<Value> {
        json_tree::parse(&self.endpoint.get(self.client, path).await?).ok()
    }

    async fn properties(&self, query: &str) -> Option<Properties> {
        let properties = self.get_json(&format!("/props{query}")).await?;
        let slots = number(&properties["total_slots"])?;
        let tokens = number(&properties["default_generation_settings"]["n_ctx"]);
        Some(Properties {
            slots,
            context: tokens.map(|tokens| ContextReport {
                slots,
                tokens: tokens as u64,
            }),
            is_sleeping: properties["is_sleeping"].as_bool(),
        })
    }

    async fn report_of_llama(&self) -> Option<ServerReport> {
        let properties = self.properties("").await?;
        Some(ServerReport {
            slots: Report::Server(properties.slots),
            contexts: properties
                .context
                .map(|it| (None, it))
                .into_iter()
                .collect(),
            is_sleeping: properties.is_sleeping,
        })
    }

    async fn report_of_router(&self, loaded: &[String]) -> Option<ServerReport> {
        let (mut numbers, mut contexts) = (BTreeMap::new(), Contexts::new());
        for model in loaded.iter().take(MAX_MODELS) {
            // Without the second parameter, the question would load a model that has just left the memory.
            let name = utf8_percent_encode(model, NON_ALPHANUMERIC);
            let query = format!("?model={name}&autoload=false");
            if let Some(properties) = self.properties(&query).await {
                numbers.insert(names::key(model), properties.slots);
                contexts.extend(properties.context.map(|it| (Some(names::key(model)), it)));
            }
        }
        let has_failed = numbers.is_empty() && !loaded.is_empty();
        (!has_failed).then_some(ServerReport {
            slots: Report::Models(numbers),
            contexts,
            is_sleeping: None,
        })
    }

    async fn report_of_lm_studio(&self) -> Option<ServerReport> {
        let list = self.get_json("/api/v1/models").await?;
        let mut numbers = BTreeMap::new();
        let mut contexts = Contexts::new();
        for model in list["models"].as_array()? {
            for instance in model["loaded_instances"].as_array().into_iter().flatten() {
                if let Some(name) = instance["id"].as_str()
                    && let Some(slots) = number(&instance["config"]["parallel"])
                {
                    numbers.insert(names::key(name), slots);
                    // Only llama.cpp shares a context, and MLX models run in another engine.
                    if model["format"] != "mlx"
                        && let Some(tokens) = number(&instance["config"]["context_length"])
                    {
                        let tokens = tokens as u64;
                        contexts.insert(Some(names::key(name)), ContextReport { slots, tokens });
                    }
                }
            }
        }
        Some(ServerReport {
            slots: Report::Models(numbers),
            contexts,
            is_sleeping: None,
        })
    }

    /// With data parallelism, each rank has a state and its own slots.
    async fn slots_of_sglang(&self) -> Option<Report> {
        let info = self.get_json("/server_info").await?;
        let mut slots: usize = 0;
        for state in info["internal_states"].as_array()? {
            slots = slots.saturating_add(number(&state["effective_max_running_requests_per_dp"])?);
        }
        (slots > 0).then_some(Report::Server(slots))
    }
}

/// A number of slots or tokens, which is at least 1.
fn number(value: &Value) -> Option<usize> {
    let number = usize::try_from(value.as_u64()?).ok()?;
    (number > 0).then_some(number)
}
