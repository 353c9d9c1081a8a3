//! The clients that have left a server without an answer. Their next try goes elsewhere.

use crate::formats::request::ModelRequest;
use std::time::Duration;
use tokio::time::Instant;

/// How many clients are remembered that have left.
const MAX_LEFT: usize = 64;

/// How long each one is remembered.
const REMEMBERED_FOR: Duration = Duration::from_secs(60);

#[derive(Debug, Default)]
pub(super) struct LeftClients {
    recent: Vec<LeftClient>,
}

/// A client that has left before its answer began.
#[derive(Debug)]
struct LeftClient {
    /// The [`ModelRequest::try_id`](crate::ModelRequest::try_id) of its request.
    try_id: u64,
    at: Instant,
}

impl LeftClient {
    fn is_recent(&self, now: Instant) -> bool {
        now.saturating_duration_since(self.at) < REMEMBERED_FOR
    }
}

impl LeftClients {
    pub(super) fn add(&mut self, try_id: u64, now: Instant) {
        let left = &mut self.recent;
        left.retain(|client| client.try_id != try_id && client.is_recent(now));
        if left.len() >= MAX_LEFT {
            left.remove(0);
        }
        left.push(LeftClient { try_id, at: now });
    }

    pub(super) fn contains(&self, request: &ModelRequest, now: Instant) -> bool {
        if self.recent.is_empty() {
            return false;
        }
        let try_id = request.try_id();
        let mut left = self.recent.iter();
        left.any(|client| client.try_id == try_id && client.is_recent(now))
    }

    pub(super) fn clear(&mut self) {
        self.recent.clear();
    }
}
