//! Asks nodes how much of a prompt their servers have cached, and how busy they are.

use crate::Router;
use crate::ask::json_post;
use astromesh_core::api::{PromptQuote, QuoteRequest};
use maia::NodeId;
use maia::selector::Candidate;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout_at};

/// Where a gateway asks for a quote.
pub const QUOTE_PATH: &str = "/v1/mesh/quote";

/// How long a request waits for quotes.
const WAIT: Duration = Duration::from_millis(100);

/// How long it waits if those that have come do not show where its conversation is.
const LONG_WAIT: Duration = Duration::from_millis(500);

/// A late quote is still received, so that the next one finds an open connection.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);

const MAX_QUOTE_BYTES: usize = 1_024;

impl Router {
    /// Asks all other nodes among `nodes` at once, and records their loads. Returns the quotes that arrive within 100 ms. If
    /// none of them `is_enough`, it waits up to 500 ms for one that is: a busy node may be late, and reading a conversation again takes longer.
    pub async fn quotes(
        self: &Arc<Self>,
        nodes: &[Candidate<'_>],
        request: &QuoteRequest,
        is_enough: impl Fn(&PromptQuote) -> bool,
    ) -> Vec<(NodeId, PromptQuote)> {
        let (request, mut asking) = (json_post(QUOTE_PATH, request), JoinSet::new());
        for node in nodes.iter().filter(|node| !node.is_local) {
            let (router, request) = (Arc::clone(self), request.clone());
            let (member, load) = (node.member.clone(), Arc::clone(node.load));
            asking.spawn(async move {
                let answer = router.ask(&member, request, MAX_QUOTE_BYTES, REQUEST_TIMEOUT);
                let answer: PromptQuote = answer.await?;
                load.report(answer.load);
                Some((member.id().clone(), answer))
            });
        }
        let (mut quotes, start) = (Vec::with_capacity(nodes.len()), Instant::now());
        // The request may need no match.
        let mut deadline = start
            + if is_enough(&PromptQuote::default()) {
                WAIT
            } else {
                LONG_WAIT
            };
        while let Ok(Some(answer)) = timeout_at(deadline, asking.join_next()).await {
            if let Ok(Some((node, quote))) = answer {
                if is_enough(&quote) {
                    deadline = start + WAIT;
                }
                quotes.push((node, quote));
            }
        }
        asking.detach_all();
        quotes
    }
}
