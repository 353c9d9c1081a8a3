//! A gateway asks the nodes for their quotes, and fills the gaps from its own memory.

use crate::forwarding::reservations;
use crate::forwarding::target::ModelTarget;
use crate::routing::cost::{Cost, Quoted};
use astromesh_core::api::{PromptQuote, QuoteRequest};
use astromesh_router::{Job, Ranking};
use hyper::HeaderMap;
use maia::NodeId;
use maia::selector::{Candidate, LowestCost, Prompt};
use std::collections::BTreeMap;
use std::sync::atomic::Ordering;

impl ModelTarget<'_> {
    /// Whether quotes are worth their round trip.
    pub(super) fn needs_quotes(&self) -> bool {
        let models = self.models;
        let is_busy = |node: &NodeId| models.context.loads.member(node).in_flight() > 0;
        Cost::applies_to(&self.request)
            && (self.request.prompt().is_some()
                || models
                    .nodes
                    .quotes
                    .models
                    .get(self.wanted.model.clone())
                    .is_uneven
                    .load(Ordering::Relaxed)
                || self.providers().other_load(&self.wanted, self.worst_name) > 0
                || self.fits.lock().mixed.iter().any(is_busy))
    }

    /// The cache-aware rule, if there is a choice. Nobody is asked if all slots are guessed: session affinity does as well then.
    pub(super) async fn compare_costs(
        &self,
        job: &Job<'_>,
        headers: &HeaderMap,
    ) -> Option<LowestCost> {
        let candidates = self.models.router.candidates(job);
        let nodes = candidates.suitable(|node| self.suits(node));
        let has_known_slots = |node: &Candidate<'_>| {
            self.fit(node)
                .and_then(|fit| fit.slots)
                .is_some_and(|slots| slots.is_known)
        };
        // Nodes of earlier releases name no slots, and give no quotes.
        if nodes.len() < 2
            || nodes.iter().any(|node| node.slots.is_none())
            || !nodes.iter().any(has_known_slots)
        {
            return None;
        }
        let mut quotes = self.ask_for_quotes(&nodes, headers).await?;
        self.trust_last_node(&nodes, &mut quotes);
        let quoted: Vec<_> = nodes
            .iter()
            .map(|node| Quoted {
                candidate: *node,
                quote: quotes.get(node.id()).copied().unwrap_or_default(),
                has_known_slots: has_known_slots(node),
            })
            .collect();
        let memory = self
            .models
            .nodes
            .quotes
            .models
            .get(self.wanted.model.clone());
        let cost = Cost::of(&self.request, &quoted, &memory.prompts);
        memory.is_uneven.store(
            cost.as_ref().is_some_and(|cost| cost.is_uneven),
            Ordering::Relaxed,
        );
        Some(cost?.rule)
    }

    /// `None` if too few have come for a choice.
    async fn ask_for_quotes(
        &self,
        nodes: &[Candidate<'_>],
        headers: &HeaderMap,
    ) -> Option<BTreeMap<NodeId, PromptQuote>> {
        let prefixes = self.request.prefixes();
        let question = || QuoteRequest {
            model: reservations::describe(&self.request, self.worst_name),
            prefixes: prefixes.to_vec(),
        };
        let own = nodes.iter().find(|node| node.is_local).map(|node| {
            let (quote, _) = self
                .providers()
                .quote(&self.wanted, self.worst_name, prefixes);
            (node.id().clone(), quote)
        });
        // Nobody has to look for the cache of a short prompt.
        let bytes = self.request.prompt().map_or(0, Prompt::bytes);
        let has_most = |quote: &PromptQuote| quote.cached_bytes >= bytes / 2;
        let is_here = own.as_ref().is_some_and(|(_, quote)| has_most(quote));
        let is_sought = self.request.conversation.has_answer() && !is_here;
        let is_enough = |quote: &PromptQuote| !is_sought || has_most(quote);
        let quotes = self
            .models
            .router
            .quotes(nodes, headers, question, is_enough)
            .await;
        if quotes.is_empty() && !is_here {
            self.models.context.metrics.quote_fallbacks.inc();
            return None;
        }
        Some(quotes.into_iter().chain(own).collect())
    }

    /// A conversation keeps the node of its last turn if that cannot say so: its quote is late, or it has restarted beside its server.
    fn trust_last_node(&self, nodes: &[Candidate<'_>], quotes: &mut BTreeMap<NodeId, PromptQuote>) {
        let names = &self.models.nodes.quotes.names;
        for node in nodes {
            names
                .get(node.id().clone())
                .get_or_init(|| node.name().clone());
        }
        let Some(last) = self
            .request
            .conversation
            .last_server(&self.models.conversations)
        else {
            return;
        };
        if quotes.contains_key(&last) {
            return;
        }
        let name = names.get(last.clone());
        let same = nodes.iter().find(|node| *node.id() == last);
        if let Some(node) =
            same.or_else(|| nodes.iter().find(|node| Some(node.name()) == name.get()))
        {
            quotes.entry(node.id().clone()).or_default().cached_bytes =
                self.request.prompt().map_or(0, Prompt::bytes);
        }
    }
}
