//! The calls of MCP clients that are running, so that a client can cancel one.

use crate::sessions::member_message::CallSearch;
use parking_lot::Mutex;
use serde_json::Value;
use std::sync::{Arc, Weak};
use tokio::sync::Notify;

/// All running calls.
#[derive(Debug, Default)]
pub(crate) struct RunningCalls(Mutex<Vec<RunningCall>>);

#[derive(Debug)]
struct RunningCall {
    client: String,
    /// The id that the client gave its request.
    id: Value,
    /// Dropped when the call ends.
    cancelled: Weak<Notify>,
}

impl RunningCalls {
    /// Adds a call. The result is notified if the client cancels it, and must be kept until the call ends.
    pub(crate) fn begin(&self, client: String, id: Value) -> Arc<Notify> {
        let notify = Arc::new(Notify::new());
        let cancelled = Arc::downgrade(&notify);
        let mut calls = self.0.lock();
        calls.retain(|call| call.cancelled.strong_count() > 0);
        calls.push(RunningCall {
            client,
            id,
            cancelled,
        });
        notify
    }

    /// Returns how many calls this search finds. If it cancels and finds one, that ends.
    pub(crate) fn search(&self, wanted: &CallSearch) -> usize {
        let calls = self.0.lock();
        let meant = calls
            .iter()
            .filter(|call| call.client == wanted.client && call.id == wanted.id);
        let running: Vec<_> = meant.filter_map(|call| call.cancelled.upgrade()).collect();
        if let (true, [call]) = (wanted.cancels, running.as_slice()) {
            call.notify_one();
        }
        running.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt;

    #[tokio::test]
    async fn a_client_cancels_only_its_own_call_and_only_if_it_is_clear_which() {
        let calls = RunningCalls::default();
        let begin = |client: &str, id: u32| calls.begin(client.to_owned(), id.into());
        let [one, other, twin, same] =
            [("a", 1), ("b", 1), ("a", 2), ("a", 2)].map(|(c, id)| begin(c, id));
        let search = |id: Value, cancels| {
            let client = "a".to_owned();
            calls.search(&CallSearch {
                client,
                id,
                cancels,
            })
        };
        assert_eq!(search(1.into(), false), 1);
        assert!(one.notified().now_or_never().is_none());
        assert_eq!(search(1.into(), true), 1);
        assert_eq!(search(2.into(), true), 2);
        assert_eq!(search("1".into(), true), 0);
        assert!(one.notified().now_or_never().is_some());
        for call in [&other, &twin, &same] {
            assert!(call.notified().now_or_never().is_none());
        }
        drop(same);
        assert_eq!(search(2.into(), true), 1);
        assert!(twin.notified().now_or_never().is_some());
    }
}
