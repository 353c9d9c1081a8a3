//! The [context windows](crate::ranking::context_window) of a model on all running members.

use crate::choosing_nodes::target::ModelTarget;
use crate::formats::names::NameMatch;
use crate::formats::request::Wanted;
use crate::health::breaker::circuit::Availability;
use crate::ranking::{ServerRank, context_window};
use crate::{Models, Providers};
use astromesh_core::config::settings::Service;
use maia::NodeId;

/// A server for a request.
struct Server {
    node: NodeId,
    rank: ServerRank,
    /// Its context window in tokens, if it is an own server and that is known.
    window: Option<u64>,
}

impl Models {
    /// The largest context window in tokens that an own server gives a `model`, if a server that is next in turn cuts a longer prompt
    /// without an error. With a `provider`, only the servers with that name count.
    pub fn cutting_window(&self, model: &str, provider: Option<&str>) -> Option<u64> {
        let wanted = Wanted {
            provider: provider.map(str::to_owned),
            ..Wanted::chat(model)
        };
        let servers = self.servers_for(&self.providers_here(), &wanted, NameMatch::Variant);
        let turn = |it: &Server| {
            (
                it.rank.availability > Availability::Degraded,
                it.rank.is_fallback,
            )
        };
        let next = servers.iter().map(turn).min()?;
        let cuts = |it: &Server| turn(it) == next && it.rank.default_window.is_some();
        let largest = servers.iter().filter_map(|it| it.window).max();
        largest.filter(|_| servers.iter().any(cuts))
    }

    /// These `providers`, and the servers of the other nodes that take requests.
    fn servers_for(&self, providers: &Providers, wanted: &Wanted, worst: NameMatch) -> Vec<Server> {
        let nodes = self.router.network.nodes_with(Service::Inference);
        let server = |node: &NodeId, rank, window| Server {
            node: node.clone(),
            rank,
            window,
        };
        let mut servers = Vec::new();
        if self.context.mesh.is_none() || nodes.iter().any(|node| node.is_local) {
            let own = providers.windows(wanted, worst);
            servers.extend(own.map(|(rank, window)| server(&self.context.node.id, rank, window)));
        }
        let others = self.router.inventory.others();
        let is_running = |id| nodes.iter().any(|node| node.id() == id);
        for (id, list, _) in others.lists().filter(|(id, ..)| is_running(*id)) {
            servers.extend(list.models.iter().filter_map(|listed| {
                let rank = ServerRank::of(listed, wanted).filter(|rank| rank.name <= worst)?;
                let window = context_window::of_own_server(listed, &rank, &wanted.model);
                Some(server(id, rank, window))
            }));
        }
        servers
    }
}

impl ModelTarget<'_> {
    /// Whether a `node`, for which this `server` stands, would cut a prompt that only other nodes hold.
    pub(super) fn would_cut(&self, node: &NodeId, server: &ServerRank) -> bool {
        if !context_window::is_too_small(server, &self.request) {
            return false;
        }
        let providers = self.providers();
        let mut holding = (self.models).servers_for(&providers, &self.wanted, self.worst_name);
        holding.retain(|it| {
            it.window
                .is_some_and(|window| context_window::holds(window, &self.request))
        });
        !holding.is_empty() && holding.iter().all(|it| it.node != *node)
    }

    /// The same for this node.
    pub(super) fn would_cut_here(&self) -> bool {
        let own = self.providers().rank(&self.wanted);
        own.is_some_and(|rank| self.would_cut(&self.models.context.node.id, &rank.best))
    }
}
