//! Asks nodes how much of a prompt their servers have cached, and how busy they are. Quotes are optional, so a request never waits long for
//! them, and their number does not grow with the load.

use crate::health::overload::LagMonitor;
use crate::network::Network;
use crate::network::ask::timed_post;
use crate::request::retry_log::log_decision;
use astromesh_core::api::{PromptQuote, QuoteRequest};
use astromesh_mesh::NodeContext;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use hyper::body::Bytes;
use hyper::{HeaderMap, Request};
use maia::NodeId;
use maia::selector::Candidate;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Semaphore;
use tokio::time::{Instant, timeout_at};

/// Where a gateway asks for a quote.
pub const QUOTE_PATH: &str = "/v1/mesh/quote";

/// What becomes of a quote, in the metrics.
pub(crate) const QUOTE_RESULTS: [&str; 3] = ["received", "late", "skipped"];

/// How long a request waits for the quotes of near nodes, beside the round trips.
const WAIT: Duration = Duration::from_millis(100);

/// How long it waits for all nodes, if the quotes that have come do not show where its conversation is.
const LONG_WAIT: Duration = Duration::from_millis(500);

/// A late quote is still received. Ending it would close its connection, and the next one would need a handshake.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);

/// So many quotes are open at one node. Further requests wait for their turn, for as long as they would wait for the answer.
const MAX_OPEN: usize = 4;

/// From so many nodes on, those without an open quote are evicted.
const MAX_NODES: usize = 4_096;

const MAX_QUOTE_BYTES: usize = 1_024;

/// Limits the open quotes at each node.
#[derive(Debug, Default)]
struct QuoteLimits(Mutex<BTreeMap<NodeId, Arc<Semaphore>>>);

impl QuoteLimits {
    fn of(&self, node: &NodeId) -> Arc<Semaphore> {
        let mut nodes = self.0.lock();
        if nodes.len() >= MAX_NODES {
            nodes.retain(|_, limit| Arc::strong_count(limit) > 1);
        }
        let limit = nodes.entry(node.clone());
        Arc::clone(limit.or_insert_with(|| Arc::new(Semaphore::new(MAX_OPEN))))
    }
}

/// Gets the quotes of other nodes for a prompt.
#[derive(Debug)]
pub struct Quoter {
    context: Arc<NodeContext>,
    network: Arc<Network>,
    lag: Arc<LagMonitor>,
    quote_limits: QuoteLimits,
}

impl Quoter {
    pub(crate) fn new(
        context: &Arc<NodeContext>,
        network: &Arc<Network>,
        lag: &Arc<LagMonitor>,
    ) -> Self {
        Self {
            context: Arc::clone(context),
            network: Arc::clone(network),
            lag: Arc::clone(lag),
            quote_limits: QuoteLimits::default(),
        }
    }

    /// Asks the other nodes among `nodes` about the request with these `headers`, and records their loads. Returns the quotes that arrive
    /// in time. While none of them `is_enough`, it waits longer, and for distant nodes too: reading a conversation again takes more time.
    /// `question` is called only if this node has time for quotes.
    pub async fn quotes(
        &self,
        nodes: &[Candidate<'_>],
        headers: &HeaderMap,
        question: impl FnOnce() -> QuoteRequest,
        is_enough: impl Fn(&PromptQuote) -> bool,
    ) -> Vec<(NodeId, PromptQuote)> {
        let metrics = &self.context.metrics;
        let others = nodes.iter().filter(|node| !node.is_local).count();
        if self.lag.is_strained() {
            log_decision(
                headers,
                format_args!("gets no quotes: this node is overloaded"),
            );
            metrics.quotes("skipped").inc_by(others as u64);
            return Vec::new();
        }
        let quotes = self
            .collect_quotes(nodes, timed_post(QUOTE_PATH, &question()), is_enough)
            .await;
        metrics.quotes("received").inc_by(quotes.len() as u64);
        if let late @ 1.. = others - quotes.len() {
            log_decision(
                headers,
                format_args!("goes on without {late} of {others} quotes"),
            );
            metrics.quotes("late").inc_by(late as u64);
        }
        quotes
    }

    async fn collect_quotes(
        &self,
        nodes: &[Candidate<'_>],
        request: Request<Bytes>,
        is_enough: impl Fn(&PromptQuote) -> bool,
    ) -> Vec<(NodeId, PromptQuote)> {
        let start = Instant::now();
        let are_distant = self
            .network
            .are_distant(nodes.iter().map(|node| node.member));
        let mut asking = FuturesUnordered::new();
        let mut awaited = 0;
        let mut wait = WAIT;
        let mut long_wait = LONG_WAIT;
        for (node, is_distant) in nodes.iter().zip(are_distant) {
            if node.is_local {
                continue;
            }
            let link = self.network.link(node);
            long_wait = long_wait.max(link.extend(LONG_WAIT));
            if !is_distant {
                awaited += 1;
                wait = wait.max(link.extend(WAIT));
            }
            let quote = self.quote(node, &request);
            asking.push(async move { (node.id(), is_distant, quote.await) });
        }
        let mut quotes = Vec::with_capacity(nodes.len());
        // The request may need no match.
        let mut has_enough = is_enough(&PromptQuote::default());
        while !has_enough || awaited > 0 {
            let deadline = start + if has_enough { wait } else { long_wait };
            let Ok(Some((node, is_distant, quote))) = timeout_at(deadline, asking.next()).await
            else {
                break;
            };
            awaited -= usize::from(!is_distant);
            if let Some(quote) = quote {
                has_enough |= is_enough(&quote);
                quotes.push((node.clone(), quote));
            }
        }
        quotes
    }

    async fn quote(&self, node: &Candidate<'_>, request: &Request<Bytes>) -> Option<PromptQuote> {
        let permit = self.quote_limits.of(node.id()).acquire_owned().await.ok()?;
        let network = Arc::clone(&self.network);
        let request = request.clone();
        let member = node.member.clone();
        let load = Arc::clone(node.load);
        let asking = tokio::spawn(async move {
            let _permit = permit;
            let quote: PromptQuote = network
                .ask(&member, request, MAX_QUOTE_BYTES, REQUEST_TIMEOUT)
                .await?;
            load.report(quote.load);
            Some(quote)
        });
        asking.await.ok()?
    }
}
