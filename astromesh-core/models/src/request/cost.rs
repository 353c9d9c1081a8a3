//! Which requests go to the node or the server with the lowest cost: those with a long prompt, and any that could wait behind one.

use super::ModelRequest;
use super::conversation::makes_text;
use astromesh_core::api::PromptQuote;
use maia::NodeId;
use maia::selector::{LowestCost, Prompt, Quote};

/// So much of a backlog does not count. A GPU reads it in about half a second, and avoiding it loses more cached prompts than it saves
/// time.
pub(crate) const LONG_BACKLOG: usize = 16 * 1_024;

impl ModelRequest {
    /// Whether quotes may decide where the request goes. `may_have_backlog` says whether a server may have a [long](LONG_BACKLOG) one.
    pub(crate) fn may_need_quotes(&self, may_have_backlog: impl Fn() -> bool) -> bool {
        self.conversation.stored.is_none()
            && makes_text(self.api)
            && (self.prompt().is_some() || may_have_backlog())
    }

    /// The hashes of the prefixes of the prompt, however short it is.
    pub(crate) fn prefixes(&self) -> &[u64] {
        self.any_prompt().map_or(&[], Prompt::prefixes)
    }

    /// The cache-aware rule with these `quotes`. `None` for a short prompt if no server has a long backlog.
    pub(crate) fn lowest_cost(&self, quotes: &[(NodeId, PromptQuote)]) -> Option<LowestCost> {
        let is_long = self.prompt().is_some();
        if !is_long
            && quotes
                .iter()
                .all(|(_, it)| it.backlog_bytes <= LONG_BACKLOG)
        {
            return None;
        }
        let cached = quotes.iter().map(|(id, quote)| {
            let cached = Quote {
                cached_bytes: quote.cached_bytes,
                age_bytes: quote.age_bytes,
                recent_bytes: quote.recent_bytes,
            };
            (id.clone(), cached)
        });
        let mut cost = LowestCost::new(self.any_prompt().unwrap_or(&Prompt::new("")), cached);
        for (id, quote) in quotes {
            cost.set_backlog(id.clone(), quote.backlog_bytes.saturating_sub(LONG_BACKLOG));
            if let Some(speed) = quote.prefill_bytes_per_second {
                cost.set_speed(id.clone(), speed);
            }
        }
        Some(cost.in_conversation(is_long && self.conversation.has_answer()))
    }
}
