//! What a program leaves unsaid if it expects a single model server: which model it means, and whose API is at a path without `/v1`. The
//! first node writes both into the request.

use crate::formats::names;
use crate::formats::names::ECHO;
use crate::{ModelRequest, Models};
use astromesh_core::api::{ModelServer, NodeServers};
use astromesh_core::model_api::ModelApi;
use astromesh_core::model_api::model_servers::{Product, SlotSource};
use astromesh_core::text::excerpt;
use astromesh_router::{Need, RequestOrigin};
use std::collections::BTreeMap;
use std::sync::Arc;

/// How many models an error names.
const MAX_NAMES: usize = 20;

/// The model servers that could get a request.
pub(super) struct KnownServers<'a> {
    nodes: Vec<Arc<NodeServers>>,
    /// The only provider that the client wants.
    provider: Option<&'a str>,
}

impl<'a> KnownServers<'a> {
    /// Waits for lists only if no model is known yet: a silent node must not delay each request.
    pub(super) async fn of(
        models: &Models,
        origin: RequestOrigin,
        is_local: bool,
        provider: Option<&'a str>,
    ) -> Self {
        let providers = models.providers_for(is_local);
        let own = NodeServers {
            models: providers.servers(),
            ..NodeServers::default()
        };
        let mut known = Self {
            nodes: vec![Arc::new(own)],
            provider,
        };
        models.router.inventory.need();
        known.nodes.extend(
            models
                .router
                .inventory
                .others()
                .lists()
                .map(|(_, node, _)| Arc::clone(node)),
        );
        let is_starting = providers.providers.iter().any(|it| it.catalog.is_new());
        if is_starting || known.servers().all(|server| server.models.is_empty()) {
            (known.nodes, _) = models.nodes(origin, &providers, Need::Missing).await;
        }
        known
    }

    fn servers(&self) -> impl Iterator<Item = &ModelServer> {
        let servers = self.nodes.iter().flat_map(|node| &node.models);
        servers.filter(|server| {
            server.name != ECHO && self.provider.is_none_or(|name| name == server.name)
        })
    }

    /// The model for a request that names none. An error is the message for its client.
    pub(super) fn only_model(&self, api: ModelApi) -> Result<String, String> {
        let api = api.for_other_servers().unwrap_or(api);
        let mut found = BTreeMap::new();
        let mut has_patterns = false;
        for server in self.servers().filter(|server| offers(server, api)) {
            found.extend(
                server
                    .models
                    .iter()
                    .map(|model| (names::key(&model.id), model.id.clone())),
            );
            found.extend(
                server
                    .prefixes
                    .iter()
                    .map(|start| (format!("{start}*"), format!("{start}*"))),
            );
            has_patterns |= !server.prefixes.is_empty();
        }
        let mut found: Vec<_> = found.into_values().collect();
        if found.len() == 1 && !has_patterns {
            return Ok(found.remove(0));
        }
        let mut message = "model: expected the name of a model".to_owned();
        if !found.is_empty() {
            let quoted: Vec<_> = found
                .iter()
                .take(MAX_NAMES)
                .map(|name| format!("{:?}", excerpt(name)))
                .collect();
            message += &format!(": one of {}", quoted.join(", "));
        }
        if found.len() > MAX_NAMES {
            message += ", or another one of GET /v1/models";
        }
        Err(message)
    }

    /// Whether all servers with the best match for the model of a request are llama.cpp, and offer its API.
    pub(super) fn are_llama_cpp(&self, request: &ModelRequest) -> bool {
        let name_match = |server: &ModelServer| Some(names::find(server, &request.model)?.0);
        let Some(best) = self.servers().filter_map(name_match).min() else {
            return false;
        };
        self.servers()
            .filter(|server| name_match(server) == Some(best))
            .all(|server| {
                let mut products = server
                    .models
                    .iter()
                    .map(|model| Product::of_owner(&model.owned_by));
                offers(server, request.api)
                    && products.any(|product| product.slots == SlotSource::Props)
            })
    }
}

fn offers(server: &ModelServer, api: ModelApi) -> bool {
    server.apis.iter().any(|name| name == api.name())
}
