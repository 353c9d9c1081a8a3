//! Sends requests to one model server. A [`Provider`] joins the parts that own its state, and `send` takes a request through them.

mod answer_body;
mod breakdown_probe;
mod capacity;
mod exchange;
mod last_prompts;
mod open_request;
pub(crate) mod prefill;
mod prompts;
mod rest_of_answer;
pub(crate) mod send;
pub(crate) mod status;
pub(crate) mod trace_names;

use crate::formats::names::NameMatch;
use crate::formats::request::Wanted;
use crate::health::Health;
use crate::health::stall::watch::StallWatch;
use crate::ranking::{REPLACING, ServerRank};
use crate::sending::prefill::Prefills;
use crate::sending::prompts::Prompts;
use crate::server::catalog::Catalog;
use crate::server::endpoint::Endpoint;
use crate::server::endpoint::client::ProviderClient;
use crate::server::slots::Slots;
use astromesh_core::config::settings;
use astromesh_core::counters::NamedCounters;
use std::sync::Arc;
use tokio::time::Instant;

/// A provider and its state.
#[derive(Debug)]
pub(crate) struct Provider {
    pub(crate) endpoint: Arc<Endpoint>,
    pub(crate) catalog: Arc<Catalog>,
    pub(crate) health: Arc<Health>,
    pub(crate) slots: Arc<Slots>,
    pub(crate) stalls: StallWatch,
    prompts: Prompts,
    prefills: Arc<Prefills>,
    counters: NamedCounters,
}

impl Provider {
    pub(crate) fn new(mut settings: settings::ProviderSettings) -> Self {
        let slots = Arc::new(Slots::new(settings.parallel.take()));
        Self::with(Endpoint::new(settings), slots)
    }

    fn with(endpoint: Endpoint, slots: Arc<Slots>) -> Self {
        let endpoint = Arc::new(endpoint);
        let catalog = Arc::new(Catalog::new(Arc::clone(&endpoint), Arc::clone(&slots)));
        let health = Arc::new(Health::new(Arc::clone(&endpoint), Arc::clone(&catalog)));
        let stalls = StallWatch::new(
            Arc::clone(&endpoint),
            Arc::clone(&catalog),
            Arc::clone(&slots),
            Arc::clone(&health),
        );
        Self {
            endpoint,
            catalog,
            health,
            slots,
            stalls,
            prompts: Prompts::default(),
            prefills: Arc::default(),
            counters: NamedCounters::default(),
        }
    }

    /// The provider for the settings with its name after a reload. The same server keeps its slots, or it would get the requests of two
    /// limits at once.
    pub(crate) fn reloaded(self: &Arc<Self>, settings: &settings::ProviderSettings) -> Arc<Self> {
        if settings.base_url != self.endpoint.settings.base_url {
            return Arc::new(Self::new(settings.clone()));
        }
        self.slots
            .set_parallel(self.catalog.queue(), settings.parallel);
        let others = settings::ProviderSettings {
            parallel: None,
            ..settings.clone()
        };
        if others == self.endpoint.settings {
            return Arc::clone(self);
        }
        let mut endpoint = Endpoint::new(others);
        endpoint.is_private = self.endpoint.is_private.clone();
        let provider = Self::with(endpoint, Arc::clone(&self.slots));
        provider
            .catalog
            .restore(self.catalog.known_models.last_names());
        Arc::new(provider)
    }

    pub(crate) fn name(&self) -> &str {
        self.endpoint.name()
    }

    /// Finds out whether the server is healthy, also without requests. `is_busy` says whether there are some. Returns whether that
    /// has changed. A server at a public address belongs to others, and only requests find out.
    pub(crate) async fn check_health(&self, client: &ProviderClient, is_busy: bool) -> bool {
        let memory = async {
            if self.catalog.begin_loaded_models(Some(is_busy)) {
                self.catalog.request_loaded_models(client).await;
            }
        };
        let forget = || {
            self.slots.forget();
            self.stalls.detector.forget();
            self.prompts.clear();
            self.prefills.forget_speeds();
        };
        let ((), has_changed) = tokio::join!(memory, self.health.check(client, is_busy, forget));
        // A busy server may only be replacing its model, and its requests would show a restart.
        if self.catalog.states.take_restart() && !is_busy {
            forget();
        }
        // The check also updates its models and its slots.
        client.changes.notify();
        has_changed
    }

    /// Waits until the server has removed the model of a request from its memory.
    pub(crate) async fn wait_until_unloaded(&self, wanted: &Wanted) {
        loop {
            self.catalog.loaded_changed.notified().await;
            let rank = self.rank(wanted, Instant::now());
            if rank.is_some_and(|rank| rank.warm_up > 0) {
                return;
            }
        }
    }

    /// The rank of the provider for a request. `None` if it lacks the model, or may not be asked.
    pub(crate) fn rank(&self, wanted: &Wanted, now: Instant) -> Option<ServerRank> {
        let server = self.catalog.server.load();
        let rank = ServerRank::of(&server, wanted)?;
        if rank.name == NameMatch::Unlisted && self.catalog.is_new() {
            // Its first list will say whether it has the model.
            return None;
        }
        let wanted = self.endpoint.own_request(wanted);
        // A service of others has room for all its models.
        let is_private = self.endpoint.is_private.get() == Some(&true);
        let is_silent = is_private && rank.swap > 0 && !self.catalog.states.is_known();
        Some(self.health.record.read(|breaker| ServerRank {
            availability: rank.availability.max(breaker.availability(&wanted, now)),
            swap: match is_private && rank.swap > 0 {
                true => breaker.swap(&wanted.model),
                false => 0,
            },
            warm_up: match is_silent && breaker.must_load(&wanted.model) {
                true => REPLACING,
                false => rank.warm_up,
            },
            ..rank
        }))
    }
}
