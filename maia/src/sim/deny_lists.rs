//! The merge policies of simulated nodes: each machine has a list of names that it rejects.

use crate::state_machine::merge::policy::MergePolicy;
use crate::values::view::Member;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// The lists that are not empty, by the name of their machine. They outlast a restart.
#[derive(Clone, Debug, Default)]
pub(super) struct DenyLists(Arc<Mutex<BTreeMap<String, BTreeSet<String>>>>);

impl DenyLists {
    /// The policy of the machine `by`, which follows each change of its list.
    pub(super) fn policy(&self, by: &str) -> impl MergePolicy + use<> {
        let lists = self.clone();
        let by = by.to_owned();
        move |member: &Member| !lists.denies(&by, member.name().as_str())
    }

    pub(super) fn add(&self, by: &str, name: &str) {
        self.lock()
            .entry(by.to_owned())
            .or_default()
            .insert(name.to_owned());
    }

    pub(super) fn clear(&self, by: &str) {
        self.lock().remove(by);
    }

    pub(super) fn denies(&self, by: &str, name: &str) -> bool {
        self.lock().get(by).is_some_and(|list| list.contains(name))
    }

    pub(super) fn are_empty(&self) -> bool {
        self.lock().is_empty()
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<String, BTreeSet<String>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
