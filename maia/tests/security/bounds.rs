//! Limits on the resources that other nodes can use on a node.

use maia::message::{MemberUpdate, MeshRequest, Reply};
use maia::node::Node;
use maia::record::{NodeInfo, Record};
use maia::sim::Sim;
use maia::{Command, Config, Event, Identity, Instant, Label, Limits, Name, NodeId, Rng, UnixTime};
use maia::{
    message::{Sender, Status},
    node::{Input, Output},
    sim::{Process, WALL_AT_START},
};
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

const fn secs(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

/// A mesh with these limits, in which only `ana` runs.
fn single_node(limits: Limits) -> Sim {
    let config = Config {
        limits,
        ..Config::default()
    };
    let mut mesh = Sim::empty(1, config);
    mesh.start("ana", &[]);
    mesh.run_for(secs(3));
    mesh
}

fn member_limit(nodes: usize) -> Limits {
    Limits {
        nodes,
        ..Limits::default()
    }
}

/// Records of nodes that do not exist, each with its own address.
fn forged(ids: Range<usize>) -> Vec<MemberUpdate> {
    let url = |n: usize| format!("http://10.9.{}.{}:80", n / 250, n % 250);
    ids.map(|n| Sim::forged(&format!("f{n}"), &url(n)))
        .collect()
}

/// Sends gossip to `ana`. Returns how many other nodes it lists afterwards, and how many ids it rejected.
fn send_gossip(mesh: &mut Sim, entries: Vec<MemberUpdate>) -> (usize, u64) {
    let rejected_ids = |mesh: &Sim| {
        let counters = node(mesh, "ana").counters();
        counters.rationed + counters.crowded_out
    };
    let before = rejected_ids(mesh);
    mesh.inject("ana", None, MeshRequest::Gossip(entries.into()));
    mesh.run_for(Duration::from_millis(50));
    (node(mesh, "ana").rows(), rejected_ids(mesh) - before)
}

fn node<'a>(mesh: &'a Sim, name: &str) -> &'a Node {
    mesh.node(name).expect("it runs")
}

/// An entry with a record of this size.
fn entry_of_size(bytes: usize) -> MemberUpdate {
    let entry = Sim::forged("big", "http://10.9.9.9:80");
    let agents = agents_of_size(bytes - entry.record.size_bytes());
    let record = Record {
        info: Arc::new(NodeInfo {
            agents,
            ..(*entry.record.info).clone()
        }),
        ..(*entry.record).clone()
    };
    assert_eq!(record.size_bytes(), bytes);
    MemberUpdate {
        record: Arc::new(record),
        ..entry
    }
}

/// Agents that make a record larger by this size. Each takes three bytes more than its name.
fn agents_of_size(mut bytes: usize) -> Vec<Label> {
    let mut agents = Vec::new();
    while bytes > 0 {
        // The rest must be large enough for one more agent.
        let length = if bytes > 110 { 60 } else { bytes / 2 - 3 };
        let length = if bytes <= 67 { bytes - 3 } else { length };
        agents.push(Label::new(&"a".repeat(length)).expect("a valid label"));
        bytes -= length + 3;
    }
    agents
}

#[test]
fn unknown_ids_beyond_the_burst_limit_are_rejected() {
    let mut mesh = single_node(Limits::default());
    assert_eq!(send_gossip(&mut mesh, forged(0..1_025)), (1_024, 1));
}

#[test]
fn unknown_ids_beyond_the_rate_limit_are_rejected() {
    let limits = Limits {
        new_ids_per_second: 10,
        new_ids_burst: 20,
        ..Limits::default()
    };
    let mut mesh = single_node(limits);
    assert_eq!(send_gossip(&mut mesh, forged(0..20)), (20, 0));
    mesh.run_for(Duration::from_millis(950));
    let (rows, rejected_ids) = send_gossip(&mut mesh, forged(20..60));
    assert_eq!((rows, rejected_ids), (30, 30), "10 more ids after a second");
}

#[test]
fn unverified_members_fill_at_most_half_of_the_member_list() {
    let mut mesh = single_node(member_limit(10));
    assert_eq!(send_gossip(&mut mesh, forged(0..6)), (5, 1));
}

#[test]
fn unverified_members_that_do_not_answer_are_removed_after_a_minute() {
    let mut mesh = single_node(Limits::default());
    assert_eq!(send_gossip(&mut mesh, forged(0..1_000)), (1_000, 0));
    mesh.run_for(secs(62));
    assert_eq!(node(&mesh, "ana").rows(), 0);
}

#[test]
fn verified_members_replace_unverified_ones_in_a_full_member_list() {
    let config = Config {
        limits: member_limit(5),
        ..Config::default()
    };
    let mut mesh = Sim::empty(2, config);
    for name in ["ana", "bob", "cid"] {
        mesh.start(name, if name == "ana" { &[] } else { &["ana"] });
    }
    mesh.run_for(secs(10));
    assert_eq!(
        send_gossip(&mut mesh, forged(0..3)),
        (4, 1),
        "the member list is full"
    );
    mesh.start("dan", &["bob"]);
    mesh.start("eve", &["cid"]);
    mesh.run_for(secs(8));
    assert_eq!(
        (node(&mesh, "ana").rows(), node(&mesh, "ana").present()),
        (4, 4)
    );
    assert!(mesh.is_whole(), "{:#?}", mesh.events());
}

#[test]
fn a_full_member_list_rejects_a_new_member() {
    let config = Config {
        limits: member_limit(3),
        ..Config::default()
    };
    let mut mesh = Sim::empty(3, config);
    for name in ["ana", "bob", "cid"] {
        mesh.start(name, if name == "ana" { &[] } else { &["ana"] });
    }
    mesh.run_for(secs(10));
    assert!(mesh.is_whole());
    let before = node(&mesh, "ana").counters().crowded_out;
    mesh.start("dan", &["ana"]);
    for _ in 0..60 {
        mesh.run_for(secs(1));
        for name in ["ana", "bob", "cid"] {
            assert_eq!(node(&mesh, name).rows(), 2);
            assert_eq!(mesh.belief(name, "dan"), None);
        }
    }
    assert!(node(&mesh, "ana").counters().crowded_out > before);
}

fn small_mesh(seed: u64) -> Sim {
    let config = Config {
        limits: member_limit(6),
        ..Config::default()
    };
    let mut mesh = Sim::empty(seed, config);
    mesh.start("ana", &[]);
    mesh.run_for(secs(3));
    mesh
}

/// `ana` probes the new node. Once verified, it replaces an unverified member.
#[test]
fn a_node_joins_within_a_round_despite_many_unverified_members() {
    let mut mesh = small_mesh(1);
    assert_eq!(send_gossip(&mut mesh, forged(0..3)), (3, 0));
    mesh.start("bob", &["ana"]);
    mesh.run_for(secs(2));
    assert_eq!(node(&mesh, "ana").present(), 1);
}

#[test]
fn a_node_joins_during_a_flood_of_forged_ids() {
    let mut mesh = small_mesh(2);
    mesh.start("bob", &["ana"]);
    for wave in 0..200 {
        let forged = forged(wave * 10..wave * 10 + 10);
        mesh.inject("ana", None, MeshRequest::Gossip(forged.into()));
        mesh.run_for(Duration::from_millis(100));
    }
    assert!(mesh.is_whole(), "{:#?}", mesh.events());
}

#[test]
fn a_node_joins_after_forged_ids_used_up_the_rate_limit() {
    let limits = Limits {
        new_ids_burst: 3,
        new_ids_per_second: 1,
        ..Limits::default()
    };
    let mut mesh = single_node(limits);
    send_gossip(&mut mesh, forged(0..30));
    mesh.start("bob", &["ana"]);
    mesh.run_for(secs(20));
    assert!(mesh.is_whole(), "{:#?}", mesh.events());
}

#[test]
fn a_command_that_makes_the_record_too_long_is_rejected() {
    let mut mesh = Sim::new(4, &["ana", "bob"]);
    mesh.run_for(secs(20));
    let agents = |mesh: &Sim| {
        let view = node(mesh, "ana").view();
        view.members[0].record().info.agents.clone()
    };
    let before = agents(&mesh);
    let many = (0..400).map(|n| Label::new(&format!("agent-number-{n:08}")).expect("a label"));
    mesh.command("ana", Command::Agents(many.collect()));
    mesh.run_for(secs(5));
    assert_eq!(agents(&mesh), before);
    let rejected = |event: &Event| matches!(event, Event::CommandRejected(reason) if reason.field() == "agents");
    assert!(
        mesh.events()
            .iter()
            .any(|reported| rejected(&reported.event))
    );
    assert!(mesh.is_whole());
}

#[test]
fn an_oversized_record_is_rejected_in_a_join_and_skipped_in_gossip() {
    let most = Limits::default().record_bytes;
    let mut mesh = single_node(Limits::default());
    let fits = mesh.inject("ana", None, MeshRequest::Join(entry_of_size(most)));
    mesh.run_for(Duration::from_millis(50));
    assert!(matches!(mesh.reply(fits), Some(Reply::State(_))));
    let too_long = mesh.inject("ana", None, MeshRequest::Join(entry_of_size(most + 1)));
    mesh.run_for(Duration::from_millis(50));
    let Some(Reply::Refused(refusal)) = mesh.reply(too_long) else {
        panic!("the oversized record was accepted");
    };
    assert!(refusal.to_string().contains("8193 bytes"), "{refusal}");
    assert_eq!(node(&mesh, "ana").counters().refused_requests, 1);

    let with_valid_record = vec![
        entry_of_size(most + 1),
        Sim::forged("x", "http://10.9.9.8:80"),
    ];
    mesh.inject("ana", None, MeshRequest::Gossip(with_valid_record.into()));
    mesh.run_for(Duration::from_millis(50));
    assert_eq!(node(&mesh, "ana").counters().skipped_records, 1);
}

#[test]
fn a_node_whose_own_record_is_one_byte_too_long_does_not_start() {
    let start = |record_bytes: usize, agents: usize| {
        let config = Config {
            limits: Limits {
                record_bytes,
                ..Limits::default()
            },
            ..Config::default()
        };
        let url = "http://10.0.0.1:80".parse().expect("a URL");
        let id = NodeId::new("ana").expect("an id");
        let me = Identity {
            agents: agents_of_size(agents),
            ..Identity::new(id, Name::new("ana").expect("a name"), url)
        };
        let wall = UnixTime::from_unix_millis(1_800_000_000_000);
        Node::new(config, me, Instant::START, wall, Rng::from_seed(1))
    };
    let size = |node: Node| node.view().members[0].record().size_bytes();
    // Neither limit leaves room for the optional field of the election.
    let bare = size(start(500, 0).expect("a short record"));
    assert_eq!(start(8_192, 8_192 - bare).map(size), Ok(8_192));
    let error = start(8_192, 8_193 - bare).expect_err("a record of 8193 bytes");
    assert_eq!(error.field(), "agents");
    assert!(error.reason().contains("8193 bytes"), "{error}");
}

#[test]
fn the_number_of_tombstones_is_limited() {
    let config = Config {
        limits: Limits {
            remembered: 3,
            ..Limits::default()
        },
        ..Config::default()
    };
    let mut mesh = Sim::empty(4, config);
    mesh.start("ana", &[]);
    for n in 0..5 {
        mesh.start(&format!("n{n}"), &["ana"]);
    }
    mesh.run_for(secs(10));
    for n in 0..5 {
        mesh.leave(&format!("n{n}"));
        mesh.run_for(secs(5));
        assert!(node(&mesh, "ana").remembered() <= 3);
    }
    mesh.run_for(secs(120));
    assert_eq!(
        (node(&mesh, "ana").rows(), node(&mesh, "ana").remembered()),
        (0, 3)
    );
}

/// A node that records the size of its largest message.
#[derive(Debug)]
struct Measured {
    node: Node,
    largest: Arc<AtomicUsize>,
}

impl Process for Measured {
    fn handle(&mut self, now: Instant, input: Input) -> Vec<Output> {
        let outputs = self.node.handle(now, input);
        for output in &outputs {
            let bytes = match output {
                Output::Send { request, .. } => {
                    maia::wire::codec::encode_request(request).body().len()
                }
                Output::Reply { reply, .. } => maia::wire::codec::encode_reply(reply).body().len(),
                _ => 0,
            };
            self.largest.fetch_max(bytes, Ordering::Relaxed);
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

    fn as_node(&self) -> Option<&Node> {
        Some(&self.node)
    }

    fn belief(&self, id: &NodeId) -> Option<Status> {
        self.node.status(id)
    }
}

/// A datagram transport cannot send larger messages. Without the limit, the seed of 150 nodes answers with 50 kB.
#[test]
fn no_message_is_larger_than_the_limit_and_the_mesh_still_forms() {
    const NODES: usize = 150;
    let config = Config {
        max_message_bytes: 32_000,
        ..Config::default()
    };
    let mut mesh = Sim::empty(5, config.clone());
    mesh.reserve("ana");
    let me = Identity::new(
        NodeId::new("ana").expect("an id"),
        Name::new("ana").expect("a name"),
        mesh.url("ana"),
    );
    let seed = Node::new(config, me, Instant::START, WALL_AT_START, Rng::from_seed(1));
    let largest = Arc::new(AtomicUsize::new(0));
    let seed = Measured {
        node: seed.expect("valid settings"),
        largest: Arc::clone(&largest),
    };
    mesh.place("ana", seed);
    for n in 1..NODES {
        mesh.start(&format!("n{n}"), &["ana"]);
    }
    let is_known = |n: usize| move |mesh: &Sim| node(mesh, &format!("n{n}")).present() == NODES - 1;
    for n in 1..NODES {
        assert!(mesh.run_until(secs(20), is_known(n)).is_some(), "n{n}");
    }
    let largest = largest.load(Ordering::Relaxed);
    assert!((8_000..=32_000).contains(&largest), "{largest} bytes");
}

mod on_the_wire {
    use maia::Invalid;
    use maia::message::{MemberList, MeshRequest};
    use maia::wire::Endpoint;
    use maia::wire::codec::decode_request;

    fn decode_gossip(body: &str) -> Result<MemberList, Invalid> {
        match decode_request(Endpoint::Gossip, None, body.as_bytes())? {
            MeshRequest::Gossip(table) => Ok(table),
            other => panic!("not gossip: {other:?}"),
        }
    }

    fn list(item: &str, count: usize) -> String {
        vec![item; count].join(",")
    }

    fn record(agents: &str) -> String {
        format!(
            r#"{{"node_id":"a","name":"a","url":"http://a:1","joined_at":1,"last_heartbeat":1,"agents":[{agents}]}}"#
        )
    }

    /// A decoded member list takes far more memory than its JSON text.
    #[test]
    fn a_member_list_with_too_many_records_is_rejected() {
        let member_list = |count| format!("{{\"nodes\":[{}]}}", list("1", count));
        let read = decode_gossip(&member_list(32_768)).expect("within the limit");
        assert_eq!((read.entries.len(), read.invalid.len()), (0, 32_768));
        let error = decode_gossip(&member_list(32_769)).expect_err("one record too many");
        assert!(error.field().contains("nodes"), "{error}");
        assert!(error.reason().contains("at most 32768"), "{error}");
    }

    #[test]
    fn the_decoder_skips_an_oversized_record() {
        let oversized = record(&list("\"a\"", 16_500));
        assert!(oversized.len() > 65_536);
        let read = decode_gossip(&format!("{{\"nodes\":[{oversized},{}]}}", record("\"a\"")))
            .expect("a member list");
        assert_eq!((read.entries.len(), read.invalid.len()), (1, 1));
        assert!(read.invalid[0].reason().contains("at most 65536"));
    }

    #[test]
    fn a_member_list_with_too_many_agents_is_rejected() {
        let one = record(&list("\"a\"", 16_000));
        let member_list = |count| format!("{{\"nodes\":[{}]}}", list(&one, count));
        assert!(decode_gossip(&member_list(16)).is_ok());
        let error = decode_gossip(&member_list(17)).expect_err("too many agents");
        assert!(error.reason().contains("at most 262144"), "{error}");
    }

    #[test]
    fn a_reconcile_request_for_too_many_members_is_rejected() {
        let reconcile = |count| {
            let body = format!("{{\"nodes\":[],\"wanted\":[{}]}}", list("7", count));
            decode_request(Endpoint::Reconcile, None, body.as_bytes())
        };
        assert!(reconcile(65_536).is_ok());
        let error = reconcile(65_537).expect_err("one member too many");
        assert!(error.field().contains("wanted"), "{error}");
    }
}
