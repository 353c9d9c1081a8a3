//! A message of a channel whose answer goes to a callback.

use astromesh_core::api::{DEPTH_HEADER, IDEMPOTENCY_KEY, REQUEST_ID_HEADER, RunRequest};
use astromesh_core::clock;
use astromesh_core::deletion::tombstones::{DataId, Tombstones};
use astromesh_core::identity::session_owner::hmac_digits;
use hyper::HeaderMap;
use hyper::header::{HeaderName, HeaderValue};
use maia::Label;
use secrecy::{ExposeSecret, SecretString};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::collections::BTreeMap;
use std::time::Duration;

/// The headers of the sender that affect a run. No credential is among them.
const RUN_HEADERS: [HeaderName; 3] = [IDEMPOTENCY_KEY, REQUEST_ID_HEADER, DEPTH_HEADER];

/// How the id of a run begins if a chat service has sent its message.
const SERVICE_PREFIX: &str = "event-";

/// What a message takes beyond its text: a task in memory, and a block of the disk for each of its files.
const OVERHEAD_BYTES: usize = 8 * 1_024;

/// All that another process needs to answer the message. This is the format of its file.
#[derive(Debug, Deserialize, Serialize)]
pub(crate) struct Message {
    pub(crate) channel: String,
    pub(crate) agent: String,
    /// The id that the callback gets.
    pub(crate) id: String,
    pub(crate) reply_to: Option<Value>,
    pub(crate) run: RunRequest,
    /// By this id, other nodes find the log of the run, and its session finds the turn.
    pub(crate) run_id: String,
    /// See [`run_headers`].
    pub(crate) headers: BTreeMap<String, String>,
    /// In Unix seconds.
    pub(crate) accepted_at: u64,
    /// What deletes the message: the data of its channel, and its session.
    pub(crate) data: Vec<DataId>,
    /// The last tombstone that the node had when it accepted the message.
    pub(crate) last_tombstone: u64,
}

impl Message {
    /// The room that it takes, about.
    pub(crate) fn bytes(&self) -> usize {
        let context = self.run.context.as_ref().map_or(0, |it| it.get().len());
        OVERHEAD_BYTES + self.run.query.len() + context
    }

    /// The time since the node accepted it.
    pub(crate) fn age(&self) -> Duration {
        clock::unix_time().saturating_sub(Duration::from_secs(self.accepted_at))
    }

    pub(crate) fn is_deleted(&self, tombstones: &Tombstones) -> bool {
        let mut data = self.data.iter();
        data.any(|data| tombstones.deletes(data, self.accepted_at, Some(self.last_tombstone)))
    }

    /// The stored headers of the sender.
    pub(crate) fn header_map(&self) -> HeaderMap {
        let headers = RUN_HEADERS.into_iter().filter_map(|name| {
            let value =
                HeaderValue::from_bytes(self.headers.get(name.as_str())?.as_bytes()).ok()?;
            Some((name, value))
        });
        headers.collect()
    }
}

/// The id of the run for the message of a chat service with this `id`. It is the same at each gateway, so a copy is recognised.
pub(crate) fn run_of_service(channel: &Label, secret: &SecretString, id: &str) -> String {
    let message = format!("run {channel} {id}");
    let digits = hmac_digits(secret.expose_secret().as_bytes(), message.as_bytes());
    format!("{SERVICE_PREFIX}{digits:.32}")
}

/// Whether a chat service has sent the message of this run, and may send it again.
pub(crate) fn is_run_of_service(run_id: &str) -> bool {
    run_id.starts_with(SERVICE_PREFIX)
}

/// Those headers of a request that are stored with its message.
pub(crate) fn run_headers(headers: &HeaderMap) -> BTreeMap<String, String> {
    let headers = RUN_HEADERS.into_iter().filter_map(|name| {
        let value = str::from_utf8(headers.get(&name)?.as_bytes()).ok()?;
        Some((name.to_string(), value.to_owned()))
    });
    headers.collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_stored_header_may_have_text_that_is_not_ascii() {
        let key = HeaderValue::from_bytes("Bestellung-für-Jörg".as_bytes()).expect("one line");
        let sent = HeaderMap::from_iter([(IDEMPOTENCY_KEY, key)]);
        let stored = json!({
            "channel": "shop", "agent": "ana", "id": "1", "run": {"query": "hello"}, "run_id": "2",
            "headers": run_headers(&sent), "accepted_at": 0, "data": [], "last_tombstone": 0,
        });
        let message: Message = serde_json::from_str(&stored.to_string()).expect("a message");
        assert_eq!(message.header_map(), sent);
    }
}
