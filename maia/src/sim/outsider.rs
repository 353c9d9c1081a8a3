//! A program without the key of the mesh that sends requests to all its nodes.

use super::liar::{mark_as_left, raise_heartbeat, raise_incarnation};
use super::older;
use super::process::Process;
use super::world::WALL_AT_START;
use crate::state_machine::node::{Input, Output, RequestId};
use crate::values::address::Url;
use crate::values::id::{MeshNames, NodeId};
use crate::values::message::{Digest, LeaveTarget, MemberUpdate, MeshRequest, Sender, Status};
use crate::values::record::Record;
use crate::values::rng::Rng;
use crate::values::time::Instant;
use std::sync::Arc;
use std::time::Duration;

/// The pause between two requests.
const PAUSE: Duration = Duration::from_millis(100);

/// Knows the ids and addresses of all members, and sends every kind of request: in its own name and in the names of
/// members, about itself, about members, and about nodes that do not exist.
#[derive(Debug)]
pub struct Outsider {
    url: Url,
    members: Vec<(NodeId, Url)>,
    rng: Rng,
    exchange: RequestId,
    next: Instant,
}

impl Outsider {
    /// An outsider at `url` that knows these members, at least one.
    pub fn new(url: Url, members: Vec<(NodeId, Url)>, rng_seed: u64) -> Self {
        Self {
            url,
            members,
            rng: Rng::from_seed(rng_seed),
            exchange: RequestId::default(),
            next: Instant::START,
        }
    }

    fn member(&mut self) -> (NodeId, Url) {
        self.members[self.rng.below(self.members.len())].clone()
    }

    fn request(&mut self) -> MeshRequest {
        let entry = self.forge();
        let table = vec![entry.clone(), self.forge(), self.forge()].into();
        let (id, _) = self.member();
        match self.rng.below(9) {
            0 => MeshRequest::Join(entry),
            1 => MeshRequest::Gossip(table),
            2 => MeshRequest::Reconcile {
                table,
                wanted: Vec::new(),
            },
            3 => MeshRequest::Heartbeat { entry, ask: None },
            4 => MeshRequest::Heartbeat {
                entry,
                ask: Some(id),
            },
            5 => MeshRequest::Digest(Digest::default()),
            6 => MeshRequest::Leave(LeaveTarget::Id(id)),
            7 => MeshRequest::Leave(LeaveTarget::Recipient),
            _ => MeshRequest::State,
        }
    }

    fn forge(&mut self) -> MemberUpdate {
        let (id, url) = self.member();
        let (id, url) = match self.rng.below(4) {
            0 => (self.id(), self.url.clone()),
            1 => (id, self.url.clone()),
            2 => (self.id(), url),
            _ => (id, url),
        };
        let mut entry = older::entry(id.as_str(), id.as_str(), url, WALL_AT_START);
        let mut record = Record::clone(&entry.record);
        let millis = self.rng.below(86_400_000) as u64;
        match self.rng.below(3) {
            0 => raise_heartbeat(&mut record, millis),
            1 => raise_incarnation(&mut record, millis),
            _ => mark_as_left(&mut record),
        }
        entry.record = Arc::new(record);
        entry
    }
}

impl Process for Outsider {
    fn handle(&mut self, now: Instant, input: Input) -> Vec<Output> {
        if !matches!(input, Input::Tick { .. }) {
            return Vec::new();
        }
        self.next = now + PAUSE;
        self.exchange = self.exchange.next();
        let (claimed, to) = self.member();
        let id = if self.rng.chance(0.5) {
            claimed
        } else {
            self.id()
        };
        vec![Output::Send {
            exchange: self.exchange,
            from: Sender {
                id,
                mesh: MeshNames::default(),
                recipient: None,
            },
            to,
            request: self.request(),
        }]
    }

    fn deadline(&self) -> Instant {
        self.next
    }

    fn speaks_as(&self) -> Option<Sender> {
        Some(Sender {
            id: self.id(),
            mesh: MeshNames::default(),
            recipient: None,
        })
    }

    fn id(&self) -> NodeId {
        NodeId::new("outsider").expect("a valid id")
    }

    fn has_key(&self) -> bool {
        false
    }

    fn belief(&self, _: &NodeId) -> Option<Status> {
        None
    }
}
