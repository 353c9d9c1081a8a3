//! The slots and the cached prompts of all model servers of this node. Gateways get reservations and quotes from here.

use super::Providers;
use crate::ModelRequest;
use crate::formats::names::NameMatch;
use crate::formats::request::Wanted;
use crate::ranking::cost::{Cost, Quoted};
use crate::sending::Provider;
use astromesh_core::api::{PromptQuote, WantedModel};
use astromesh_core::identity::client_name::ClientName;
use astromesh_router::SlotQueues;
use maia::selector::{Candidate, LimitOffer, LowestCost};
use std::cmp::Reverse;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// A node does not see how many requests wait at the gateways. So it loads a model on a further server when one of them has waited about as
/// long as loading takes.
const WAIT_BEFORE_LOADING: Duration = Duration::from_secs(5);

impl Providers {
    /// The queues of the servers of which a request for `wanted` takes any: none if it needs no slot. `None` if no server is ready, or will be
    /// soon.
    pub(crate) fn queues(
        &self,
        wanted: &Wanted,
        worst: NameMatch,
        model: &WantedModel,
        client: &ClientName,
    ) -> Option<SlotQueues> {
        // A reservation stands for requests of any length.
        let longest = Wanted {
            bytes: usize::MAX,
            ..wanted.clone()
        };
        let wait_left = |provider: &Provider| {
            provider
                .health
                .wait_left(&longest, self.client.first_byte_timeout)
        };
        let mut servers = Vec::new();
        if self.ready(wanted, worst).next().is_some() {
            servers = self.first_choice(wanted, worst);
        } else {
            servers.extend(
                self.ranked(wanted, worst)
                    .filter(|(it, rank)| rank.is_ready() || wait_left(it).is_some()),
            );
        }
        let mut queues = SlotQueues::default();
        let Some((is_fallback, least)) = servers
            .iter()
            .map(|(_, rank)| (rank.is_fallback, rank.warm_up))
            .min()
        else {
            return self.has_echo(wanted).then_some(queues);
        };
        for (provider, rank) in servers {
            if rank.is_fallback == is_fallback
                && let Some(places) =
                    provider.places(wanted.api, &wanted.model, model.many_texts, client)
            {
                let mut offer = LimitOffer::new(&places.limit);
                offer.size = places
                    .context
                    .size(|| model.prompt_bytes.unwrap_or(0), model.respects_guess);
                offer.after = WAIT_BEFORE_LOADING * (rank.warm_up - least);
                offer.paused_for = wait_left(provider).unwrap_or_default();
                queues.servers.push(offer);
                queues.is_half_open |= provider.health.is_open_or_half_open(wanted);
            }
        }
        Some(queues)
    }

    /// Whether a server with the model has shown that its slots share one context.
    pub(crate) fn has_shared_context(&self, wanted: &Wanted, worst: NameMatch) -> bool {
        self.ranked(wanted, worst)
            .any(|(provider, _)| provider.slots.shares_context())
    }

    /// What the best server has cached of a prompt with these prefixes, and how many reservations wait for the servers.
    pub(crate) fn quote(
        &self,
        wanted: &Wanted,
        worst: NameMatch,
        prefixes: &[u64],
    ) -> (PromptQuote, usize) {
        let servers = self.preferred(wanted, worst);
        let quotes: Vec<_> = servers
            .iter()
            .map(|provider| provider.quote(&wanted.model, prefixes))
            .collect();
        let has_room = quotes.is_empty() || quotes.iter().any(|quote| !quote.overfills_context);
        let best = quotes.into_iter().max_by_key(|it| {
            let speed = it
                .prefill_bytes_per_second
                .filter(|_| it.is_speed_exact)
                .unwrap_or(u64::MAX);
            (
                it.cached_bytes,
                Reverse((it.backlog_bytes, it.replaced_bytes, it.age_bytes)),
                speed,
            )
        });
        let best = PromptQuote {
            other_load: self.other_load(wanted, worst),
            overfills_context: !has_room,
            ..best.unwrap_or_default()
        };
        // A reservation of a gateway stands in the queues of all of them.
        let reservations = servers.iter().map(|provider| provider.slots.reservations());
        (best, reservations.max().unwrap_or(0))
    }

    /// The requests at the servers that do not have the model.
    pub(crate) fn other_load(&self, wanted: &Wanted, worst: NameMatch) -> u32 {
        let mut load = 0;
        if self.providers.len() < 2 {
            return load;
        }
        for (provider, (_, requests)) in self.providers.iter().zip(self.servers.loads()) {
            if requests > 0
                && provider
                    .rank(wanted, Instant::now())
                    .is_none_or(|rank| rank.name > worst)
            {
                load += requests;
            }
        }
        load
    }

    /// The servers that get requests for `wanted` first: none that would have to load the model, if there are others.
    fn preferred(&self, wanted: &Wanted, worst: NameMatch) -> Vec<&Arc<Provider>> {
        let servers = self.first_choice(wanted, worst);
        let least = servers.iter().map(|(_, rank)| rank.warm_up).min();
        let preferred = servers
            .iter()
            .filter(|(_, rank)| Some(rank.warm_up) == least);
        preferred.map(|(provider, _)| *provider).collect()
    }

    /// The cache-aware rule among the `available` servers, if there is a choice and the slots of one are known.
    pub(super) fn lowest_cost<'a>(
        &self,
        request: &ModelRequest,
        available: impl FnOnce() -> Vec<Candidate<'a>>,
    ) -> Option<LowestCost> {
        if self.providers.len() < 2 || !Cost::applies_to(request) {
            return None;
        }
        // Other nodes send turns to the same servers, so this one does not know what they have cached.
        if request.conversation.is_shared(&self.servers.conversations) {
            return None;
        }
        if !self.providers.iter().any(|it| it.slot_weight().is_known) {
            return None;
        }
        let mut quotes = Vec::new();
        for candidate in available() {
            // A server with an open or half-open circuit has none. It looks idle, and would draw conversations from busy ones.
            candidate.slots?;
            let provider = self.provider(candidate.id())?;
            quotes.push(Quoted {
                candidate,
                quote: provider.quote(&request.model, request.prefixes()),
                has_known_slots: provider.slot_weight().is_known,
            });
        }
        if quotes.len() < 2 || !quotes.iter().any(|it| it.has_known_slots) {
            return None;
        }
        Some(Cost::of(request, &quotes, &self.servers.prompts.get(&request.model))?.rule)
    }
}
