//! Which servers are watched for a stalled engine, and what the detector in `stall` has to know of them.

use crate::ModelRequest;
use crate::catalog::Catalog;
use crate::endpoint::Endpoint;
use crate::endpoint::client::ProviderClient;
use crate::health::Health;
use crate::request::Wanted;
use crate::slots::Slots;
use crate::stall::evidence::Capacity;
use crate::stall::probe::{probe_request, wait_for_reaction};
use crate::stall::progress::{Progress, ProgressReporter};
use crate::stall::{Server, StallDetector};
use astromesh_core::model_api::model_servers::{Queue, SlotSource};
use std::sync::Arc;
use tokio::time::Instant;

/// The stall detection of one provider.
#[derive(Debug)]
pub(crate) struct StallWatch {
    endpoint: Arc<Endpoint>,
    catalog: Arc<Catalog>,
    slots: Arc<Slots>,
    health: Arc<Health>,
    pub(crate) detector: StallDetector,
}

impl StallWatch {
    pub(crate) fn new(
        endpoint: Arc<Endpoint>,
        catalog: Arc<Catalog>,
        slots: Arc<Slots>,
        health: Arc<Health>,
    ) -> Self {
        Self {
            endpoint,
            catalog,
            slots,
            health,
            detector: StallDetector::default(),
        }
    }

    /// Follows a request that the server gets now. `must_load` says that the model is known not to be in memory. `None` if the request
    /// says nothing about the engine, or the server gets no probes.
    pub(crate) fn follow_progress(
        &self,
        request: &ModelRequest,
        wanted: &Arc<Wanted>,
        must_load: bool,
    ) -> Option<ProgressReporter> {
        if !request.api.runs_model() || !self.may_be_probed() {
            return None;
        }
        let may_load = must_load || !self.catalog.states.is_known() && !self.has_one_engine();
        Some(self.detector.follow(request, wanted, may_load))
    }

    /// Looks at the progress of the requests, and sends a probe if that is due. Returns whether other nodes should know of a change.
    pub(crate) fn check_progress(&self, client: &ProviderClient) -> bool {
        let server = Server {
            name: self.endpoint.name(),
            has_one_engine: self.has_one_engine(),
        };
        let probe = |probed: &Progress| {
            wait_for_reaction(client.clone(), probe_request(&self.endpoint, probed))
        };
        let finding = self
            .detector
            .check(&server, |model| self.capacity(model), probe);
        if !self
            .health
            .record
            .set_stall(finding.clone(), Instant::now())
        {
            return false;
        }
        let name = self.endpoint.name();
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
        self.endpoint.is_private.get() == Some(&true)
            && (!self.endpoint.uses_tls() || !self.catalog.product().owners.is_empty())
    }

    fn has_one_engine(&self) -> bool {
        let product = self.catalog.product();
        (product.queue == Queue::None || product.slots == SlotSource::Props)
            && !self.catalog.states.is_known()
    }

    fn capacity(&self, model: &str) -> Capacity {
        match (self.catalog.queue(), self.slots.named(model)) {
            // What such a server reports is only a maximum: its memory decides.
            (Queue::None, _) if self.slots.parallel().is_none() => Capacity::Many,
            (Queue::ForEachModel, Some(slots)) => Capacity::AtMost(slots),
            (_, Some(slots)) => Capacity::Slots(slots),
            (_, None) => Capacity::Unknown,
        }
    }
}
