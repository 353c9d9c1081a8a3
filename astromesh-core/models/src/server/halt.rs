//! Stops this node from running models while its machine sleeps, or while its user needs the machine. Answers in progress go on at other
//! nodes, as if the model server had failed.

use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::sync::watch;

/// Why this node runs no models now. Without a reason, it does.
#[derive(Clone, Debug, Default)]
pub struct Halt(Arc<watch::Sender<BTreeMap<HaltCause, String>>>);

/// What a node runs no models for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum HaltCause {
    /// Its machine is about to sleep.
    Sleep,
    /// The user of the machine needs it.
    Use,
}

impl Halt {
    /// Ends all requests to models that this node runs, and rejects new ones for this reason.
    pub fn begin(&self, cause: HaltCause, reason: String) {
        self.0
            .send_modify(|reasons| drop(reasons.insert(cause, reason)));
    }

    /// Runs requests again, unless there is another cause.
    pub fn end(&self, cause: HaltCause) {
        self.0.send_modify(|reasons| drop(reasons.remove(&cause)));
    }

    pub(crate) fn has_begun(&self) -> bool {
        !self.0.borrow().is_empty()
    }

    /// Waits until this node runs no models, and returns the reason.
    pub(crate) async fn begun(&self) -> String {
        let mut reasons = self.0.subscribe();
        let reasons = reasons.wait_for(|reasons| !reasons.is_empty()).await.ok();
        let first = reasons.and_then(|reasons| reasons.values().next().cloned());
        first.unwrap_or_default()
    }
}
