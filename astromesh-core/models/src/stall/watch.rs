//! Which servers are watched for a stalled engine, and what the detector in `stall` has to know of them.

use crate::provider::Provider;
use crate::provider::client::ProviderClient;
use crate::request::{ModelRequest, Wanted, runs_model};
use crate::stall::Server;
use crate::stall::evidence::Capacity;
use crate::stall::probe::wait_for_reaction;
use crate::stall::progress::{Progress, ProgressReporter};
use astromesh_core::model_api::model_servers::{Queue, SlotSource};
use std::sync::Arc;
use tokio::time::Instant;

impl Provider {
    /// Follows a request that the server gets now. `must_load` says that the model is known not to be in memory. `None` if the request
    /// says nothing about the engine, or the server gets no probes.
    pub(crate) fn follow_progress(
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

    /// Looks at the progress of the requests, and sends a probe if that is due. Returns whether other nodes should know of a change.
    pub(crate) fn check_progress(&self, client: &ProviderClient) -> bool {
        let server = Server {
            name: self.name(),
            has_one_engine: self.has_one_engine(),
        };
        let probe =
            |probed: &Progress| wait_for_reaction(client.clone(), self.probe_request(probed));
        let finding = self
            .stalls
            .check(&server, |model| self.capacity(model), probe);
        if !self.history.set_stall(finding.clone(), Instant::now()) {
            return false;
        }
        let name = self.name();
        match finding {
            Some((_, Some(reason))) => log::warn!("provider {name} {reason}"),
            Some((_, None)) => log::info!(
                "provider {name} sends no tokens: new requests go to other servers first"
            ),
            None => log::info!("provider {name} is no longer silent"),
        }
        true
    }

    /// A probe costs money at a paid service. An unknown server with TLS in a private network may be a proxy for one.
    fn may_be_probed(&self) -> bool {
        self.is_private.get() == Some(&true) && (!self.uses_tls() || self.product().owner.is_some())
    }

    fn has_one_engine(&self) -> bool {
        let product = self.product();
        (product.queue == Queue::None || product.slots == SlotSource::Props)
            && !self.states.is_known()
    }

    fn capacity(&self, model: &str) -> Capacity {
        match (self.queue(), self.slots.named(model)) {
            // What such a server reports is only a maximum: its memory decides.
            (Queue::None, _) if self.slots.parallel().is_none() => Capacity::Many,
            (Queue::ForEachModel, Some(slots)) => Capacity::AtMost(slots),
            (_, Some(slots)) => Capacity::Slots(slots),
            (_, None) => Capacity::Unknown,
        }
    }
}
