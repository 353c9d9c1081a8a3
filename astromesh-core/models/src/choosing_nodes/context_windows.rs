//! The [context windows](crate::ranking::context_window) of a model on all running members.

use crate::choosing_nodes::target::ModelTarget;
use crate::formats::names::NameMatch;
use crate::formats::request::Wanted;
use crate::ranking::{ServerRank, context_window};
use crate::{Models, Providers};
use astromesh_core::config::settings::Service;
use maia::NodeId;

/// The context window of one own server.
struct Window {
    node: NodeId,
    tokens: u64,
    /// Whether the server cuts a longer prompt, and does not refuse it.
    cuts: bool,
}

impl Models {
    /// The largest context window in tokens that an own server gives a `model`, if one of them cuts a longer prompt without an error.
    /// With a `provider`, only the servers with that name count.
    pub fn cutting_window(&self, model: &str, provider: Option<&str>) -> Option<u64> {
        let wanted = Wanted {
            provider: provider.map(str::to_owned),
            ..Wanted::chat(model)
        };
        let windows = self.windows(&self.providers_here(), &wanted, NameMatch::Variant);
        let largest = windows.iter().map(|window| window.tokens).max();
        largest.filter(|_| windows.iter().any(|window| window.cuts))
    }

    /// The known windows for a request: those of these `providers`, and of the other nodes that take requests.
    fn windows(&self, providers: &Providers, wanted: &Wanted, worst: NameMatch) -> Vec<Window> {
        let nodes = self.router.network.nodes_with(Service::Inference);
        let window = |node: &NodeId, rank: ServerRank, tokens| Window {
            node: node.clone(),
            tokens,
            cuts: rank.default_window.is_some(),
        };
        let mut windows = Vec::new();
        if self.context.mesh.is_none() || nodes.iter().any(|node| node.is_local) {
            let own = providers.windows(wanted, worst);
            windows.extend(own.map(|(rank, tokens)| window(&self.context.node.id, rank, tokens)));
        }
        let others = self.router.inventory.others();
        let is_running = |id| nodes.iter().any(|node| node.id() == id);
        for (id, list, _) in others.lists().filter(|(id, ..)| is_running(*id)) {
            windows.extend(list.models.iter().filter_map(|server| {
                let rank = ServerRank::of(server, wanted).filter(|rank| rank.name <= worst)?;
                let tokens = context_window::of_own_server(server, &rank, &wanted.model)?;
                Some(window(id, rank, tokens))
            }));
        }
        windows
    }
}

impl ModelTarget<'_> {
    /// Whether a `node`, for which this `server` stands, would cut a prompt that only other nodes hold.
    pub(super) fn would_cut(&self, node: &NodeId, server: &ServerRank) -> bool {
        if !context_window::is_too_small(server, &self.request) {
            return false;
        }
        let mut holding = (self.models).windows(&self.providers(), &self.wanted, self.worst_name);
        holding.retain(|window| context_window::holds(window.tokens, &self.request));
        !holding.is_empty() && holding.iter().all(|window| window.node != *node)
    }

    /// The same for this node.
    pub(super) fn would_cut_here(&self) -> bool {
        let own = self.providers().rank(&self.wanted);
        own.is_some_and(|rank| self.would_cut(&self.models.context.node.id, &rank.best))
    }
}
