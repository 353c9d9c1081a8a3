//! A request that finds no free slot at its server takes the first one of any server of this node. This file says which servers these are,
//! and the `WaitingList` does the waiting.

use crate::ModelRequest;
use crate::formats::request::Wanted;
use crate::sending::Provider;
use crate::server::endpoint::client::ProviderClient;
use crate::server::slots::{Places, Slot};
use astromesh_core::identity::client_name::ClientName;
use maia::selector::{Candidate, LimitOffer, Selector};
use std::sync::Arc;
use std::time::Duration;

/// A request that may have to wait.
pub(super) struct SlotWait<'a, 'r, S> {
    pub(super) providers: &'a [Arc<Provider>],
    pub(super) shared: &'a ProviderClient,
    pub(super) request: &'a ModelRequest,
    pub(super) wanted: &'r Wanted,
    pub(super) client: &'r ClientName,
    pub(super) selector: &'r S,
    pub(super) chosen: Candidate<'a>,
    /// How long it has waited on this node before.
    pub(super) age: Duration,
    /// Whether it also waits for room in a context that is only guessed to be shared.
    pub(super) respects_guess: bool,
}

/// A server that could run a request.
pub(super) struct Offer<'a> {
    pub(super) server: Candidate<'a>,
    pub(super) provider: &'a Arc<Provider>,
    places: Arc<Places>,
    /// `None` if only a new choice can send the request there.
    terms: Option<LimitOffer>,
}

impl Offer<'_> {
    pub(super) fn has_free_slot(&self) -> bool {
        let limit = &self.places.limit;
        self.terms
            .as_ref()
            .is_some_and(|terms| terms.paused_for.is_zero() && limit.has_room_for(terms.size))
            && limit.running() < limit.slots()
    }

    /// What a request compares to notice a change.
    fn key(&self) -> (*const Places, bool) {
        (Arc::as_ptr(&self.places), self.terms.is_some())
    }
}

impl<'a, S: Selector> SlotWait<'a, '_, S> {
    /// The offers of the `available` servers. A request waits for the chosen one, and for those with the model in memory that its selector
    /// allows.
    pub(super) fn offers(&self, available: &[Candidate<'a>]) -> Vec<Offer<'a>> {
        available
            .iter()
            .filter_map(|server| self.offer(*server))
            .collect()
    }

    fn offer(&self, server: Candidate<'a>) -> Option<Offer<'a>> {
        let request = self.request;
        let mut providers = self.providers.iter();
        let provider = providers.find(|it| it.name() == server.id().as_str())?;
        let places = provider.places(request.api, &request.model, request.is_batch, self.client)?;
        let after = if server.id() == self.chosen.id() {
            Some(Duration::ZERO)
        } else if server.warm_up == 0 {
            self.selector
                .spill_delay(&request.info(), &self.chosen, &server)
        } else {
            None
        };
        let terms = after.map(|after| {
            let timeout = self
                .shared
                .queue_timeout(self.client, self.request.is_stream, self.age);
            let mut terms = LimitOffer::new(&places.limit);
            terms.after = after;
            terms.size = places
                .context
                .size(|| request.prompt_bytes(), self.respects_guess);
            terms.paused_for = provider
                .health
                .wait_left(self.wanted, timeout)
                .unwrap_or_default();
            terms
        });
        Some(Offer {
            server,
            provider,
            places,
            terms,
        })
    }

    /// Waits for a slot of the `offers`. Returns `None` as soon as other servers are `available`, because one has failed, recovered or been
    /// replaced: the request should then choose again.
    pub(super) async fn acquire(
        &self,
        offers: Vec<Offer<'a>>,
        available: impl Fn() -> Vec<Candidate<'a>>,
    ) -> Option<(Offer<'a>, Slot)> {
        let limits = || {
            let present = self.offers(&available());
            let is_same = present
                .iter()
                .map(Offer::key)
                .eq(offers.iter().map(Offer::key));
            if !is_same {
                return Vec::new();
            }
            present
                .into_iter()
                .filter_map(|offer| offer.terms)
                .collect()
        };
        let list = &self.shared.waiting;
        // The queue of a server has no limit.
        let permit = list
            .acquire(self.client.as_str(), self.age, limits)
            .await
            .ok()??;
        let offer = offers
            .into_iter()
            .find(|it| permit.is_of(&it.places.limit))?;
        let places = Arc::clone(&offer.places);
        Some((offer, Slot::new(places, permit, self.request)))
    }
}
