//! What routing needs to know of a model server: its slots, by its product and its address, and the prompts that it has got.

use super::Provider;
use crate::fit::SlotWeight;
use crate::provider::slots::Places;
use crate::request::runs_model;
use astromesh_core::client_name::ClientName;
use astromesh_core::model_api::ModelApi;
use astromesh_core::model_servers::Queue;
use maia::selector::Quote;
use std::sync::Arc;

impl Provider {
    /// What the server does with more requests than it can run.
    pub(super) fn queue(&self) -> Queue {
        match self.is_private.get() {
            Some(true) => self.product().queue,
            Some(false) | None => Queue::None,
        }
    }

    /// The places for a request of `client` for `model`. `None` if it needs none. `many_texts` says whether it asks for many vectors.
    pub(crate) fn places(
        &self,
        api: ModelApi,
        model: &str,
        many_texts: bool,
        client: &ClientName,
    ) -> Option<Arc<Places>> {
        let is_batch = many_texts && self.is_private.get() == Some(&true);
        // These take milliseconds, beside the others.
        let is_short = !runs_model(api) || api.makes_vectors() || api == ModelApi::Rerank;
        if is_short && !is_batch {
            return None;
        }
        Some((self.slots).places(self.queue(), client, self.own_name(model), is_batch))
    }

    /// How many requests the server gets at once, if there is a limit, and whether that is what it really runs.
    pub(super) fn slot_count(&self) -> (Option<usize>, bool) {
        let (limit, is_known) = self.slots.count(self.queue());
        let is_judged = self.is_private.get().is_some() || limit.is_some();
        (limit, is_known && is_judged)
    }

    /// The same for the choice of a server.
    pub(crate) fn slot_weight(&self) -> SlotWeight {
        let (limit, is_known) = self.slot_count();
        SlotWeight::new(limit, is_known)
    }

    /// How much of a prompt with these prefixes the server has got before.
    pub(crate) fn quote(&self, prefixes: &[u64]) -> Quote {
        let slots = self.slot_weight().count;
        self.prompts.lock().quote(prefixes, slots)
    }
}
