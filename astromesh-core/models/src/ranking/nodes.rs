//! The ranks of the other nodes for a request, by their lists of servers, and by how earlier requests to them ended.
//!
//! The lists decide which node is tried first, not whether a model exists: a server may have gained or lost it since. A node that
//! lacks it answers 404, and the next one gets the request.

pub(crate) mod quote_memory;

use crate::formats::names::ECHO;
use crate::formats::names::{self, NameMatch};
use crate::formats::request::Wanted;
use crate::health::breaker::circuit::Availability;
use crate::health::record::HealthRecord;
use crate::ranking::NodeRank;
use crate::ranking::nodes::quote_memory::QuoteMemory;
use crate::ranking::remembered::{MAX_REMEMBERED, Remembered};
use crate::ranking::vectors::VectorSources;
use astromesh_router::OtherNodes;
use maia::NodeId;
use parking_lot::Mutex;
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use tokio::time::Instant;

/// The ranks of the other nodes for a request.
#[derive(Clone, Debug, Default)]
pub(crate) struct NodeRanks {
    /// `None` for a node that lacks the model.
    by_node: Arc<BTreeMap<NodeId, Option<NodeRank>>>,
    /// The best name by which any server has the model, also of nodes that are down or were removed. `None` if nobody has it.
    pub(crate) best_name: Option<NameMatch>,
    /// The same for the present members.
    pub(crate) best_present_name: Option<NameMatch>,
    /// What they have under the name, if the request is for vectors.
    pub(crate) vectors: Arc<VectorSources>,
    /// The nodes that have a server with the model, and one without it.
    pub(crate) mixed: Arc<Vec<NodeId>>,
    /// The nodes that have a server with the model, and agents.
    pub(crate) with_agents: Arc<Vec<NodeId>>,
    /// Whether a server with the model has shown that its slots share one context.
    pub(crate) has_shared_context: bool,
    /// Whether one of the nodes has a fallback.
    pub(crate) has_fallback: bool,
}

/// What is known of the other nodes.
#[derive(Debug, Default)]
pub(crate) struct ModelNodes {
    recent: Mutex<Recent>,
    histories: Remembered<NodeId, HealthRecord>,
    pub(crate) quotes: QuoteMemory,
}

/// The ranks for recent requests, as long as the lists stay the same.
#[derive(Debug, Default)]
struct Recent {
    /// The version of the lists.
    version: u64,
    ranks: HashMap<Wanted, NodeRanks>,
}

impl NodeRanks {
    /// The nodes with a list.
    pub(crate) fn nodes(&self) -> impl Iterator<Item = &NodeId> {
        self.by_node.keys()
    }

    fn new(others: &OtherNodes, wanted: &Wanted) -> Self {
        let ranks = others.lists().map(|(id, node, is_current)| {
            let rank = NodeRank::of_list(node, is_current, wanted);
            (id.clone(), rank)
        });
        let by_node: BTreeMap<_, _> = ranks.collect();
        let names = by_node.values().flatten().map(|rank| rank.best.name);
        let removed = others.removed().flat_map(|node| &node.models);
        let removed = removed.filter_map(|server| Some(names::find(server, &wanted.model)?.0));
        let mixed = others.lists().filter(|(_, node, _)| {
            let servers = node.models.iter().filter(|server| server.name != ECHO);
            let mut matches = servers.map(|server| Some(names::find(server, &wanted.model)?.0));
            matches
                .next()
                .is_some_and(|first| matches.any(|other| other != first))
        });
        let with_agents = (others.lists())
            .filter(|(id, node, _)| !node.agents.is_empty() && by_node[*id].is_some());
        let mut servers = others.lists().flat_map(|(_, node, _)| &node.models);
        Self {
            has_shared_context: servers.any(|server| {
                server.shares_context && names::find(server, &wanted.model).is_some()
            }),
            has_fallback: (others.lists().flat_map(|(_, node, _)| &node.models))
                .any(|server| server.fallback),
            mixed: Arc::new(mixed.map(|(id, ..)| id.clone()).collect()),
            best_present_name: names.clone().min(),
            with_agents: Arc::new(with_agents.map(|(id, ..)| id.clone()).collect()),
            best_name: names.chain(removed).min(),
            vectors: match wanted.api.makes_vectors() {
                true => {
                    let servers = others.lists().flat_map(|(_, node, _)| &node.models);
                    Arc::new(VectorSources::of(servers, wanted))
                }
                false => Arc::default(),
            },
            by_node: Arc::new(by_node),
        }
    }
}

impl ModelNodes {
    /// The ranks of the other nodes for a request.
    pub(crate) fn ranks(&self, others: &OtherNodes, wanted: &Wanted) -> NodeRanks {
        let mut recent = self.recent.lock();
        if recent.version != others.version() || recent.ranks.len() >= MAX_REMEMBERED {
            recent.version = others.version();
            recent.ranks.clear();
        }
        let ranks = recent.ranks.get(wanted).cloned();
        ranks.unwrap_or_else(|| {
            let ranks = NodeRanks::new(others, wanted);
            recent.ranks.insert(wanted.clone(), ranks.clone());
            ranks
        })
    }

    /// The present rank of a node. A node without a list may have anything.
    pub(crate) fn rank(&self, ranks: &NodeRanks, id: &NodeId, wanted: &Wanted) -> Option<NodeRank> {
        let known = ranks.by_node.get(id).copied();
        let mut rank = known.unwrap_or(Some(NodeRank::UNKNOWN))?;
        self.history(id).read(|breaker| {
            // Between nodes, nobody is excluded: another gateway may have reached the limit.
            let availability = breaker.availability(wanted, Instant::now());
            rank.best.availability = rank
                .best
                .availability
                .max(availability.min(Availability::CircuitOpen));
            if rank.best.swap > 0 {
                rank.best.swap = breaker.swap(&wanted.model);
            }
        });
        Some(rank)
    }

    /// How earlier requests to a node ended.
    pub(crate) fn history(&self, id: &NodeId) -> Arc<HealthRecord> {
        self.histories.get(id)
    }
}
