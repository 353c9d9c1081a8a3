//! Whether a llama.cpp gets the requests for names that no server lists.
//!
//! It answers for any name with its own model. Clients of a lone llama.cpp rely on that, as they do behind a proxy. But if its node knows
//! another model, also on a machine that is off, an unknown name may mean that one, and the answer would be a lie. The node decides for
//! its own servers, and publishes the result in their lists.

use crate::formats::names;
use crate::formats::names::ECHO;
use crate::{Models, Providers};
use astromesh_core::api::{AGENT_PREFIX, ModelServer, NodeServers, StoppedServer};
use astromesh_core::text::words::shell_word;
use astromesh_router::OtherNodes;
use maia::NodeId;
use maia::view::{Member, Status};

const ADVICE: &str = "answers only for its own names, because its node knows other models: to add a name, start llama-server with --alias";

impl Models {
    /// Decides anew for each llama.cpp of this node, by the present lists.
    pub(crate) fn review_any_name(&self) {
        let providers = self.providers_here();
        if providers.review_any_name(|llama| self.advice_beside_other_nodes(llama)) {
            self.router.inventory.notify();
        }
    }

    /// The error for clients if another node has or had a model that `llama` lacks.
    fn advice_beside_other_nodes(&self, llama: &ModelServer) -> Option<String> {
        let others = self.router.inventory.others();
        let has_other = |node: &NodeServers| {
            let servers = node.models.iter();
            has_other_model(llama, servers, &node.stopped_servers)
        };
        let Some(mesh) = &self.context.mesh else {
            // A peer may have any model until it has sent a complete list.
            let is_unknown = |it: &ModelServer| it.incomplete && it.last_models.is_empty();
            let lists = others.lists().map(|(_, peer, _)| peer);
            let same = lists.filter(|peer| !has_other(peer) && !peer.models.iter().any(is_unknown));
            return (same.count() < self.context.settings.peers.len()).then(|| ADVICE.to_owned());
        };
        let view = mesh.view();
        let is_present = |member: &Member| !matches!(member.status, Status::Dead | Status::Left);
        let is_member = |id: &NodeId| view.member(id).is_some_and(is_present);
        if (others.lists()).any(|(id, node, _)| has_other(node) && is_member(id)) {
            return Some(ADVICE.to_owned());
        }

        let (id, node) = all_lists(&others).find(|(_, node)| has_other(node))?;
        let (name, here) = (&node.node, &self.context.node.name);
        let mut present = view.members.iter().filter(|member| is_present(member));
        // The name would mean a present member.
        let is_taken = present.any(|member| member.name().as_str() == name);
        let who = shell_word(if is_taken { id } else { name });
        Some(format!(
            "{ADVICE}; it knows them from {name}, which is gone: if that is final, run astromeshctl mesh forget {who} on {here}"
        ))
    }
}

impl Providers {
    /// Whether one of the servers would answer for any name with its own model.
    pub fn takes_any_name(&self) -> bool {
        let mut providers = self.providers.iter();
        providers.any(|provider| names::takes_any_name(&provider.catalog.server.load()))
    }

    /// Decides for each llama.cpp whether it gets unknown names. `beside_other_nodes` returns the advice for clients if other nodes are a
    /// reason against that. Returns whether a decision has changed.
    pub(crate) fn review_any_name(
        &self,
        beside_other_nodes: impl Fn(&ModelServer) -> Option<String>,
    ) -> bool {
        if !self.takes_any_name() {
            return false;
        }
        let catalogs = self.providers.iter().map(|provider| &provider.catalog);
        let own: Vec<_> = catalogs.clone().map(|it| it.description()).collect();
        let mut has_changed = false;
        for (catalog, llama) in catalogs.zip(&own) {
            if !names::takes_any_name(llama) {
                continue;
            }
            let servers = own.iter().map(|server| &**server);
            let advice = match has_other_model(llama, servers, self.stopped.values()) {
                true => Some(ADVICE.to_owned()),
                false => beside_other_nodes(llama),
            };
            has_changed |= catalog.refuse_other_names(advice);
        }
        has_changed
    }
}

/// The id and the last list of each member, and of each former one.
fn all_lists(others: &OtherNodes) -> impl Iterator<Item = (&str, &NodeServers)> {
    let members = others.lists().map(|(id, node, _)| (id.as_str(), &**node));
    let former = others.former_lists();
    members.chain(former.map(|list| (list.node_id.as_str(), &*list.servers)))
}

/// Whether one of the `servers` or of the `stopped` ones has or had a model that `llama` lacks.
fn has_other_model<'a>(
    llama: &ModelServer,
    servers: impl Iterator<Item = &'a ModelServer>,
    stopped: impl IntoIterator<Item = &'a StoppedServer>,
) -> bool {
    // The list of a static peer has all its names in one, also those of its agents and of the built-in model.
    let is_model = |name: &str| name != ECHO && !name.starts_with(AGENT_PREFIX);
    let is_other =
        |name: &String| is_model(name) && names::find_same(&llama.models, name).is_none();
    let has_other = |server: &ModelServer| {
        let listed = server.models.iter().map(|model| &model.id);
        // Until a server has answered, it may be a replica that loads. What is stored of a former member has no URL, and only names.
        let has_no_list = server.incomplete && !server.awaits_list && server.url.is_some();
        listed.chain(&server.last_models).any(is_other)
            || !server.prefixes.is_empty()
            || has_no_list && server.last_models.is_empty()
    };
    let mut stopped_names = stopped.into_iter().flat_map(|server| &server.models);
    servers.filter(|server| server.name != ECHO).any(has_other) || stopped_names.any(is_other)
}
