//! Nodes of foca in a simulated network that follows the rules of `maia::sim`. They use foca's codec.

use crate::simulated_mesh::{Settings, SimulatedMesh, StatusReport};
use benches::grouped;
use foca::{
    Config, Foca, NoCustomBroadcast, Notification, PeriodicParams, PostcardCodec, Runtime, Timer,
};
use maia::Rng;
use rand::SeedableRng;
use rand::rngs::SmallRng;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::num::{NonZeroU8, NonZeroU32, NonZeroUsize};
use std::time::Duration;

/// The identity of a node: its place, and a number that changes when it joins again after it was called dead.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct FocaId {
    /// As long as an address.
    place: [u8; 6],
    life: u16,
}

type FocaNode = Foca<FocaId, PostcardCodec, SmallRng, NoCustomBroadcast>;

pub(crate) struct FocaMesh {
    nodes: Vec<Option<FocaNode>>,
    simulation: Simulation,
    config: Config,
    seed: u64,
}

/// The simulation without the nodes.
struct Simulation {
    now: Duration,
    /// By time, and by a number that keeps the order of events at the same time.
    planned: BTreeMap<(Duration, u64), (usize, SimulatedEvent)>,
    sequence: u64,
    rng: Rng,
    loss: f64,
    /// The first node of the second half, if the mesh is partitioned.
    cut: Option<usize>,
    bytes: u64,
    reports: Vec<StatusReport>,
}

enum SimulatedEvent {
    Message(Vec<u8>),
    Timer(Timer<FocaId>),
}

/// Handles the outputs of one node.
struct Outputs<'a> {
    simulation: &'a mut Simulation,
    place: usize,
}

/// Returns foca's own settings for a local network.
pub(crate) fn lan_config(nodes: usize) -> Config {
    let size = u32::try_from(nodes).ok().and_then(NonZeroU32::new);
    Config::new_lan(size.expect("a mesh has a node"))
}

/// Returns settings with which foca may send as much as `maia`: in one message, and in an idle mesh.
pub(crate) fn same_budget_config(nodes: usize) -> Config {
    let max_bytes = maia::Config::default().max_message_bytes;
    let periodic = |frequency, members| {
        let num_members = NonZeroUsize::new(members).expect("at least one member");
        Some(PeriodicParams {
            frequency,
            num_members,
        })
    };
    // The answer to an announcement lists all members, and repairs what gossip has missed. Announcements get the idle traffic of
    // `maia` that foca's probes leave over. A test compares the traffic of the two.
    let announcement_bytes = 16.0 + 9.0 * nodes as f64;
    let spare_bytes_per_second = 530.0 + 0.8 * nodes as f64;
    let announce_interval = Duration::from_secs_f64(announcement_bytes / spare_bytes_per_second);
    Config {
        // foca counts the members of a packet in a `u16`. At 9 bytes a member, this size cannot overflow it.
        max_packet_size: NonZeroUsize::new(max_bytes).expect("a message has bytes"),
        periodic_announce: periodic(announce_interval, 1),
        // These are 64 B/s while members are down. `maia` sends more to lost addresses: two HTTP requests in each round.
        periodic_announce_to_down_members: periodic(Duration::from_millis(500), 2),
        // A node misses an update with a probability of about e^-20. With the 12 of `new_lan`, a few of the million pairs in a mesh of
        // 1,024 nodes would wait for an announcement.
        max_transmissions: NonZeroU8::new(20).expect("not zero"),
        ..lan_config(nodes)
    }
}

/// Returns the settings that decide the figures.
pub(crate) fn settings(config: &Config) -> Settings {
    let seconds = |time: Duration| format!("{} s", (time.as_secs_f64() * 10.0).round() / 10.0);
    let periodic = |params: &Option<PeriodicParams>| match params {
        Some(params) => format!("{} every {}", params.num_members, seconds(params.frequency)),
        None => "off".to_owned(),
    };
    let bytes = grouped(config.max_packet_size.get() as u64);
    vec![
        ("max_packet_size", format!("{bytes} B")),
        ("max_transmissions", config.max_transmissions.to_string()),
        ("periodic_gossip", periodic(&config.periodic_gossip)),
        ("periodic_announce", periodic(&config.periodic_announce)),
        (
            "periodic_announce_to_down_members",
            periodic(&config.periodic_announce_to_down_members),
        ),
        (
            "notify_down_members",
            config.notify_down_members.to_string(),
        ),
        ("probe_period", seconds(config.probe_period)),
        (
            "suspect_to_down_after",
            seconds(config.suspect_to_down_after),
        ),
    ]
}

impl FocaId {
    fn first(place: usize) -> Self {
        let [.., a, b, c, d, e, f] = place.to_be_bytes();
        let place = [a, b, c, d, e, f];
        Self { place, life: 0 }
    }

    fn place(&self) -> usize {
        self.place
            .iter()
            .fold(0, |place, byte| place << 8 | usize::from(*byte))
    }
}

impl foca::Identity for FocaId {
    type Addr = [u8; 6];

    fn renew(&self) -> Option<Self> {
        let life = self.life.wrapping_add(1);
        Some(Self {
            life,
            ..self.clone()
        })
    }

    fn addr(&self) -> Self::Addr {
        self.place
    }

    fn win_addr_conflict(&self, adversary: &Self) -> bool {
        self.life > adversary.life
    }
}

impl Simulation {
    fn plan(&mut self, after: Duration, node: usize, event: SimulatedEvent) {
        self.sequence += 1;
        let at = (self.now + after, self.sequence);
        self.planned.insert(at, (node, event));
    }
}

impl Runtime<FocaId> for Outputs<'_> {
    fn notify(&mut self, notification: Notification<'_, FocaId>) {
        let (id, is_dead) = match notification {
            Notification::MemberDown(id) => (id, true),
            // The node learned that others call it dead, and joined again.
            Notification::Rejoin(id) => (id, false),
            _ => return,
        };
        let (at, about) = (self.simulation.now, id.place());
        self.simulation
            .reports
            .push(StatusReport { at, about, is_dead });
    }

    fn send_to(&mut self, to: FocaId, data: &[u8]) {
        let (from, to, simulation) = (self.place, to.place(), &mut *self.simulation);
        simulation.bytes += data.len() as u64;
        let is_cut = simulation.cut.is_some_and(|cut| (from < cut) != (to < cut));
        if is_cut || simulation.rng.chance(simulation.loss) {
            return;
        }
        let delay = Duration::from_micros(500 + simulation.rng.below(1_000) as u64);
        simulation.plan(delay, to, SimulatedEvent::Message(data.to_vec()));
    }

    fn submit_after(&mut self, timer: Timer<FocaId>, after: Duration) {
        self.simulation
            .plan(after, self.place, SimulatedEvent::Timer(timer));
    }
}

impl FocaMesh {
    pub(crate) fn new(config: Config, nodes: usize, seed: u64) -> Self {
        Self {
            nodes: (0..nodes).map(|_| None).collect(),
            simulation: Simulation {
                now: Duration::ZERO,
                planned: BTreeMap::new(),
                sequence: 0,
                rng: Rng::from_seed(seed),
                loss: 0.0,
                cut: None,
                bytes: 0,
                reports: Vec::new(),
            },
            config,
            seed,
        }
    }
}

impl SimulatedMesh for FocaMesh {
    fn now(&self) -> Duration {
        self.simulation.now
    }

    fn run_for(&mut self, time: Duration) {
        let end = self.simulation.now + time;
        while let Some(next) = self.simulation.planned.first_entry() {
            let at = next.key().0;
            if at > end {
                break;
            }
            let (place, event) = next.remove();
            self.simulation.now = at;
            let simulation = &mut self.simulation;
            let Some(node) = &mut self.nodes[place] else {
                continue;
            };
            // foca drops messages that it rejects, so errors are ignored.
            _ = match event {
                SimulatedEvent::Message(data) => {
                    node.handle_data(&data, Outputs { simulation, place })
                }
                SimulatedEvent::Timer(timer) => {
                    node.handle_timer(timer, Outputs { simulation, place })
                }
            };
        }
        self.simulation.now = end;
    }

    fn start(&mut self, place: usize) {
        let rng = SmallRng::seed_from_u64(self.seed ^ (place as u64 + 1));
        let mut node = Foca::new(
            FocaId::first(place),
            self.config.clone(),
            rng,
            PostcardCodec,
        );
        if place > 0 {
            let simulation = &mut self.simulation;
            let announced = node.announce(FocaId::first(0), Outputs { simulation, place });
            announced.expect("an announcement fits into a packet");
        }
        self.nodes[place] = Some(node);
    }

    fn crash(&mut self, node: usize) -> Duration {
        self.nodes[node] = None;
        self.simulation.now
    }

    fn is_whole(&self) -> bool {
        let others = self.nodes.iter().flatten().count() - 1;
        let runs = |id: &FocaId| self.nodes[id.place()].is_some();
        let sees_all = |node: &FocaNode| {
            let mut members = node.iter_members();
            node.num_members() == others && members.all(|member| runs(member.id()))
        };
        self.nodes.iter().flatten().all(sees_all)
    }

    fn bytes(&mut self) -> u64 {
        self.simulation.bytes
    }

    fn change_load(&mut self, _: usize, _: &mut Rng) -> bool {
        false
    }

    fn lose(&mut self, part: f64) {
        self.simulation.loss = part;
    }

    fn cut(&mut self, before: Option<usize>) {
        self.simulation.cut = before;
    }

    fn take_reports(&mut self) -> Vec<StatusReport> {
        std::mem::take(&mut self.simulation.reports)
    }
}
