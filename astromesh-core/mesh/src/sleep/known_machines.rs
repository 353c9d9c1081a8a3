//! The machines that this node has met, and what it must know to wake them.

pub use crate::members::announced::{is_alive, machine_of};

use crate::events::unix_seconds;
use crate::members::announced::{CARDS, asleep_since, drain_status};
use crate::members::departures::is_forgotten;
use astromesh_core::api::NodeServers;
use astromesh_core::storage::{NodeFolder, StateFile};
use maia::NodeId;
use maia::view::{Member, View};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

const FILE: &str = "machines.json";

/// The most machines that it remembers.
const MAX_MACHINES: usize = 256;

/// The longest list of model servers that is kept of a machine which is asleep. A hundred models take 50 KB.
const MAX_LIST_BYTES: usize = 256 * 1_024;

/// How old the time of the last meeting in the file may be.
const SAVED_WITHIN: u64 = 60 * 60;

/// The other machines that this node has met, by their ids. The file has them also after a restart.
#[derive(Debug, Default)]
pub struct KnownMachines {
    known: Mutex<BTreeMap<String, KnownMachine>>,
    file: StateFile<BTreeMap<String, KnownMachine>>,
}

/// The times are unix seconds.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct KnownMachine {
    /// The name of its node.
    pub name: String,
    first_seen: u64,
    last_seen: u64,
    /// The addresses of its network cards, as [`wake_on_lan`](crate::sleep::wake_on_lan) writes them. Empty if it has not said them.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub cards: String,
    /// Absent if it is awake, or off without having said so.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub asleep: Option<Asleep>,
}

/// What a machine said before it fell asleep.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct Asleep {
    /// When that was, by its own clock, which may be wrong.
    announced: u64,
    since: u64,
    /// The id that its node had.
    pub node_id: String,
    /// Where its node was.
    pub url: String,
    /// The model servers of its node. `None` if somebody has drained it: requests do not wake it then.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub servers: Option<NodeServers>,
}

impl Asleep {
    /// For how many seconds it has been asleep.
    pub fn seconds(&self) -> u64 {
        now().saturating_sub(self.since)
    }
}

/// The model servers in the list of a node. `None` if it has none, or the list is too long to be stored.
fn models_of(servers: &NodeServers) -> Option<NodeServers> {
    let mut servers = NodeServers {
        agents: Vec::new(),
        asleep: true,
        ..servers.clone().without_load()
    };
    for server in &mut servers.models {
        server.unloaded = server.models.iter().map(|model| model.id.clone()).collect();
    }
    let bytes = serde_json::to_vec(&servers).map_or(usize::MAX, |text| text.len());
    (!servers.models.is_empty() && bytes <= MAX_LIST_BYTES).then_some(servers)
}

fn now() -> u64 {
    unix_seconds() as u64
}

impl KnownMachines {
    /// Those in the folder of the node, which is kept current.
    pub(crate) fn load(folder: &NodeFolder) -> Self {
        let (file, stored) = folder.state_file(FILE, "the known machines");
        let known = Mutex::new(stored.ok().unwrap_or_default());
        Self { known, file }
    }

    /// Stores which machines are in the mesh, and which are asleep. `servers` returns the last list of model servers of a node.
    pub(crate) fn meet(&self, view: &View, servers: impl Fn(&NodeId) -> Option<Arc<NodeServers>>) {
        let (mut known, now) = (self.known.lock(), now());
        let mut has_changed = false;
        let members = view.members.iter().filter(|member| !member.is_local);
        // A machine that has started again is also there with the id that it had before.
        let (asleep, awake): (Vec<_>, Vec<_>) = members.partition(|it| asleep_since(it).is_some());
        let (mut awake_machines, mut awake_names) = (BTreeSet::new(), BTreeSet::new());
        for member in awake.into_iter().filter(|member| is_alive(member)) {
            let Some(id) = machine_of(member) else {
                continue;
            };
            let (id, name) = (id.to_string(), member.name().as_str());
            awake_machines.insert(id.clone());
            awake_names.insert(name);
            let machine = known.entry(id).or_insert_with(|| KnownMachine::new(now));
            let cards = member.metadata().get(CARDS).unwrap_or_default();
            if machine.name != name
                || machine.last_seen + SAVED_WITHIN < now
                || machine.cards != cards
                || machine.asleep.is_some()
            {
                has_changed = true;
                name.clone_into(&mut machine.name);
                machine.last_seen = now;
                cards.clone_into(&mut machine.cards);
                machine.asleep = None;
            }
        }
        let is_listed = |member: &&Member| member.confirmed && !view.is_forgotten(member.url());
        for member in asleep.into_iter().filter(is_listed) {
            let id = machine_of(member).map(|id| id.to_string());
            let Some(id) = id.filter(|id| !awake_machines.contains(id)) else {
                continue;
            };
            let announced = asleep_since(member).unwrap_or_default();
            let machine = known.entry(id).or_insert_with(|| KnownMachine::new(now));
            let last = machine
                .asleep
                .take()
                .filter(|last| last.announced == announced);
            let is_new = last.is_none();
            let mut asleep = last.unwrap_or_else(|| Asleep {
                announced,
                since: now,
                node_id: member.id().to_string(),
                url: member.url().to_string(),
                servers: None,
            });
            if asleep.servers.is_none() && drain_status(member).is_none() {
                asleep.servers = servers(member.id()).and_then(|servers| models_of(&servers));
                has_changed |= asleep.servers.is_some();
            }
            machine.asleep = Some(asleep);
            if is_new {
                has_changed = true;
                member.name().as_str().clone_into(&mut machine.name);
                machine.last_seen = now;
            }
        }
        for machine in known.values_mut() {
            let Some(asleep) = &machine.asleep else {
                continue;
            };
            // A machine that was installed anew has another id.
            if awake_names.contains(&*machine.name) || is_forgotten(&asleep.url, view) {
                has_changed = true;
                machine.asleep = None;
            }
        }
        while known.len() > MAX_MACHINES {
            let oldest = known.iter().min_by_key(|(_, machine)| machine.last_seen);
            let oldest = oldest.map(|(id, _)| id.clone());
            oldest.and_then(|id| known.remove(&id));
        }
        if has_changed {
            self.file.set(&known);
        }
    }

    /// Whether a machine is asleep.
    pub fn is_any_asleep(&self) -> bool {
        let known = self.known.lock();
        known.values().any(|machine| machine.asleep.is_some())
    }

    /// The machines that are asleep, each with its id.
    pub fn asleep(&self) -> Vec<(String, KnownMachine)> {
        let known = self.known.lock();
        let asleep = known.iter().filter(|(_, machine)| machine.asleep.is_some());
        asleep
            .map(|(id, machine)| (id.clone(), machine.clone()))
            .collect()
    }

    /// All of them, by their ids.
    pub fn all(&self) -> BTreeMap<String, KnownMachine> {
        self.known.lock().clone()
    }

    /// Forgets that the machine of this node is asleep, and returns its name. The machine stays known, because it still has the key.
    pub(crate) fn forget_sleep(&self, node: &NodeId) -> Option<String> {
        let mut known = self.known.lock();
        let machine = known.values_mut().find(|machine| {
            let asleep = machine.asleep.as_ref();
            asleep.is_some_and(|asleep| asleep.node_id == node.as_str())
        })?;
        machine.asleep = None;
        let name = machine.name.clone();
        self.file.set(&known);
        Some(name)
    }

    /// Forgets machines that are in the mesh no more.
    pub fn forget(&self, ids: &[String]) {
        let mut known = self.known.lock();
        known.retain(|id, _| !ids.contains(id));
        self.file.set(&known);
    }
}

impl KnownMachine {
    fn new(now: u64) -> Self {
        Self {
            name: String::new(),
            first_seen: now,
            last_seen: 0,
            cards: String::new(),
            asleep: None,
        }
    }

    /// How long this node has known it.
    pub fn known_for(&self) -> Duration {
        Duration::from_secs(now().saturating_sub(self.first_seen))
    }
}
