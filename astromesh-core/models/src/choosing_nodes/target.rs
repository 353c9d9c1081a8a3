//! A request to a model as the router's target. `ranking` ranks the nodes for it, and `run_here` runs it on this node.

use crate::choosing_nodes::reservations;
use crate::formats::names::NameMatch;
use crate::formats::request::Wanted;
use crate::ranking::nodes::NodeRanks;
use crate::{ApiFormat, ModelRequest, Models, Providers};
use astromesh_core::api::{SlotTarget, WantedModel};
use astromesh_core::http::response::{Response, forbid_retry};
use astromesh_core::identity::client_name::ClientName;
use astromesh_core::text::excerpt;
use astromesh_router::{ErrorResponses, RunLedger, Target};
use astromesh_telemetry::requests::Recorder;
use hyper::StatusCode;
use maia::NodeId;
use maia::selector::{LowestCost, Prompt};
use parking_lot::Mutex;
use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, OnceLock};
use tokio::time::Instant;

/// A request to a model as the router's target.
pub(super) struct ModelTarget<'a> {
    pub(super) models: &'a Arc<Models>,
    pub(super) client: &'a ClientName,
    /// Whether the client is a program on this machine.
    pub(super) is_local: bool,
    pub(super) request: Cow<'a, ModelRequest>,
    pub(super) wanted: Wanted,
    /// The ranks of the other nodes.
    pub(super) ranks: Mutex<NodeRanks>,
    /// Servers that list the model worse would answer with another one.
    pub(super) worst_name: NameMatch,
    /// Whether the gateway knows no server of the model, and this node knows one on another node.
    pub(super) is_of_other_node: bool,
    /// The cache-aware rule, if the nodes were asked about the prompt.
    pub(super) cost: OnceLock<LowestCost>,
    /// The requests that the nodes then had at servers without the model.
    pub(super) other_loads: OnceLock<BTreeMap<NodeId, u32>>,
    /// Whether it is known how much of the load of each node are runs of agents.
    pub(super) knows_all_runs: AtomicBool,
    /// The node that has the request now, and since when.
    pub(super) open: Mutex<Option<(NodeId, Instant)>>,
    /// The nodes whose servers have failed the request in a way for which the request may be the reason.
    pub(super) errors: Mutex<Vec<NodeId>>,
    /// The nodes that have returned the request without an answer.
    pub(super) rejected_by: Mutex<Vec<NodeId>>,
    /// Whether this node chooses among the members of a mesh, and not another one that has forwarded the request.
    pub(super) chooses_node: bool,
    pub(super) ledger: &'a RunLedger,
    pub(super) recorder: Option<&'a Recorder>,
    /// Whether the node that has forwarded the request wants its tokens in a trailer.
    pub(super) sends_tokens: bool,
}

impl ModelTarget<'_> {
    /// The servers of this node that the client may use. A reload may replace them while the request waits.
    pub(super) fn providers(&self) -> Arc<Providers> {
        self.models.providers_for(self.is_local)
    }
}

impl Target for ModelTarget<'_> {
    fn description(&self) -> String {
        format!("model {:?}", excerpt(&self.request.model))
    }

    fn slot_target(&self) -> SlotTarget {
        let mut model = reservations::describe(&self.request, self.worst_name);
        let is_shared_here = self
            .providers()
            .has_shared_context(&self.wanted, self.worst_name);
        if is_shared_here || self.ranks.lock().has_shared_context {
            model.prompt_bytes = Some(reservations::size_class(self.request.prompt_bytes()));
        }
        SlotTarget::Model(model)
    }

    fn slot_target_with_room(&self) -> SlotTarget {
        // Quotes count in blocks. With a coarser class, a node would refuse the room that it has quoted.
        let prompt_bytes = self.request.prompt_bytes();
        SlotTarget::Model(WantedModel {
            prompt_bytes: Some(prompt_bytes.next_multiple_of(Prompt::BLOCK_BYTES)),
            respects_guess: true,
            ..reservations::describe(&self.request, self.worst_name)
        })
    }

    /// A model has no side effects. If a node dies before it answers, another one gets the request.
    fn may_run_twice(&self, _has_key: bool) -> bool {
        !self.request.has_acting_tools
    }
}

impl ErrorResponses for ModelTarget<'_> {
    fn error(&self, status: StatusCode, detail: String) -> Response {
        let mut response = ApiFormat::of(self.request.api).error(status, &detail);
        if self.request.has_acting_tools && status == StatusCode::BAD_GATEWAY {
            forbid_retry(&mut response);
        }
        response
    }

    fn not_found(&self) -> Response {
        self.models.not_found(&self.request, &self.providers())
    }

    fn unavailable(&self) -> Vec<String> {
        self.models
            .unavailable(&self.wanted, self.worst_name, &self.providers())
    }
}
