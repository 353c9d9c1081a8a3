//! The slots and the cached prompts of all model servers of this node. A request that finds no free slot at its server takes the first one
//! of any other, by the rules that a gateway has for nodes. Gateways get reservations and quotes from here.

use super::Providers;
use crate::ModelRequest;
use crate::fit::names::NameMatch;
use crate::provider::Provider;
use crate::request::Wanted;
use astromesh_core::client_name::ClientName;
use maia::NodeId;
use maia::selector::{
    Candidate, Candidates, ConcurrencyLimit, LowestCost, Permit, Quote, Reservation, Selection,
    Selector,
};
use std::cmp::Reverse;
use std::sync::Arc;

impl Providers {
    /// The limits of the servers of which a request for `wanted` takes any: none if it needs no slot. `None` if no server is ready.
    pub(crate) fn limits(
        &self,
        wanted: &Wanted,
        worst: NameMatch,
        many_texts: bool,
        client: &ClientName,
    ) -> Option<Vec<Arc<ConcurrencyLimit>>> {
        let mut servers = self.preferred(wanted, worst);
        servers.retain(|provider| !provider.is_in_doubt(wanted));
        let places = servers.iter();
        let places =
            places.filter_map(|it| it.places(wanted.api, &wanted.model, many_texts, client));
        let limits = places.map(|places| Arc::clone(&places.limit)).collect();
        (!servers.is_empty() || self.has_echo(wanted)).then_some(limits)
    }

    /// What the best server has cached of a prompt with these prefixes, and how many reservations wait for the servers.
    pub(crate) fn quote(
        &self,
        wanted: &Wanted,
        worst: NameMatch,
        prefixes: &[u64],
    ) -> (Quote, usize) {
        let servers = self.preferred(wanted, worst);
        let quotes = servers.iter().map(|provider| provider.quote(prefixes));
        let best = quotes.max_by_key(|quote| (quote.cached_bytes, Reverse(quote.age_bytes)));
        // A reservation of a gateway stands in the queues of all of them.
        let reservations = servers.iter().map(|provider| provider.slots.reservations());
        (best.unwrap_or_default(), reservations.max().unwrap_or(0))
    }

    /// The ready servers that get requests for `wanted` first: no fallback, and none that would have to load the model, if there are others.
    fn preferred(&self, wanted: &Wanted, worst: NameMatch) -> Vec<&Arc<Provider>> {
        let ready = self.ready(wanted, worst);
        let ranked =
            ready.map(|(provider, fit)| ((self.is_fallback(provider), fit.warm_up), provider));
        let ranked: Vec<_> = ranked.collect();
        let best = ranked.iter().map(|(rank, _)| *rank).min();
        let preferred = ranked.into_iter().filter(|(rank, _)| Some(*rank) == best);
        preferred.map(|(_, provider)| provider).collect()
    }

    /// The cache-aware rule among the `available` servers, if there is a choice and all their slots are known.
    pub(super) fn lowest_cost<'a>(
        &self,
        request: &ModelRequest,
        available: impl FnOnce() -> Vec<Candidate<'a>>,
    ) -> Option<LowestCost> {
        if self.providers.len() < 2 || !request.may_follow_cache() {
            return None;
        }
        // Other nodes send turns to the same servers, so this one does not know what they have cached.
        if request.conversation.is_shared(&self.servers.conversations) {
            return None;
        }
        let (available, prompt) = (available(), request.prompt()?);
        let quote = |server: &Candidate<'_>| {
            // A server that is in doubt has none. It looks idle, and would draw conversations from busy ones.
            server.slots?;
            let provider = self
                .provider(server.id())
                .filter(|it| it.slot_weight().is_known)?;
            Some((server.id().clone(), provider.quote(prompt.prefixes())))
        };
        let quotes: Vec<_> = available.iter().map(quote).collect::<Option<_>>()?;
        (quotes.len() > 1).then(|| request.lowest_cost(prompt, quotes))
    }

    /// Whether one of the `available` servers has the model in memory and a free slot.
    pub(super) fn has_free_slot(
        &self,
        request: &ModelRequest,
        client: &ClientName,
        available: &[Candidate<'_>],
    ) -> bool {
        let warm = available
            .iter()
            .filter(|server| server.warm_up == 0 && server.slots.is_some());
        let mut limits = warm.filter_map(|server| self.limit(server.id(), request, client));
        limits.any(|limit| limit.running() < limit.slots())
    }

    /// Waits for the first slot of any server, after one has [declined](Selection::declined) the request. `None` if it is to wait in the
    /// queue of the next server instead.
    pub(super) async fn wait_for_slot(
        &self,
        request: &ModelRequest,
        client: &ClientName,
        selection: &mut Selection<impl Selector>,
        candidates: &Candidates,
        suits: impl Fn(&mut Candidate<'_>) -> bool,
    ) -> Option<Permit> {
        let keep = |reservation: Reservation<Permit>| {
            let Some(limit) = self.limit(reservation.member().id(), request, client) else {
                return;
            };
            let client = client.clone();
            tokio::spawn(async move {
                let (limit, client) = (&limit, client.as_str());
                let reserve = |age| async move { limit.reserve(client, age).await.ok() };
                reservation.keep(reserve).await;
            });
        };
        let queue = format!(
            "{client:?} {:?} {:?} {}",
            request.model, request.api, request.is_batch
        );
        let (list, info) = (&self.servers.waiting, request.info());
        let waiting = selection.wait(list, &queue, || candidates.clone(), &info, suits, keep);
        waiting.await.map(|(_, permit)| permit)
    }

    fn limit(
        &self,
        server: &NodeId,
        request: &ModelRequest,
        client: &ClientName,
    ) -> Option<Arc<ConcurrencyLimit>> {
        let provider = self.provider(server)?;
        let places = provider.places(request.api, &request.model, request.is_batch, client)?;
        Some(Arc::clone(&places.limit))
    }
}
