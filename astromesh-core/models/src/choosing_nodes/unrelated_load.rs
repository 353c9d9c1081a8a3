//! The requests on a node that do not delay the server of a model: the runs of agents, and the requests at its other servers.
//!
//! A gateway knows its own runs, and those that it has forwarded. It learns of other runs from quotes. It subtracts runs
//! only while it knows them for every node. Otherwise the nodes with known runs would look idle, and get too many requests.

use crate::choosing_nodes::target::ModelTarget;
use astromesh_core::api::PromptQuote;
use maia::NodeId;
use maia::selector::Candidate;
use std::sync::atomic::Ordering;

impl ModelTarget<'_> {
    /// The requests on a `node` that do not delay this one. Only the quotes for this request tell those at its other servers.
    pub(super) fn unrelated_load(&self, node: &Candidate<'_>) -> u32 {
        let quoted = self.other_loads.get().and_then(|all| all.get(node.id()));
        self.runs_on(node)
            .saturating_add(quoted.copied().unwrap_or(0))
    }

    /// The runs of agents on a `node`, or 0 while those of any node are unknown.
    pub(super) fn runs_on(&self, node: &Candidate<'_>) -> u32 {
        if !self.knows_all_runs.load(Ordering::Relaxed) {
            return 0;
        }
        if node.is_local {
            return self.models.load_without_model();
        }
        // An old figure must not hide the requests that this gateway has sent for models.
        let of_others = match node.load.in_flight().saturating_sub(node.load.from_here()) {
            0 => 0,
            most => most.min(self.quoted_runs(node.id()).unwrap_or(0)),
        };
        of_others.saturating_add(self.models.router.forwarded_runs(node.id()))
    }

    /// The requests on another `node` that this gateway has not sent. They may be anything.
    pub(super) fn load_of_others(&self, node: &NodeId) -> u32 {
        let load = self.models.context.loads.member(node);
        load.in_flight().saturating_sub(load.from_here())
    }

    /// Keeps the runs in these `quotes` for this request and the next ones.
    pub(super) fn remember_runs(&self, quotes: &[(NodeId, PromptQuote)]) {
        for (node, quote) in quotes {
            if let Some(runs) = quote.runs {
                let of_others = runs.saturating_sub(self.models.router.forwarded_runs(node));
                self.models.nodes.quotes.runs.get(node).set(of_others);
            }
        }
        self.review_runs();
    }

    /// Finds out whether the runs of all nodes are known now.
    pub(super) fn review_runs(&self) {
        let with_agents = self.ranks.lock().with_agents.clone();
        let is_known = |node| self.load_of_others(node) == 0 || self.quoted_runs(node).is_some();
        let knows_all = with_agents.iter().all(is_known);
        self.knows_all_runs.store(knows_all, Ordering::Relaxed);
    }

    fn quoted_runs(&self, node: &NodeId) -> Option<u32> {
        self.models.nodes.quotes.runs.get(node).get()
    }
}
