//! What routing needs to know of a model server: its slots, by its product and its address, and the prompts that it has got.

use crate::formats::names;
use crate::formats::request::Wanted;
use crate::ranking::SlotWeight;
use crate::sending::Provider;
use crate::sending::prompts::CacheKind;
use crate::server::slots::Places;
use astromesh_core::api::PromptQuote;
use astromesh_core::identity::client_name::ClientName;
use astromesh_core::model_api::ModelApi;
use astromesh_core::model_api::model_servers::Queue;
use astromesh_core::model_api::row::Work;
use maia::selector::Prompt;
use std::collections::BTreeSet;
use std::sync::Arc;

impl Provider {
    /// The places for a request of `client` for `model`. `None` if it needs none. `many_texts` says whether it asks for many vectors.
    pub(crate) fn places(
        &self,
        api: ModelApi,
        model: &str,
        many_texts: bool,
        client: &ClientName,
    ) -> Option<Arc<Places>> {
        let is_batch = many_texts && self.endpoint.is_private.get() == Some(&true);
        // These take milliseconds, beside the others.
        let is_short = api.row().work != Work::Generation;
        let is_remote =
            || self.catalog.queue() == Queue::ForEachModel && self.catalog.is_remote(model);
        if is_short && !is_batch || is_remote() {
            return None;
        }
        Some((self.slots).places(
            self.catalog.queue(),
            client,
            &self.catalog.id_of(self.endpoint.own_name(model)),
            is_batch,
        ))
    }

    /// Adjusts the slots to what the node has seen. `has_other` says whether another server is ready for a request. Call this every second.
    pub(crate) fn review_slots(&self, has_other: impl Fn(&Wanted) -> bool) {
        let (queue, mut replicated) = (self.catalog.queue(), BTreeSet::new());
        if self.slots.depends_on_replicas(queue) {
            for model in &self.catalog.server.load().models {
                if has_other(&Wanted::chat(&model.id)) {
                    replicated.insert(names::key(self.endpoint.own_name(&model.id)));
                }
            }
        }
        self.slots
            .review(queue, &self.stalls.detector.stream_counts(), replicated);
    }

    /// How many requests the server gets at once, if there is a limit, and whether that is what it really runs.
    pub(crate) fn slot_count(&self) -> (Option<usize>, bool) {
        let (limit, is_known) = self.slots.count(self.catalog.queue());
        let is_judged = self.endpoint.is_private.get().is_some() || limit.is_some();
        (limit, is_known && is_judged)
    }

    /// The same for the choice of a server.
    pub(crate) fn slot_weight(&self) -> SlotWeight {
        let (limit, is_known) = self.slot_count();
        SlotWeight::new(limit, is_known)
    }

    /// Whether a further request for `model` may wait inside the server. Ollama also lets it wait for the memory of another model.
    pub(crate) fn may_queue(&self, model: &str) -> bool {
        let has_hidden_queue = match self.catalog.queue() {
            Queue::None => false,
            Queue::ForEachModel => true,
            Queue::Unknown => self.slots.named(model).is_none(),
        };
        has_hidden_queue && self.health.busy.busy_since().is_some()
    }

    /// How much of a prompt for `model` with these prefixes the server has cached, and how soon it would read the rest.
    pub(crate) fn quote(&self, model: &str, prefixes: &[u64]) -> PromptQuote {
        let model = self.endpoint.own_name(model);
        let speed = self.prefills.speed(model);
        let prompt_bytes = (prefixes.len() + 1) * Prompt::BLOCK_BYTES;
        PromptQuote {
            backlog_bytes: self.backlog(),
            prefill_bytes_per_second: speed.map(|it| it.bytes_per_second),
            is_speed_exact: speed.is_some_and(|it| it.is_exact),
            is_speed_old: self.prefills.is_speed_old(model),
            overfills_context: self.slots.would_overfill(
                self.catalog.queue(),
                &self.catalog.id_of(model),
                prompt_bytes,
            ),
            ..self.prompts.quote(&self.cache_kind(model), prefixes)
        }
    }

    /// What is known of the cache for a model, by the server's own name for that.
    pub(super) fn cache_kind(&self, model: &str) -> CacheKind {
        // A public service has many machines.
        let overwrites = self.endpoint.is_private.get() == Some(&true)
            && self.catalog.product().overwrites_prompts;
        CacheKind {
            slots: self.slot_weight().count,
            last_prompts_of: overwrites.then(|| names::key(model)),
            saves_prompts: !self.catalog.states.keeps_only_last_prompts(),
        }
    }

    /// How many bytes of prompts the server has got and not read yet. A public service reads all at once.
    pub(crate) fn backlog(&self) -> usize {
        match self.endpoint.is_private.get() {
            Some(true) => self.prefills.backlog(),
            Some(false) | None => 0,
        }
    }
}
