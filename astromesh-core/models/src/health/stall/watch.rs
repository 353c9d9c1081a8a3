//! Which servers are watched for a stalled engine, and what the detector in `stall` has to know of them.

use crate::ModelRequest;
use crate::formats::request::Wanted;
use crate::health::Health;
use crate::health::breaker::event::{EngineState, Event};
use crate::health::stall::evidence::Capacity;
use crate::health::stall::probe::{probe_request, wait_for_reaction};
use crate::health::stall::progress::{Progress, ProgressReporter};
use crate::health::stall::runner_expiry::RunnerExpiry;
use crate::health::stall::{Server, StallDetector};
use crate::server::catalog::Catalog;
use crate::server::endpoint::Endpoint;
use crate::server::endpoint::client::ProviderClient;
use crate::server::slots::Slots;
use astromesh_core::model_api::model_servers::{Product, Queue, SlotSource};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// The stall detection of one provider.
#[derive(Debug)]
pub(crate) struct StallWatch {
    endpoint: Arc<Endpoint>,
    catalog: Arc<Catalog>,
    slots: Arc<Slots>,
    health: Arc<Health>,
    pub(crate) detector: StallDetector,
    /// See [`RunnerExpiry::is_wanted`].
    is_wanted: Arc<AtomicBool>,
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
            is_wanted: Arc::default(),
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

    /// A request is refused because the server has stalled.
    pub(crate) fn record_refusal(&self) {
        self.is_wanted.store(true, Ordering::Relaxed);
    }

    /// Looks at the progress of the requests, and sends a probe if that is due. `has_unpaid` says whether another server than a paid
    /// fallback is ready for a request. Returns whether other nodes should know of a change.
    pub(crate) fn check_progress(
        &self,
        client: &ProviderClient,
        has_unpaid: impl Fn(&Wanted) -> bool,
    ) -> bool {
        let server = Server {
            name: self.endpoint.name(),
            has_one_engine: self.has_one_engine(),
        };
        let is_ollama = || self.catalog.product() == Product::ollama();
        let probe = |probed: &Progress| {
            let fields = probed.runner_fields.as_deref();
            let probe = probe_request(&self.endpoint, &probed.wanted, fields, 1);
            let expiry = is_ollama().then(|| RunnerExpiry {
                endpoint: Arc::clone(&self.endpoint),
                health: Arc::clone(&self.health),
                is_wanted: Arc::clone(&self.is_wanted),
            });
            wait_for_reaction(client.clone(), probe, expiry)
        };
        // Other servers have a free slot for a probe while a request hangs. Other programs may be using an Ollama, and
        // that is no reason to pay.
        let has_spare = |model: &str| is_ollama() && has_unpaid(&Wanted::chat(model));
        let finding = self
            .detector
            .check(&server, |model| self.capacity(model), has_spare, probe);
        let event = Event::EngineChecked(finding.as_ref());
        if !self.health.observe(event, &client.changes).has_changed {
            return false;
        }
        let name = self.endpoint.name();
        match finding {
            Some((_, EngineState::Stalled(reason))) => log::warn!("provider {name} {reason}"),
            Some((_, EngineState::Reading)) => log::info!(
                "provider {name} sends no tokens, but may be reading a prompt: other servers come first, except for a fallback"
            ),
            Some((_, EngineState::Silent)) => log::info!(
                "provider {name} sends no tokens: new requests go to other servers first"
            ),
            None => log::info!("provider {name} is no longer silent"),
        }
        true
    }

    /// A probe costs money at a paid service. An unknown server with TLS in a private network may be a proxy for one.
    pub(crate) fn may_be_probed(&self) -> bool {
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
