//! How the requests of the clients of this node have ended, after all retries, and whether or not they reached a replica.

use crate::replica_log::recent_traffic::RecentTraffic;
use astromesh_core::api::ClientRequests;
use astromesh_core::text::excerpt;
use parking_lot::Mutex;

/// The requests for agents and models that this node has got from clients.
#[derive(Debug, Default)]
pub struct ClientLog(Mutex<Record>);

#[derive(Debug, Default)]
struct Record {
    traffic: RecentTraffic,
    last_error: Option<String>,
}

impl ClientLog {
    /// Counts a request, with its error if it has failed.
    pub fn add(&self, error: Option<&str>) {
        let mut record = self.0.lock();
        match error {
            Some(error) => {
                record.traffic.add_error();
                record.last_error = Some(excerpt(error));
            }
            None => record.traffic.add_request(),
        }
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
