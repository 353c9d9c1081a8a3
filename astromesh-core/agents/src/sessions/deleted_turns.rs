//! The first node of a run tells the node that runs it which tombstones apply.
//!
//! A node that was off or cut off gets runs as soon as it is back, and tombstones only a moment later. Without this header, its model
//! would see a deleted history in that moment, and the tombstone would then delete the new turn.

use astromesh_core::deletion::deletions::Deletions;
use astromesh_core::deletion::tombstones::{DataId, Tombstones};
use astromesh_core::identity::client_name::ClientName;
use astromesh_core::identity::session_owner::SessionOwner;
use hyper::HeaderMap;
use hyper::header::{HeaderName, HeaderValue};
use maia::Label;

/// The tombstones of the run's session and client, as JSON. Only nodes send it.
pub(crate) const TOMBSTONES: HeaderName = HeaderName::from_static("x-astromesh-tombstones");

/// Adds the header to a run, if its session or its client was deleted. `session` finds the name of the session.
pub(crate) fn write(
    deletions: &Deletions,
    agent: &Label,
    headers: &mut HeaderMap,
    session: impl FnOnce(&HeaderMap) -> Option<String>,
) {
    // Finding the session means parsing the body.
    if deletions.read().is_empty() {
        return;
    }
    let mut data = vec![DataId::of_client(&ClientName::of_request(headers))];
    if let Some(session) = session(headers) {
        let key = SessionOwner::of_run(headers).session_key(&session);
        data.push(DataId::of_session(agent.as_str(), &key));
    }
    let tombstones = deletions.read().select(&data);
    if !tombstones.is_empty()
        && let Ok(text) = serde_json::to_string(&tombstones)
        && let Ok(text) = HeaderValue::from_str(&text)
    {
        headers.insert(TOMBSTONES, text);
    }
}

/// The tombstones in the header of a run.
pub(crate) fn read(headers: &HeaderMap) -> Tombstones {
    let text = headers.get(TOMBSTONES);
    let tombstones = text.and_then(|text| serde_json::from_slice(text.as_bytes()).ok());
    tombstones.unwrap_or_default()
}
