//! Copies a record into the memory of an older one.
//!
//! The oldest record has long left the caches of the processor. If its memory were freed, the allocator would hand it to the next requests,
//! which would then wait for it wherever they allocate.

use astromesh_core::api::{RecordedChoice, RequestAttempt, RequestRecord};
use std::mem::take;

/// Makes `old` equal to `request` with these `attempts`.
pub(super) fn record<'a>(
    old: &mut RequestRecord,
    request: &RequestRecord,
    attempts: impl ExactSizeIterator<Item = &'a RequestAttempt>,
) {
    old.attempts
        .reserve_exact(attempts.len().saturating_sub(old.attempts.len()));
    old.attempts.resize_with(attempts.len(), Default::default);
    for (old, new) in old.attempts.iter_mut().zip(attempts) {
        attempt(old, new);
    }
    *old = RequestRecord {
        id: reusing(&mut old.id, &request.id),
        node: reusing(&mut old.node, &request.node),
        client: reusing(&mut old.client, &request.client),
        path: reusing(&mut old.path, &request.path),
        name: reusing(&mut old.name, &request.name),
        attempts: take(&mut old.attempts),
        ..*request
    };
}

fn attempt(old: &mut RequestAttempt, new: &RequestAttempt) {
    *old = RequestAttempt {
        node: reusing(&mut old.node, &new.node),
        server: reusing(&mut old.server, &new.server),
        node_choice: choice(&mut old.node_choice, new.node_choice.as_ref()),
        server_choice: choice(&mut old.server_choice, new.server_choice.as_ref()),
        outcome: new.outcome.clone(),
        ..*new
    };
}

fn choice(
    old: &mut Option<RecordedChoice>,
    new: Option<&RecordedChoice>,
) -> Option<RecordedChoice> {
    let (mut old, new) = (old.take().unwrap_or_default(), new?);
    Some(RecordedChoice {
        reason: reusing(&mut old.reason, &new.reason),
        costs: reusing(&mut old.costs, &new.costs),
    })
}

/// A clone of `new` in the memory of `old`.
fn reusing<T: Clone + Default>(old: &mut T, new: &T) -> T {
    let mut value = take(old);
    value.clone_from(new);
    value
}
