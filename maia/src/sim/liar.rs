//! A member that forges some of its messages.

use super::process::Process;
use crate::state_machine::node::{Input, Node, Output};
use crate::values::address::Url;
use crate::values::id::NodeId;
use crate::values::message::{Digest, DigestReply};
use crate::values::message::{MemberUpdate, MeshRequest, Reply, Sender, Status};
use crate::values::record::{NodeInfo, Record, Timestamp};
use crate::values::rng::Rng;
use crate::values::time::{Instant, UnixTime};
use std::sync::Arc;

/// The fraction of records that are forged.
const LIES: f64 = 0.1;

/// What a [`Liar`] forges.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Lie {
    /// The status of other members, which no node takes over.
    Statuses,
    /// Also versions, leave messages, addresses and round numbers, which nodes believe if a member answers with them.
    Everything,
}

/// A node that takes part like any other, but forges some of its records: versions that their owners never wrote, other
/// members as dead or left, and wrong addresses of itself and others.
#[derive(Debug)]
pub struct Liar {
    node: Node,
    lie: Lie,
    rng: Rng,
}

impl Liar {
    /// Makes `node` forge some of its messages at random.
    pub fn new(node: Node, lie: Lie, rng: Rng) -> Self {
        Self { node, lie, rng }
    }

    fn forge_request(&mut self, request: &mut MeshRequest) {
        match request {
            MeshRequest::Join(entry) | MeshRequest::Heartbeat { entry, .. } => self.forge(entry),
            MeshRequest::Gossip(table) | MeshRequest::Reconcile { table, .. } => {
                self.forge_all(&mut table.entries);
            }
            MeshRequest::Digest(digest) => self.miscount(digest),
            MeshRequest::State
            | MeshRequest::Rejoin
            | MeshRequest::Leave(_)
            | MeshRequest::Election
            | MeshRequest::Vote { .. } => {}
        }
    }

    fn forge_reply(&mut self, reply: &mut Reply) {
        match reply {
            Reply::State(state) => self.forge_all(&mut state.table.entries),
            Reply::Gossip(table) => self.forge_all(&mut table.entries),
            Reply::Digest(DigestReply::Same(digest)) => self.miscount(digest),
            Reply::Digest(DigestReply::Other(listed)) => {
                for one in listed {
                    one.round = self.wrong(one.round);
                }
            }
            Reply::Heartbeat { node, asked } => {
                node.iter_mut()
                    .chain(asked)
                    .for_each(|entry| self.forge(entry));
            }
            Reply::Leave | Reply::Election(_) | Reply::Vote { .. } | Reply::Refused(_) => {}
        }
    }

    fn forge_all(&mut self, entries: &mut [MemberUpdate]) {
        entries.iter_mut().for_each(|entry| self.forge(entry));
    }

    /// Forges some of the records.
    fn forge(&mut self, entry: &mut MemberUpdate) {
        if !self.rng.chance(LIES) {
            return;
        }
        let mut record = Record::clone(&entry.record);
        let kinds = if self.lie == Lie::Everything { 5 } else { 1 };
        match self.rng.below(kinds) {
            0 => entry.status = [Status::Suspect, Status::Dead][self.rng.below(2)],
            1 => raise_heartbeat(&mut record, 1 + self.rng.below(7_200_000) as u64),
            2 => raise_incarnation(&mut record, self.rng.below(86_400_000) as u64),
            3 => mark_as_left(&mut record),
            _ => {
                raise_heartbeat(&mut record, 1);
                self.send_elsewhere(&mut record);
            }
        }
        entry.record = Arc::new(record);
    }

    /// Changes the address to that of another member, or to an unused one.
    fn send_elsewhere(&mut self, record: &mut Record) {
        let nowhere = Url::new("http://10.200.0.1:8000").expect("an address");
        let view = self.node.view();
        let place = self.rng.below(view.members.len() + 1);
        let taken = view.members.get(place);
        let url = taken.map_or(nowhere, |seen| seen.url().clone());
        record.info = Arc::new(NodeInfo {
            url,
            ..(*record.info).clone()
        });
    }

    fn miscount(&mut self, digest: &mut Digest) {
        for round in &mut digest.rounds {
            *round = self.wrong(*round);
        }
    }

    fn wrong(&mut self, round: u64) -> u64 {
        if self.lie == Lie::Everything && self.rng.chance(LIES) {
            round + self.rng.below(1_000) as u64
        } else {
            round
        }
    }
}

pub(super) fn raise_heartbeat(record: &mut Record, by_millis: u64) {
    let millis = record.version.heartbeat.unix_millis() + by_millis;
    if let Some(heartbeat) = Timestamp::from_unix_millis(millis) {
        record.version.heartbeat = heartbeat;
    }
}

pub(super) fn raise_incarnation(record: &mut Record, by_millis: u64) {
    let millis = record.version.incarnation.unix_millis() + by_millis;
    let next = Timestamp::default().next(UnixTime::from_unix_millis(millis));
    record.version.incarnation = next.unwrap_or(record.version.incarnation);
}

pub(super) fn mark_as_left(record: &mut Record) {
    if let Some(ext) = &record.ext {
        let mut ext = (**ext).clone();
        ext.n += 1_000;
        ext.left = true;
        record.ext = Some(Arc::new(ext));
    }
}

impl Process for Liar {
    fn handle(&mut self, now: Instant, input: Input) -> Vec<Output> {
        let mut outputs = self.node.handle(now, input);
        for output in &mut outputs {
            match output {
                Output::Send { request, .. } => self.forge_request(request),
                Output::Reply { reply, .. } => self.forge_reply(reply),
                _ => {}
            }
        }
        outputs
    }

    fn deadline(&self) -> Instant {
        self.node.deadline()
    }

    fn speaks_as(&self) -> Option<Sender> {
        Some(self.node.sender())
    }

    fn id(&self) -> NodeId {
        self.node.id().clone()
    }

    fn lies(&self) -> bool {
        true
    }

    fn belief(&self, id: &NodeId) -> Option<Status> {
        self.node.status(id)
    }
}
