//! Whether the mesh has the model of a request, for callers that must know it before the request runs.

use crate::formats::api_format::RETRY_AFTER;
use crate::formats::names::{self, NameMatch, find_same};
use crate::formats::request::Wanted;
use crate::ranking::{ServerRank, lacks_api};
use crate::service::call::ModelCall;
use crate::{ApiFormat, ModelRequest, Models, Providers};
use astromesh_core::api::{ModelServer, NodeServers};
use astromesh_core::http::response::Response;
use astromesh_core::report::health::text::some_of;
use astromesh_core::text::excerpt;
use astromesh_router::{FormerMembers, Need};
use hyper::StatusCode;
use std::collections::BTreeSet;
use std::iter::once;

/// An error names at most this many servers that have not got the request. Each node of a large mesh may have the same provider.
const MAX_ADVISED_SERVERS: usize = 3;

/// Services take names that they do not list, such as OpenRouter's presets and the cloud models of Ollama.
const UNLISTED_ADVICE: &str = "for a name that a server takes and does not list, add a provider with its address and that name in `models`";

impl ModelCall {
    /// Checks that a server in the mesh may have the model. Nothing is sent to that server.
    ///
    /// # Errors
    /// The response for the client: 404 if no server has the model, and 503 if that is not known now.
    pub async fn check_model(&self) -> Result<(), Response> {
        if self.is_known() {
            return Ok(());
        }
        let (models, request) = (&self.models, &self.request);
        self.search(request).await;
        let (providers, wanted) = (models.providers_for(self.sender.is_local), request.wanted());
        let nodes = models.nodes(self.sender.origin, &providers, Need::Missing);
        let (nodes, is_complete) = nodes.await;
        let mut servers = nodes.iter().flat_map(|node| &node.models);
        if servers.any(|server| ServerRank::of(server, &wanted).is_some()) {
            return Ok(());
        }
        let mut reasons = models.unavailable(&wanted, NameMatch::Unlisted, &providers);
        if !is_complete {
            reasons.push("some nodes have not sent the lists of their models yet".to_owned());
        }
        if reasons.is_empty() {
            return Err(models.not_found(request, &providers));
        }
        let (model, reasons) = (excerpt(&request.model), reasons.join("; "));
        let message = format!("no available node has the model {model:?} ({reasons}): ask again");
        Err(ApiFormat::of(request.api).unavailable(&message, RETRY_AFTER))
    }

    /// Waits while this node may not know all members, until some server can take `request`.
    pub(super) async fn search(&self, request: &ModelRequest) {
        let wanted = request.wanted();
        let ranks = |server: &ModelServer| ServerRank::of(server, &wanted).is_some();
        self.models.search(&self.sender, ranks).await;
    }

    /// Replaces the 404 of nodes whose release lacks the route of the request. Their "there is nothing at this path" seems to be about the
    /// node that the client has called.
    pub(super) fn explain_missing_route(&self, request: &ModelRequest, response: &mut Response) {
        if response.status() != StatusCode::NOT_FOUND || self.sender.origin.is_node() {
            return;
        }
        let own = self
            .models
            .providers_for(self.sender.is_local)
            .rank(&request.wanted());
        if own.is_none_or(|rank| rank.best.name == NameMatch::Unlisted)
            && let Some(message) = self.models.missing_route(request)
        {
            *response = ApiFormat::of(request.api).error(StatusCode::BAD_REQUEST, &message);
        }
    }
}

impl Models {
    /// What may have the model and cannot run it now, each with the reason: the other nodes that list it or did so. If the `best` match
    /// in the mesh is none of a list, also the members that would take any name, and the providers whose lists are awaited.
    pub(crate) fn unavailable(
        &self,
        wanted: &Wanted,
        best: NameMatch,
        providers: &Providers,
    ) -> Vec<String> {
        let is_unknown = best == NameMatch::Unlisted && !wanted.model.is_empty();
        let absences = &self.router.absences;
        let mut reasons = absences.unavailable_nodes(FormerMembers::Remembered, |member, list| {
            if let Some(server) = listing_server(list, wanted) {
                return Some(server.trouble.clone());
            }
            // Of a former member, only the names are remembered. A present one has been asked, and has told its trouble itself.
            let would_take_it = |server| ServerRank::of(server, wanted).is_some();
            (is_unknown && member.is_some() && list.models.iter().any(would_take_it))
                .then_some(None)
        });
        if is_unknown {
            reasons.extend(self.name_advice(wanted, providers, |server| server.awaits_list));
        }
        reasons
    }

    /// The response if neither these `providers` nor another node has the model of `request`.
    pub(crate) fn not_found(&self, request: &ModelRequest, providers: &Providers) -> Response {
        let names = self.names(providers);
        let known: Vec<&str> = names.iter().map(String::as_str).collect();
        let mut name_advice = self.name_advice(&request.wanted(), providers, |_| true);
        name_advice.extend(self.local_only_advice(providers));
        if name_advice.is_empty() && known.iter().any(|name| *name != names::ECHO) {
            name_advice.push(UNLISTED_ADVICE.to_owned());
        }
        let (advice, known) = match self.advice_for_missing(request, providers) {
            // The name is right, so no other is suggested.
            Some(advice) => (vec![advice], &[][..]),
            None => (name_advice, &known[..]),
        };
        ApiFormat::of(request.api).model_not_found(
            &request.model,
            request.provider.as_deref(),
            &advice,
            known,
        )
    }

    /// Why servers that might have answered have not got a request for an unknown name, and what to set. Names only some of those for
    /// which `counts` is true.
    fn name_advice(
        &self,
        wanted: &Wanted,
        providers: &Providers,
        counts: impl Fn(&ModelServer) -> bool,
    ) -> Vec<String> {
        if wanted.provider.is_some() {
            return Vec::new();
        }
        let (own, others) = (self.own_list(providers), self.router.inventory.others());
        let nodes = once(&own).chain(others.lists().map(|(_, node, _)| &**node));
        let servers = nodes.flat_map(|node| node.models.iter().map(|server| (&node.node, server)));
        let passed_over = servers.filter(|(_, server)| {
            counts(server)
                && !lacks_api(server, wanted.api)
                && names::find(server, &wanted.model).is_none()
        });
        let advice = passed_over.filter_map(|(node, server)| {
            let advice = server.name_advice.as_ref()?;
            Some(format!("provider {node}/{} {advice}", server.name))
        });
        advice.take(MAX_ADVISED_SERVERS).collect()
    }

    /// How to share the providers that nodes keep from this client. One of them may have the model.
    fn local_only_advice(&self, providers: &Providers) -> Vec<String> {
        let (own, others) = (self.own_list(providers), self.router.inventory.others());
        let nodes = once(&own).chain(others.lists().map(|(_, node, _)| &**node));
        let advice = nodes.filter_map(NodeServers::local_only_advice);
        advice.take(MAX_ADVISED_SERVERS).collect()
    }

    /// The list of this node, if it had only these `providers`.
    fn own_list(&self, providers: &Providers) -> NodeServers {
        NodeServers {
            node: self.context.node.name.to_string(),
            models: providers.servers(),
            stopped_servers: providers.stopped_servers(),
            local_only_providers: providers.local_only(),
            ..NodeServers::default()
        }
    }

    /// The message if other nodes list the model, and none of them lists the API of the request for it.
    fn missing_route(&self, request: &ModelRequest) -> Option<String> {
        let (others, wanted) = (self.router.inventory.others(), request.wanted());
        let mut names = BTreeSet::new();
        for (_, node, _) in others.lists() {
            for server in &node.models {
                if !lists_model(server, &wanted) {
                    continue;
                }
                if !lacks_api(server, request.api) {
                    return None;
                }
                names.insert(node.node.clone());
            }
        }
        if names.is_empty() {
            return None;
        }
        Some(format!(
            "model {:?} is not available by {}: its nodes ({}) do not offer that API; upgrade them",
            excerpt(&request.model),
            request.api.path(),
            some_of(&Vec::from_iter(names))
        ))
    }

    /// What to do if the name of the model is right, and its server has stopped or has another name than the request says.
    fn advice_for_missing(&self, request: &ModelRequest, providers: &Providers) -> Option<String> {
        let (own, others) = (self.own_list(providers), self.router.inventory.others());
        let mut nodes = vec![&own];
        nodes.extend(others.lists().map(|(_, list, _)| &**list));
        let mut advice = Vec::new();
        advice.extend(
            nodes
                .iter()
                .find_map(|node| node.stopped_server_advice(&request.model)),
        );
        if let Some(wanted) = &request.provider {
            let mut names = BTreeSet::new();
            for server in nodes.iter().flat_map(|node| &node.models) {
                if server.name != *wanted && find_same(&server.models, &request.model).is_some() {
                    names.insert(server.name.clone());
                }
            }
            if !names.is_empty() {
                let names = some_of(&Vec::from_iter(names));
                advice.push(format!("providers with that model: {names}"));
            }
        }
        (!advice.is_empty()).then(|| advice.join("; "))
    }
}

/// A server of the `node` that lists the model.
fn listing_server<'a>(node: &'a NodeServers, wanted: &Wanted) -> Option<&'a ModelServer> {
    node.models
        .iter()
        .find(|server| lists_model(server, wanted))
}

fn lists_model(server: &ModelServer, wanted: &Wanted) -> bool {
    ServerRank::of(server, wanted).is_some_and(|rank| rank.name != NameMatch::Unlisted)
}
