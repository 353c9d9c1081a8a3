//! Which servers are watched for a stalled engine, and what the detector in `stall` has to know of them.

use super::Provider;
use crate::provider::client::ProviderClient;
use crate::provider::probe::wait_for_reaction;
use crate::provider::stall::Server;
use crate::provider::stall::evidence::Capacity;
use crate::provider::stall::progress::ProgressReporter;
use crate::request::{ModelRequest, Wanted, runs_model};
use astromesh_core::model_servers::Queue;
use std::sync::Arc;

impl Provider {
    /// Follows a request that the server gets now. `must_load` says that the model is known not to be in memory. `None` if the request
    /// says nothing about the engine, or the server gets no probes.
    pub(super) fn follow_progress(
        &self,
        request: &ModelRequest,
        wanted: &Arc<Wanted>,
        must_load: bool,
    ) -> Option<ProgressReporter> {
        if !runs_model(request.api) || !self.may_be_probed() {
            return None;
        }
        let may_load = must_load || !self.states.is_known() && !self.has_one_engine();
        Some(self.stalls.follow(request, wanted, may_load))
    }

    /// Looks at the progress of the requests, and sends a probe if that is due. `can_move` says whether another server is ready for such
    /// requests. Returns whether other nodes should know of a change.
    pub(crate) fn check_progress(
        &self,
        client: &ProviderClient,
        can_move: impl Fn(&Wanted) -> bool,
    ) -> bool {
        let server = Server {
            name: self.name(),
            capacity: self.capacity(),
            has_one_engine: self.has_one_engine(),
        };
        let probe = |wanted: &Wanted| wait_for_reaction(client.clone(), self.probe_request(wanted));
        self.stalls.check(&server, probe, can_move)
    }

    /// A probe costs money at a paid service. An unknown server with TLS in a private network may be a proxy for one.
    fn may_be_probed(&self) -> bool {
        self.is_private.get() == Some(&true) && (!self.uses_tls() || self.product().owner.is_some())
    }

    fn has_one_engine(&self) -> bool {
        matches!(self.product().queue, Queue::None | Queue::Props) && !self.states.is_known()
    }

    fn capacity(&self) -> Capacity {
        match self.slot_count() {
            (Some(slots), true) => Capacity::Slots(slots),
            (None, true) => Capacity::Many,
            (_, false) => Capacity::Unknown,
        }
    }
}
