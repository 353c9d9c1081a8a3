//! Wakes waiting requests when other members or servers may be able to run them.

use crate::load_balancing::selector::health::locked;
use std::collections::BTreeMap;
use std::mem::{replace, take};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Waker};

/// Tells the [`WaitingList`](super::WaitingList)s that [follow](super::WaitingList::following) it that their requests may have other
/// choices now. Clones reach the same lists.
#[derive(Clone, Debug, Default)]
pub struct Changes(Arc<Mutex<State>>);

#[derive(Debug, Default)]
struct State {
    version: u64,
    last_id: u64,
    /// The oldest subscription comes first, so its request has the first choice.
    wakers: BTreeMap<u64, Waker>,
}

/// Receives the changes for one request.
pub(super) struct Subscription<'a> {
    changes: &'a Changes,
    id: u64,
    seen: u64,
}

impl Changes {
    /// Call this after a member or a server has come or gone, or after its pause has begun or ended. A free slot needs no call.
    pub fn notify(&self) {
        let mut state = locked(&self.0);
        state.version += 1;
        let wakers = take(&mut state.wakers);
        drop(state);
        wakers.into_values().for_each(Waker::wake);
    }

    pub(super) fn subscribe(&self) -> Subscription<'_> {
        let mut state = locked(&self.0);
        state.last_id += 1;
        Subscription {
            changes: self,
            id: state.last_id,
            seen: state.version,
        }
    }
}

impl Subscription<'_> {
    /// Ready if something has changed since the last time that this was ready.
    pub(super) fn poll(&mut self, context: &Context<'_>) -> Poll<()> {
        let mut state = locked(&self.changes.0);
        if replace(&mut self.seen, state.version) != state.version {
            return Poll::Ready(());
        }
        state.wakers.insert(self.id, context.waker().clone());
        Poll::Pending
    }
}

impl Drop for Subscription<'_> {
    fn drop(&mut self) {
        locked(&self.changes.0).wakers.remove(&self.id);
    }
}
