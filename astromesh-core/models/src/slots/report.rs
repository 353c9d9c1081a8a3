//! Asks a model server how many requests it runs at once. Each product says that in its own way, if at all.

use crate::endpoint::Endpoint;
use crate::endpoint::client::ProviderClient;
use crate::names;
use crate::slots::Report;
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

impl SlotQuery<'_> {
    /// `loaded` has the models in memory, if the server loads them on request.
    pub(crate) async fn report(
        &self,
        source: SlotSource,
        loaded: Option<&[String]>,
    ) -> Option<Report> {
        match (source, loaded) {
            (SlotSource::Props, None) => self.slots_of_llama("").await.map(Report::Server),
            (SlotSource::Props, Some(loaded)) => self.slots_of_router(loaded).await,
            (SlotSource::LmStudioApi, _) => self.slots_of_lm_studio().await,
            (SlotSource::ServerInfo, _) => self.slots_of_sglang().await,
            (SlotSource::None, _) => None,
        }
    }

    async fn get_json(&self, path: &str) -> Option<Value> {
        json_tree::parse(&self.endpoint.get(self.client, path).await?).ok()
    }

    async fn slots_of_llama(&self, query: &str) -> Option<usize> {
        let properties = self.get_json(&format!("/props{query}")).await?;
        number(&properties["total_slots"])
    }

    async fn slots_of_router(&self, loaded: &[String]) -> Option<Report> {
        let mut numbers = BTreeMap::new();
        for model in loaded.iter().take(MAX_MODELS) {
            // Without the second parameter, the question would load a model that has just left the memory.
            let name = utf8_percent_encode(model, NON_ALPHANUMERIC);
            let query = format!("?model={name}&autoload=false");
            if let Some(slots) = self.slots_of_llama(&query).await {
                numbers.insert(names::key(model), slots);
            }
        }
        let has_failed = numbers.is_empty() && !loaded.is_empty();
        (!has_failed).then_some(Report::Models(numbers))
    }

    async fn slots_of_lm_studio(&self) -> Option<Report> {
        let list = self.get_json("/api/v1/models").await?;
        let mut numbers = BTreeMap::new();
        for model in list["models"].as_array()? {
            for instance in model["loaded_instances"].as_array().into_iter().flatten() {
                if let Some(name) = instance["id"].as_str()
                    && let Some(slots) = number(&instance["config"]["parallel"])
                {
                    numbers.insert(names::key(name), slots);
                }
            }
        }
        Some(Report::Models(numbers))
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

/// A number of slots, which is at least 1.
fn number(value: &Value) -> Option<usize> {
    let number = usize::try_from(value.as_u64()?).ok()?;
    (number > 0).then_some(number)
}
