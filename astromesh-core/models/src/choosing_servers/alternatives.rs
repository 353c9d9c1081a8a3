//! Whether another server can take a request, on this node or on another one.
//!
//! Each rule that spares a server, or leaves one, asks here. So it does the same whether the servers stand behind one node or behind several.

use crate::Providers;
use crate::formats::names::NameMatch;
use crate::formats::request::Wanted;
use crate::ranking::ServerRank;
use crate::ranking::nodes::ModelNodes;
use astromesh_core::config::settings::Service;
use astromesh_router::{Router, can_take_over};
use maia::NodeId;
use std::sync::Arc;

/// The servers that the requests of one client can reach.
#[derive(Clone)]
pub(crate) struct Alternatives {
    pub(crate) providers: Arc<Providers>,
    /// `None` if there are no other nodes, as in the routing simulation.
    pub(crate) nodes: Option<(Arc<Router>, Arc<ModelNodes>)>,
}

/// The servers that do not count.
#[derive(Clone, Copy)]
pub(crate) enum Except<'a> {
    /// The provider of this node with this name.
    Provider(&'a str),
    /// The providers of this node that the request has been sent to.
    Tried(&'a [NodeId]),
    /// All servers of the nodes for which this is true.
    Nodes(&'a dyn Fn(&NodeId) -> bool),
}

/// What the other server must be, beside ready.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Need {
    Any,
    /// No paid fallback.
    Unpaid,
    /// A fallback of any kind.
    Fallback,
    /// A paid service or a local server, as this says, on this node. The router compares the refusals of nodes by itself.
    SameKindHere {
        uses_tls: bool,
    },
    /// A server of this node that has the model in memory. The lists of other nodes are too old to say that.
    LoadedHere,
}

impl Alternatives {
    /// Whether a server is ready for such a request, and lists its model no worse than `worst`.
    pub(crate) fn any(
        &self,
        wanted: &Wanted,
        worst: NameMatch,
        except: Except<'_>,
        need: Need,
    ) -> bool {
        // Another model would go on in another voice.
        let worst = match wanted.continues {
            true => worst.min(NameMatch::Variant),
            false => worst,
        };
        let counts =
            |rank: &ServerRank| rank.is_ready() && rank.name <= worst && need.is_met_by(rank);
        let is_here = || {
            let mut own = self.providers.ranked(wanted, worst);
            own.any(|(provider, rank)| counts(&rank) && !except.has_provider(provider.name()))
                || matches!(need, Need::Any) && self.providers.has_echo(wanted)
        };
        let Some((router, nodes)) = self.nodes.as_ref().filter(|_| need.may_be_elsewhere()) else {
            return is_here();
        };
        let candidates = router.network.nodes_with(Service::Inference);
        let mut own_node = candidates.iter().filter(|node| node.is_local);
        if is_here() && !own_node.any(|node| except.has_node(node.id())) {
            return true;
        }
        // A node with static peers runs each request itself if it can, so they replace only each other.
        if !router.network.has_mesh() && !matches!(except, Except::Nodes(_)) {
            return false;
        }
        router.inventory.need();
        let ranks = nodes.ranks(&router.inventory.others(), wanted);
        candidates.iter().any(|node| {
            let rank = || nodes.rank(&ranks, node.id(), wanted);
            !node.is_local
                && can_take_over(&node)
                && rank().is_some_and(|rank| counts(&rank.best))
                && !except.has_node(node.id())
        })
    }
}

impl Except<'_> {
    fn has_provider(self, name: &str) -> bool {
        match self {
            Self::Provider(provider) => provider == name,
            Self::Tried(tried) => tried.iter().any(|id| id.as_str() == name),
            Self::Nodes(_) => false,
        }
    }

    fn has_node(self, node: &NodeId) -> bool {
        matches!(self, Self::Nodes(is_left_out) if is_left_out(node))
    }
}

impl Need {
    fn is_met_by(self, rank: &ServerRank) -> bool {
        match self {
            Self::Any => true,
            Self::Unpaid => !rank.is_paid_fallback(),
            Self::Fallback => rank.is_fallback,
            Self::SameKindHere { uses_tls } => rank.uses_tls == uses_tls,
            Self::LoadedHere => rank.warm_up == 0,
        }
    }

    fn may_be_elsewhere(self) -> bool {
        matches!(self, Self::Any | Self::Unpaid | Self::Fallback)
    }
}
