//! The search for a server that continues an answer.

use crate::formats::names::NameMatch;
use crate::formats::request::Wanted;
use crate::ranking::ServerRank;
use crate::server::endpoint::error_response::error_message;
use crate::service::call::ModelCall;
use crate::{ApiFormat, ModelRequest};
use astromesh_core::api::{INFERENCE_NODE_HEADER, PROVIDER_HEADER};
use astromesh_core::http::response::{Response, is_stream};
use astromesh_core::http::{Body, empty, read_bounded};
use astromesh_core::text::excerpt;
use astromesh_router::{BudgetExemption, LostNode, Routed};
use hyper::StatusCode;
use hyper::header::HeaderMap;
use std::pin::pin;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

/// How long another server is looked for. The only one may start again meanwhile.
pub(super) const SEARCH_TIMEOUT: Duration = Duration::from_secs(30);

/// The pauses between two looks. They double.
const FIRST_PAUSE: Duration = Duration::from_millis(500);
const LONGEST_PAUSE: Duration = Duration::from_secs(2);

/// After such a time, the others know which models a node has that has started again.
const LISTING: Duration = Duration::from_secs(1);

/// How long the server of a broken answer still counts as busy with it. By then the request for the rest has chosen its first server.
const BUSY_AFTER_BREAK: Duration = Duration::from_secs(1);

/// Why nobody is asked for a while.
const TOO_MANY: &str = "too many requests are being repeated";

/// The longest error that is read for its reason.
const MAX_ERROR_BYTES: usize = 64 * 1_024;

/// The search for a server that continues an answer.
struct Search {
    start: Instant,
    timeout: Duration,
    /// How long until the next look.
    pause: Duration,
    was_known: bool,
    has_broken: bool,
}

impl Search {
    fn new(timeout: Duration) -> Self {
        Self {
            timeout,
            start: Instant::now(),
            pause: FIRST_PAUSE,
            was_known: false,
            has_broken: false,
        }
    }

    /// Whether a later look may succeed after one with this status.
    fn goes_on(&mut self, status: StatusCode) -> bool {
        let elapsed = self.start.elapsed();
        let may_succeed = match status {
            StatusCode::INTERNAL_SERVER_ERROR
            | StatusCode::SERVICE_UNAVAILABLE
            | StatusCode::TOO_MANY_REQUESTS => true,
            // A node that starts again has nothing at first, and may be back before the first look.
            StatusCode::NOT_FOUND if !self.was_known => return elapsed < LISTING.min(self.timeout),
            StatusCode::NOT_FOUND => true,
            // The first time, the node may have died with its connections. If another one breaks, the request may be
            // the reason, and would break the next one as well.
            StatusCode::BAD_GATEWAY => !std::mem::replace(&mut self.has_broken, true),
            _ => false,
        };
        self.was_known |= may_succeed;
        may_succeed && elapsed < self.timeout
    }

    async fn pause(&mut self) {
        sleep(self.pause).await;
        self.pause = (2 * self.pause).min(LONGEST_PAUSE);
    }
}

impl ModelCall {
    /// Asks for the stream that takes the place of a `broken` one.
    pub(super) async fn replace(
        &self,
        broken: &mut Body,
        request: &ModelRequest,
        search_timeout: Duration,
        lost: Option<LostNode>,
        exemption: &mut BudgetExemption,
    ) -> Result<Routed, String> {
        let asking = self.ask_for_rest(request, search_timeout, lost, exemption);
        let routed = keep_briefly(broken, asking).await?;
        let headers = routed.response.headers();
        if !is_stream(headers) {
            return Err(format!("{} has sent no stream", source(headers)));
        }
        Ok(routed)
    }

    /// Whether sending `request` is only a retry, because no server has mid-stream failover for it. Its client then gets an
    /// error about as soon as from a plain proxy.
    pub(super) fn is_plain_retry(&self, request: &ModelRequest) -> bool {
        if !request.is_restart {
            return false;
        }
        let (models, mut wanted) = (&self.models, request.wanted());
        let others = models.router.inventory.others();
        let is_listed = |name: NameMatch| name != NameMatch::Unlisted;
        let is_present = |wanted: &Wanted| {
            let own = models.providers_for(self.sender.is_local).rank(wanted);
            let names = [
                own.map(|rank| rank.best.name),
                models.nodes.ranks(&others, wanted).best_present_name,
            ];
            names.into_iter().flatten().any(is_listed)
        };
        let has_server = is_present(&wanted);
        wanted.continues = true;
        let has_failover = if has_server {
            is_present(&wanted)
        } else {
            // A node that has left may be restarting, and no paid service gets the request meanwhile.
            let servers = others.removed().flat_map(|node| &node.models);
            servers
                .filter_map(|server| ServerRank::of(server, &wanted))
                .any(|rank| is_listed(rank.name))
        };
        !has_failover || request.continuation_obstacle.is_some()
    }

    /// How long a server is looked for that takes `request` after a failure.
    pub(super) fn search_timeout(&self, request: &ModelRequest) -> Duration {
        if self.is_plain_retry(request) {
            LISTING
        } else {
            SEARCH_TIMEOUT
        }
    }

    /// Asks for the rest until a server takes over. An error says why none does. `lost` is the node of the broken answer.
    pub(super) async fn ask_for_rest(
        &self,
        request: &ModelRequest,
        search_timeout: Duration,
        lost: Option<LostNode>,
        exemption: &mut BudgetExemption,
    ) -> Result<Routed, String> {
        let retries = &self.models.router.retries;
        let mut search = Search::new(search_timeout);
        loop {
            let mut is_at_limit = false;
            let response = match retries.may_retry(lost.as_ref(), exemption).await {
                true => {
                    let routed = self.route(request).await;
                    if routed.response.status().is_success() {
                        return Ok(routed);
                    }
                    is_at_limit = self.ledger.limit().is_some();
                    routed.response
                }
                false => ApiFormat::of(request.api).unavailable(TOO_MANY, LONGEST_PAUSE),
            };
            let status = response.status();
            if is_at_limit || !search.goes_on(status) {
                return Err(match status {
                    StatusCode::NOT_FOUND => {
                        format!(
                            "none that has {:?} can continue an answer",
                            excerpt(&request.model)
                        )
                    }
                    _ => reason(response).await,
                });
            }
            search.pause().await;
        }
    }
}

/// Runs `work`, and keeps a `broken` body only for its beginning. Meanwhile that server counts as busy, so the request for the rest
/// goes elsewhere first.
async fn keep_briefly<T>(broken: &mut Body, work: impl Future<Output = T>) -> T {
    let mut work = pin!(work);
    if let Ok(result) = timeout(BUSY_AFTER_BREAK, &mut work).await {
        return result;
    }
    // A request may be waiting for the very slot that this body holds.
    *broken = empty();
    work.await
}

/// What an error says.
async fn reason(response: Response) -> String {
    let (head, body) = response.into_parts();
    let body = read_bounded(body, MAX_ERROR_BYTES).await;
    let message = error_message(&body.unwrap_or_default());
    // A list of nodes that is cut short could end with half a command.
    if message.ends_with('…')
        && let Some((summary, _)) = message.split_once(" (")
    {
        return summary.to_owned();
    }
    match message.is_empty() {
        true => head.status.to_string(),
        false => message,
    }
}

/// The server that answers: `inf-1/ollama`.
pub(super) fn source(headers: &HeaderMap) -> String {
    let name = |header| headers.get(header).and_then(|name| name.to_str().ok());
    let names = [name(INFERENCE_NODE_HEADER), name(PROVIDER_HEADER)];
    let names: Vec<_> = names.into_iter().flatten().collect();
    match names.is_empty() {
        true => "its server".to_owned(),
        false => names.join("/"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// With which status the search for another server ends if it gets these, the last of them again and again, and after how many
    /// seconds.
    async fn search(statuses: &[u16]) -> (u16, u64) {
        let (mut search, mut looks) = (Search::new(SEARCH_TIMEOUT), 0);
        loop {
            let status = statuses[looks.min(statuses.len() - 1)];
            let code = StatusCode::from_u16(status).expect("a status");
            if code.is_success() || !search.goes_on(code) {
                return (status, search.start.elapsed().as_secs());
            }
            search.pause().await;
            looks += 1;
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_server_that_may_return_is_looked_for_during_half_a_minute() {
        for (statuses, expected) in [
            (&[200][..], 200),
            (&[503, 503, 200], 200),
            // The node is killed, starts again, and then finds its server.
            (&[502, 503, 404, 503, 200], 200),
            (&[429, 200], 200),
            (&[404, 404, 200], 200),
            // Nobody can continue it.
            (&[404], 404),
            (&[400, 200], 400),
            // After the second failure, the request may be the cause.
            (&[502, 502, 200], 502),
        ] {
            let (found, seconds) = search(statuses).await;
            assert_eq!((found, seconds < 6), (expected, true), "{statuses:?}");
        }
        let (found, seconds) = search(&[502, 503]).await;
        assert_eq!(found, 503);
        assert!((30..33).contains(&seconds), "{seconds}");
    }
}
