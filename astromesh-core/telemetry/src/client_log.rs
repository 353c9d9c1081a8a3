//! How the requests of the clients of this node have ended, after all retries, and whether or not they reached a replica.

use crate::replica_log::recent_traffic::RecentTraffic;
use astromesh_core::api::ClientRequests;
use astromesh_core::text::excerpt;
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::time::Duration;
use tokio::time::Instant;

/// A client that leaves sooner has changed its mind. Few programs have a timeout below ten seconds.
const LONG_WAIT: Duration = Duration::from_secs(8);

/// So many clients must give up within this time. Fewer are people who press a Stop button.
const GIVING_UP: (usize, Duration) = (3, Duration::from_secs(5 * 60));

/// A name must be missing so often within this time. Fewer requests are a typing error.
const MISSING: (usize, Duration) = (10, Duration::from_secs(60));

/// How many requests of each of these kinds are remembered.
const MAX_RECENT: usize = 256;

/// How the request of a client has ended.
#[derive(Debug)]
pub enum ClientEnding {
    /// The client has got its answer, or the refusal of its own mistake.
    Served,
    /// It has got this error.
    Failed(String),
    /// There is no such model or agent, as this error says.
    NotFound(String),
    /// It has left after this time, without any output.
    Left(Duration),
}

/// The requests for agents and models that this node has got from clients.
#[derive(Debug, Default)]
pub struct ClientLog(Mutex<Record>);

#[derive(Debug, Default)]
struct Record {
    traffic: RecentTraffic,
    last_error: Option<String>,
    given_up: Repeats<()>,
    not_found: Repeats<String>,
}

/// Recent events, the latest last, which are a problem only if they repeat.
#[derive(Debug, Default)]
struct Repeats<K>(VecDeque<(Instant, K)>);

impl<K: PartialEq> Repeats<K> {
    /// Adds an event. Returns whether there were `count` such ones within the `window`.
    fn add(&mut self, key: K, (count, window): (usize, Duration)) -> bool {
        let now = Instant::now();
        let earlier = self
            .0
            .iter()
            .filter(|(at, other)| now - *at < window && *other == key)
            .count();
        if self.0.len() == MAX_RECENT {
            self.0.pop_front();
        }
        self.0.push_back((now, key));
        earlier + 1 >= count
    }
}

impl ClientLog {
    /// Counts a request for `path`.
    pub fn add(&self, path: &str, ending: ClientEnding) {
        let mut record = self.0.lock();
        let error = match ending {
            ClientEnding::Failed(error) => error,
            ClientEnding::NotFound(error) if record.not_found.add(excerpt(&error), MISSING) => {
                error
            }
            ClientEnding::Left(waited)
                if waited >= LONG_WAIT && record.given_up.add((), GIVING_UP) =>
            {
                format!(
                    "the client gave up after {} s without an answer",
                    waited.as_secs()
                )
            }
            _ => return record.traffic.add_request(),
        };
        record.traffic.add_error();
        record.last_error = Some(excerpt(&format!("{path}: {error}")));
    }

    /// Returns the requests of the last ten minutes. `None` if there were none.
    pub fn report(&self) -> Option<ClientRequests> {
        let mut record = self.0.lock();
        let traffic = record.traffic.read();
        if traffic.errors == 0 {
            record.last_error = None;
        }
        let last_error = record.last_error.clone();
        (traffic.requests > 0).then_some(ClientRequests {
            has_errors: traffic.errors > 0,
            traffic,
            last_error,
        })
    }
}
