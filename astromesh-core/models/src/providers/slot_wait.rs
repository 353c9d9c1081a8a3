//! A request that finds no free slot at its server takes the first one of any server of this node. It stands in the queues of all of them,
//! so no messages are needed as between nodes.

use crate::ModelRequest;
use crate::provider::Provider;
use crate::provider::slots::{Places, Slot};
use astromesh_core::identity::client_name::ClientName;
use futures_util::future::select_all;
use maia::selector::{Candidate, Selector};
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep, sleep_until};

/// How often a waiting request looks which servers can run it.
const REVIEW_INTERVAL: Duration = Duration::from_millis(500);

/// A server that could run a request.
pub(super) struct Offer<'a> {
    pub(super) server: Candidate<'a>,
    pub(super) provider: &'a Arc<Provider>,
    places: Arc<Places>,
    /// How long the request waits until it takes a slot there. `None` if only a new choice can send it there.
    after: Option<Duration>,
}

impl Offer<'_> {
    pub(super) fn has_free_slot(&self) -> bool {
        self.after.is_some() && self.places.limit.running() < self.places.limit.slots()
    }

    /// What a request compares to notice a change.
    fn key(&self) -> (*const Places, bool) {
        (Arc::as_ptr(&self.places), self.after.is_some())
    }
}

/// The offers of the `available` servers. A request waits for the `chosen` one, and for those with the model in memory that the `selector`
/// allows.
pub(super) fn offers<'a>(
    providers: &'a [Arc<Provider>],
    request: &ModelRequest,
    client: &ClientName,
    selector: &impl Selector,
    chosen: &Candidate<'_>,
    available: &[Candidate<'a>],
) -> Vec<Offer<'a>> {
    let offer = |server: &Candidate<'a>| {
        let after = if server.id() == chosen.id() {
            Some(Duration::ZERO)
        } else if server.warm_up == 0 {
            selector.spill_delay(&request.info(), chosen, server)
        } else {
            None
        };
        let provider = providers
            .iter()
            .find(|it| it.name() == server.id().as_str())?;
        Some(Offer {
            server: *server,
            provider,
            places: provider.places(request.api, &request.model, request.is_batch, client)?,
            after,
        })
    };
    available.iter().filter_map(offer).collect()
}

/// Waits for the first slot of the `offers` for a request of `client` that has been waiting `since` that time. Returns `None` as soon as
/// `find_offers` names other servers, because one has failed or recovered: the request should then choose again.
pub(super) async fn first_slot<'a, 'b>(
    client: &ClientName,
    since: Instant,
    offers: &'b [Offer<'a>],
    find_offers: impl Fn() -> Vec<Offer<'a>>,
) -> Option<(&'b Offer<'a>, Slot)> {
    let is_unchanged = || {
        let present = find_offers();
        let present = present.iter().map(Offer::key);
        present.eq(offers.iter().map(Offer::key))
    };
    let changed = async {
        loop {
            sleep(REVIEW_INTERVAL).await;
            if !is_unchanged() {
                return;
            }
        }
    };
    let acquire = |offer: &'b Offer<'a>| async move {
        match offer.after {
            Some(after) if since.elapsed() < after => sleep_until(since + after).await,
            Some(_) => {}
            None => pending().await,
        }
        let places = Arc::clone(&offer.places);
        let permit = places.limit.acquire_after(client.as_str(), since.elapsed());
        // The queue of a server has no limit.
        let permit = permit.await.ok()?;
        Some((offer, Slot { places, permit }))
    };
    let slots = offers.iter().map(|offer| Box::pin(acquire(offer)));
    tokio::select! {
        biased;
        // A server that fails has all its slots free.
        (slot, ..) = select_all(slots) => slot.filter(|(offer, _)| {
            find_offers().iter().any(|it| it.key() == offer.key())
        }),
        () = changed => None,
    }
}
