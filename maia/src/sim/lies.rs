//! Forged records that were sent, so that the watch does not report nodes that believe them.
//!
//! The protocol does not protect against forged answers of a confirmed member. But the owner of a record refutes a
//! forgery as soon as it learns of it. So the watch notes each forged record, and allows other nodes to believe it
//! until the owner has a higher version.

use crate::values::id::NodeId;
use crate::values::message::{LeaveTarget, MemberUpdate, MeshRequest, Reply};
use crate::values::record::{Timestamp, Version};
use std::collections::{BTreeMap, BTreeSet};

/// All forged records so far.
#[derive(Debug, Default)]
pub(super) struct Lies {
    /// The nodes with forged records, and the highest incarnation in them. Up to that one, any version is allowed.
    forged: BTreeMap<NodeId, Timestamp>,
    /// The nodes with a forged record that says that they left.
    left: BTreeSet<NodeId>,
    /// The nodes that others have reported as left.
    reported_left: BTreeSet<NodeId>,
    /// Whether a digest was forged. It covers all members.
    digests: bool,
}

impl Lies {
    pub(super) fn note_request(&mut self, request: &MeshRequest) {
        self.note_all(entries_of_request(request));
        self.digests |= matches!(request, MeshRequest::Digest(_));
        if let MeshRequest::Leave(LeaveTarget::Id(id)) = request {
            self.reported_left.insert(id.clone());
        }
    }

    pub(super) fn note_reply(&mut self, reply: &Reply) {
        self.note_all(&entries_of_reply(reply));
        self.digests |= matches!(reply, Reply::Digest(_));
    }

    /// Notes the records that damage has changed in a request.
    pub(super) fn note_damaged_request(&mut self, request: &MeshRequest, other: &MeshRequest) {
        self.note_other(entries_of_request(request), entries_of_request(other));
        self.digests |= matches!(other, MeshRequest::Digest(_));
    }

    /// Notes the records that damage has changed in a reply.
    pub(super) fn note_damaged_reply(&mut self, reply: &Reply, other: &Reply) {
        self.note_other(&entries_of_reply(reply), &entries_of_reply(other));
        self.digests |= matches!(other, Reply::Digest(_));
    }

    fn note_other(&mut self, entries: &[MemberUpdate], others: &[MemberUpdate]) {
        let untrue = others.iter().filter(|other| !entries.contains(other));
        untrue.for_each(|entry| self.note(entry));
    }

    fn note_all(&mut self, entries: &[MemberUpdate]) {
        entries.iter().for_each(|entry| self.note(entry));
    }

    fn note(&mut self, entry: &MemberUpdate) {
        let record = &entry.record;
        let highest = self.forged.entry(record.id.clone()).or_default();
        *highest = record.version.incarnation.max(*highest);
        if record.has_left() {
            self.left.insert(record.id.clone());
        }
    }

    /// Whether a node may have `version` of `id`, whose owner has written at most `written`.
    pub(super) fn allows_version(&self, id: &NodeId, version: Version, written: Version) -> bool {
        let in_digest = self.digests && version.incarnation <= written.incarnation;
        let forged = self.forged.get(id);
        in_digest || forged.is_some_and(|forged| version.incarnation <= *forged)
    }

    /// Whether a node may believe that `id` left. `refused` says that a connection to it was refused.
    pub(super) fn allows_leave(&self, id: &NodeId, refused: bool) -> bool {
        self.left.contains(id) || refused && self.reported_left.contains(id)
    }
}

fn entries_of_request(request: &MeshRequest) -> &[MemberUpdate] {
    match request {
        MeshRequest::Join(entry) | MeshRequest::Heartbeat { entry, .. } => {
            std::slice::from_ref(entry)
        }
        MeshRequest::Gossip(table) | MeshRequest::Reconcile { table, .. } => &table.entries,
        _ => &[],
    }
}

fn entries_of_reply(reply: &Reply) -> Vec<MemberUpdate> {
    match reply {
        Reply::State(state) => state.table.entries.clone(),
        Reply::Gossip(table) => table.entries.clone(),
        Reply::Heartbeat { node, asked } => node.iter().chain(asked).cloned().collect(),
        _ => Vec::new(),
    }
}
