//! A model of a 0.40 node, as far as other nodes can tell.
//!
//! It compares heartbeats with its wall clock, accepts every status, relays dead members for ever, and ignores `ext`.
//! It sends one join request, and elects a leader when it starts. Tests use it to check that both releases work in one
//! mesh.

use super::process::Process;
use super::world::WALL_AT_START;
use crate::state_machine::node::{Input, Output, RequestId};
use crate::values::address::Url;
use crate::values::error::Invalid;
use crate::values::id::{MeshNames, Name, NodeId};
use crate::values::identity::Load;
use crate::values::message::{
    ClusterState, LeaveTarget, MemberUpdate, MeshRejection, MeshRequest, ReceivedReply, Reply,
    Sender, Status,
};
use crate::values::record::{NodeInfo, Record, Timestamp, Version};
use crate::values::rng::Rng;
use crate::values::time::{Instant, UnixTime};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

const ROUND: Duration = Duration::from_secs(2);
const HEARTBEATS: Duration = Duration::from_secs(5);
const SUSPECT_MILLIS: u64 = 15_000;
const DEAD_MILLIS: u64 = 30_000;

/// A node of release 0.40.
#[derive(Debug)]
pub struct OlderNode {
    id: NodeId,
    /// All nodes that it ever learned of, with their status. It never removes any.
    rows: BTreeMap<NodeId, MemberUpdate>,
    seed: Option<Url>,
    leader: Option<NodeId>,
    wall: UnixTime,
    rng: Rng,
    exchange: RequestId,
    next_round: Instant,
    next_heartbeats: Instant,
}

impl OlderNode {
    /// A node with this name, which is also its id. It advertises `url`, which may be `0.0.0.0`, and joins through
    /// `seed`.
    pub fn new(name: &str, url: &Url, seed: Option<Url>, rng_seed: u64) -> Self {
        let own = entry(name, name, url.clone(), WALL_AT_START);
        let id = own.record.id.clone();
        Self {
            rows: BTreeMap::from([(id.clone(), own)]),
            id,
            seed,
            leader: None,
            wall: WALL_AT_START,
            rng: Rng::from_seed(rng_seed),
            exchange: RequestId::default(),
            next_round: Instant::START,
            next_heartbeats: Instant::START,
        }
    }

    /// The leader that it recognizes.
    pub fn leader(&self) -> Option<&NodeId> {
        self.leader.as_ref()
    }

    fn own(&self) -> MemberUpdate {
        self.rows[&self.id].clone()
    }

    fn tick(&mut self, now: Instant, wall: UnixTime) -> Vec<Output> {
        self.wall = wall;
        let mut outputs = Vec::new();
        if let Some(seed) = self.seed.take() {
            self.refresh();
            let request = MeshRequest::Join(self.own());
            outputs.push(self.send(seed, request));
        }
        if now >= self.next_round {
            self.next_round = now + ROUND;
            self.refresh();
            self.age();
            let table: Vec<MemberUpdate> = self.rows.values().cloned().collect();
            outputs.extend(self.spread(|| MeshRequest::Gossip(table.clone().into())));
        }
        if now >= self.next_heartbeats {
            self.next_heartbeats = now + HEARTBEATS;
            let entry = self.own();
            let request = || MeshRequest::Heartbeat {
                entry: entry.clone(),
                ask: None,
            };
            outputs.extend(self.spread(request));
        }
        outputs
    }

    fn send(&mut self, to: Url, request: MeshRequest) -> Output {
        let exchange = self.exchange;
        self.exchange = exchange.next();
        Output::Send {
            exchange,
            from: Sender {
                id: self.id.clone(),
                mesh: MeshNames::default(),
                recipient: None,
            },
            to,
            request,
        }
    }

    fn spread(&mut self, request: impl Fn() -> MeshRequest) -> Vec<Output> {
        let own = self.own().record.info.url.clone();
        let others = self
            .rows
            .values()
            .filter(|row| row.record.id != self.id && row.status != Status::Dead);
        let urls = others.map(|row| row.record.info.url.clone());
        // With an unspecified address it would call itself.
        let urls = urls
            .filter(|url| *url != own && !url.is_unspecified())
            .collect();
        let chosen = self.rng.sample(urls, 3);
        chosen
            .into_iter()
            .map(|url| self.send(url, request()))
            .collect()
    }

    fn refresh(&mut self) {
        let wall = self.wall;
        let leads = self.leader.as_ref() == Some(&self.id);
        if let Some(own) = self.rows.get_mut(&self.id) {
            let mut record = Record::clone(&own.record);
            record.version.heartbeat =
                Timestamp::from_unix_millis(wall.unix_millis()).unwrap_or_default();
            own.record = Arc::new(record);
            own.status = Status::Alive;
            own.leader = leads;
        }
    }

    /// Updates the status of all nodes by the difference between its own clock and their heartbeats.
    fn age(&mut self) {
        for (id, row) in &mut self.rows {
            let heartbeat = row.record.version.heartbeat.unix_millis();
            let age = self.wall.unix_millis().saturating_sub(heartbeat);
            if *id != self.id && age > SUSPECT_MILLIS {
                row.status = if age > DEAD_MILLIS {
                    Status::Dead
                } else {
                    Status::Suspect
                };
            }
        }
    }

    fn merge(&mut self, entries: Vec<MemberUpdate>) {
        for entry in entries {
            let held = self.rows.get(&entry.record.id);
            let newer = held
                .is_none_or(|held| entry.record.version.heartbeat > held.record.version.heartbeat);
            if newer {
                self.take(entry);
            }
        }
    }

    /// Takes over an entry with its status, but without the fields that it does not know.
    fn take(&mut self, mut entry: MemberUpdate) {
        let mut record = Record::clone(&entry.record);
        record.ext = None;
        entry.record = Arc::new(record);
        if entry.status == Status::Left {
            entry.status = Status::Dead;
        }
        self.rows.insert(entry.record.id.clone(), entry);
    }

    fn elect(&mut self) {
        let alive = self.rows.values().filter(|row| row.status == Status::Alive);
        self.leader = alive.map(|row| row.record.id.clone()).max();
    }

    fn state(&self) -> Reply {
        Reply::State(ClusterState {
            table: self.rows.values().cloned().collect::<Vec<_>>().into(),
            leader: self.leader.clone(),
            version: 1,
        })
    }

    fn receive(&mut self, call: RequestId, request: MeshRequest) -> Output {
        let reply = match request {
            MeshRequest::State => self.state(),
            MeshRequest::Join(entry) => {
                self.take(entry);
                self.elect();
                self.state()
            }
            MeshRequest::Gossip(table) => {
                self.merge(table.entries);
                Reply::Gossip(self.rows.values().cloned().collect::<Vec<_>>().into())
            }
            MeshRequest::Heartbeat { entry, .. } => {
                self.take(entry);
                Reply::Heartbeat {
                    node: None,
                    asked: None,
                }
            }
            MeshRequest::Leave(LeaveTarget::Id(id)) => {
                self.rows.remove(&id);
                if self.leader.as_ref() == Some(&id) {
                    self.elect();
                }
                Reply::Leave
            }
            MeshRequest::Leave(LeaveTarget::Recipient) | MeshRequest::Rejoin => Reply::Leave,
            MeshRequest::Digest(_) | MeshRequest::Reconcile { .. } => {
                let unknown = Invalid::new("path", "not found");
                Reply::Refused(MeshRejection::Invalid(unknown))
            }
            MeshRequest::Election | MeshRequest::Vote { .. } => {
                self.elect();
                Reply::Election(self.leader.clone())
            }
        };
        Output::Reply { call, reply }
    }
}

impl Process for OlderNode {
    fn handle(&mut self, now: Instant, input: Input) -> Vec<Output> {
        match input {
            Input::Tick { wall } => self.tick(now, wall),
            Input::Receive { call, request, .. } => vec![self.receive(call, request)],
            Input::Answer {
                answer: Ok(ReceivedReply { reply, .. }),
                ..
            } => {
                match reply {
                    Reply::State(state) => {
                        self.merge(state.table.entries);
                        self.elect();
                    }
                    Reply::Gossip(table) => self.merge(table.entries),
                    _ => {}
                }
                Vec::new()
            }
            Input::Answer { .. } | Input::Command(_) => Vec::new(),
        }
    }

    fn deadline(&self) -> Instant {
        self.next_round.min(self.next_heartbeats)
    }

    fn speaks_as(&self) -> Option<Sender> {
        None
    }

    fn id(&self) -> NodeId {
        self.id.clone()
    }

    fn belief(&self, id: &NodeId) -> Option<Status> {
        self.rows.get(id).map(|row| row.status)
    }
}

/// A record as a 0.40 node writes it.
pub(super) fn entry(id: &str, name: &str, url: Url, wall: UnixTime) -> MemberUpdate {
    let record = Record {
        id: NodeId::new(id).expect("a test uses valid ids"),
        version: Version {
            incarnation: Timestamp::default().next(wall).unwrap_or_default(),
            heartbeat: Timestamp::from_unix_millis(wall.unix_millis()).unwrap_or_default(),
        },
        info: Arc::new(NodeInfo {
            name: Name::new(name).expect("a test uses valid names"),
            url,
            services: Vec::new(),
            agents: Vec::new(),
        }),
        load: Load::default(),
        ext: None,
    };
    MemberUpdate {
        record: Arc::new(record),
        status: Status::Alive,
        leader: false,
    }
}
