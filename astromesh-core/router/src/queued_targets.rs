//! How many requests wait at this gateway for each agent and each model, for the web page and the command line.

use astromesh_core::api::{QueuedRequests, ServiceKind, SlotTarget};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Each waiting request holds a clone of the value of its target.
#[derive(Debug, Default)]
pub(crate) struct QueuedTargets(Mutex<BTreeMap<(ServiceKind, String), Arc<()>>>);

impl QueuedTargets {
    /// Counts a request until the result is dropped.
    pub(crate) fn count(&self, target: &SlotTarget) -> Arc<()> {
        let key = match target {
            SlotTarget::Agent(name) => (ServiceKind::Agent, name.clone()),
            SlotTarget::Model(model) => (ServiceKind::Model, model.name.clone()),
        };
        let mut targets = self.0.lock();
        targets.retain(|_, requests| Arc::strong_count(requests) > 1);
        Arc::clone(targets.entry(key).or_default())
    }

    pub(crate) fn read(&self) -> Vec<QueuedRequests> {
        let targets = self.0.lock();
        let queues = targets.iter().map(|((kind, name), it)| QueuedRequests {
            kind: *kind,
            name: name.clone(),
            count: Arc::strong_count(it) as u32 - 1,
        });
        queues.filter(|queue| queue.count > 0).collect()
    }
}
