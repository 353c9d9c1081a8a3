//! Forged messages from unknown senders add no member, change no address and use limited resources.

use maia::message::{MemberList, MeshRequest, Reply};
use maia::record::{Extension, HeartbeatSchedule, Record, Timestamp};
use maia::sim::Sim;
use maia::{Config, Event, Instant, Limits, Name, NodeId};
use std::num::NonZeroU32;
use std::sync::Arc;
use std::time::Duration;

const fn secs(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

/// A forged request adds no member and removes none.
#[test]
fn a_forged_node_never_becomes_a_member() {
    let mut mesh = Sim::new(1, &["ana", "bob"]);
    mesh.run_for(secs(15));
    let forged = Sim::forged("ghost", "http://10.9.9.9:8000");
    mesh.inject("ana", None, MeshRequest::Join(forged.clone()));
    mesh.inject(
        "bob",
        None,
        MeshRequest::Gossip(vec![forged.clone()].into()),
    );
    let heartbeat = MeshRequest::Heartbeat {
        entry: forged,
        ask: None,
    };
    mesh.inject("bob", None, heartbeat);
    for _ in 0..90 {
        mesh.run_for(secs(1));
        assert!(mesh.is_whole());
        assert_eq!(
            mesh.belief_in("ana", &NodeId::new("ghost").expect("an id")),
            None
        );
    }
    assert_eq!(
        mesh.node("ana").expect("it runs").rows(),
        1,
        "the unverified node was not removed"
    );
}

/// If nodes kept this heartbeat, they would ignore the real ones of the member as outdated.
#[test]
fn a_heartbeat_from_the_future_does_no_harm() {
    let mut mesh = Sim::new(2, &["ana", "bob", "cid"]);
    mesh.run_for(secs(10));
    for ahead in [30 * 60, 3 * 3_600, 10 * 365 * 24 * 3_600] {
        let forged = altered(&mesh, "cid", |record| {
            let millis = record.version.heartbeat.unix_millis() + ahead * 1_000;
            record.version.heartbeat = Timestamp::from_unix_millis(millis).expect("before 2100");
        });
        mesh.inject("ana", None, MeshRequest::Gossip(forged.into()));
        mesh.run_for(secs(60));
        assert!(mesh.is_whole(), "{ahead} s ahead: {:#?}", mesh.events());
    }
}

/// The forged record has the highest possible incarnation.
#[test]
fn a_node_refutes_a_forged_record_once() {
    let mut mesh = Sim::new(3, &["ana", "bob", "cid"]);
    mesh.run_for(secs(10));
    let forged = altered(&mesh, "cid", |record| {
        record.version.incarnation =
            Timestamp::from_unix_seconds(4_102_444_799.999).expect("the end of 2099");
    });
    mesh.inject("cid", None, MeshRequest::Gossip(forged.into()));
    mesh.run_for(secs(60));
    assert!(mesh.is_whole(), "{:#?}", mesh.events());
    assert_eq!(mesh.node("cid").expect("it runs").counters().refutations, 1);
}

#[test]
fn a_forged_address_of_a_member_is_ignored() {
    let mut mesh = Sim::new(4, &["ana", "bob", "cid"]);
    mesh.run_for(secs(20));
    let forged = altered(&mesh, "cid", |record| {
        let mut info = (*record.info).clone();
        info.url = "http://10.9.9.9:8000".parse().expect("a URL");
        record.info = Arc::new(info);
        let millis = record.version.heartbeat.unix_millis() + 500;
        record.version.heartbeat = Timestamp::from_unix_millis(millis).expect("before 2100");
    });
    mesh.inject("ana", None, MeshRequest::Gossip(forged.into()));
    for _ in 0..30 {
        mesh.run_for(secs(1));
        let view = mesh.node("ana").expect("it runs").view();
        let cid = view
            .member(mesh.id("cid").expect("it runs"))
            .expect("cid is a member");
        assert_eq!(*cid.url(), mesh.url("cid"));
        assert!(mesh.is_whole());
    }
}

#[test]
fn a_flood_of_forged_ids_removes_no_member() {
    let config = Config {
        limits: Limits {
            nodes: 64,
            ..Limits::default()
        },
        ..Config::default()
    };
    let mut mesh = Sim::empty(5, config);
    mesh.start("n0", &[]);
    for n in 1..20 {
        mesh.start(&format!("n{n}"), &["n0"]);
    }
    mesh.run_for(secs(20));
    for wave in 0..20 {
        let flood: Vec<_> = (0..2_000)
            .map(|n| {
                Sim::forged(
                    &format!("f{wave}-{n}"),
                    &format!("http://10.9.{}.{}:80", n / 250, n % 250),
                )
            })
            .collect();
        mesh.inject("n0", None, MeshRequest::Gossip(flood.into()));
        mesh.run_for(secs(2));
        assert!(mesh.node("n0").expect("it runs").rows() < 64);
    }
    mesh.start("late", &["n0"]);
    mesh.run_for(secs(10));
    assert!(mesh.is_whole(), "the new node did not join");
    assert!(mesh.node("n0").expect("it runs").counters().crowded_out > 0);
}

/// One message must not make a node send a thousand probes to the same address.
#[test]
fn many_forged_ids_at_one_address_cause_few_probes() {
    let mut mesh = Sim::new(6, &["ana", "bob"]);
    mesh.run_for(secs(20));
    let baseline = messages_in(&mut mesh, secs(10));
    let url = mesh.url("bob");
    let flood: Vec<_> = (0..1_024)
        .map(|n| Sim::forged(&format!("f{n}"), url.as_str()))
        .collect();
    mesh.inject("ana", None, MeshRequest::Gossip(flood.into()));
    let count = messages_in(&mut mesh, secs(10));
    assert!(
        count <= baseline + 10,
        "{count} messages instead of {baseline}"
    );
    assert!(mesh.is_whole());

    let unused = "http://10.9.9.9:80";
    let flood: Vec<_> = (0..1_024)
        .map(|n| Sim::forged(&format!("g{n}"), unused))
        .collect();
    mesh.inject("ana", None, MeshRequest::Gossip(flood.into()));
    let count = messages_in(&mut mesh, secs(10));
    assert!(
        count <= baseline + 10,
        "{count} messages instead of {baseline}"
    );
}

#[test]
fn records_with_forbidden_addresses_are_rejected() {
    let mut mesh = Sim::new(7, &["ana", "bob"]);
    mesh.run_for(secs(10));
    for url in [
        "http://169.254.169.254:80",
        "http://127.0.0.1:8000",
        "http://224.0.0.1:80",
    ] {
        let ticket = mesh.inject("ana", None, MeshRequest::Join(Sim::forged("x", url)));
        mesh.run_for(secs(1));
        assert!(
            matches!(mesh.reply(ticket), Some(Reply::Refused(_))),
            "{url}"
        );
    }
    let node = mesh.node("ana").expect("it runs");
    assert_eq!((node.rows(), node.counters().forbidden_addresses), (1, 3));
}

/// If the list has a record of a verified member, only its invalid records are skipped. Any other list is rejected.
#[test]
fn only_a_list_with_a_verified_member_may_have_invalid_records() {
    let mut mesh = Sim::new(8, &["ana", "bob"]);
    mesh.run_for(secs(10));
    let invalid = vec![maia::Invalid::new(
        "nodes[1].url",
        "expected http://host:port",
    )];
    let without_member = MemberList {
        entries: vec![Sim::forged("x", "http://10.9.9.9:80")],
        invalid: invalid.clone(),
    };
    let ticket = mesh.inject("ana", None, MeshRequest::Gossip(without_member));
    mesh.run_for(Duration::from_millis(100));
    assert!(matches!(mesh.reply(ticket), Some(Reply::Refused(_))));
    assert_eq!(
        mesh.node("ana").expect("it runs").rows(),
        1,
        "nothing was merged"
    );

    let with_member = MemberList {
        entries: altered(&mesh, "bob", |_| {}),
        invalid,
    };
    let ticket = mesh.inject("ana", None, MeshRequest::Gossip(with_member));
    mesh.run_for(Duration::from_millis(100));
    assert!(matches!(mesh.reply(ticket), Some(Reply::Gossip(_))));
    assert_eq!(
        mesh.node("ana")
            .expect("it runs")
            .counters()
            .skipped_records,
        1
    );
}

fn altered(
    mesh: &Sim,
    name: &str,
    change: impl Fn(&mut Record),
) -> Vec<maia::message::MemberUpdate> {
    let view = mesh.node(name).expect("it runs").view();
    let mut record = Record::clone(view.members[0].record());
    change(&mut record);
    vec![maia::message::MemberUpdate {
        record: Arc::new(record),
        status: maia::view::Status::Alive,
        leader: false,
    }]
}

fn messages_in(mesh: &mut Sim, time: Duration) -> u64 {
    let before = mesh.messages();
    mesh.run_for(time);
    mesh.messages() - before
}

/// Nodes believe a forged heartbeat of an unreachable member. The member refutes it when the connection is back.
#[test]
fn a_forged_heartbeat_of_an_unreachable_member_does_not_keep_it_out() {
    let mut mesh = Sim::new(1, &["ana", "bob", "cid", "dan"]);
    mesh.run_for(secs(30));
    let view = mesh.node("dan").expect("it runs").view();
    let record = &view.members[0].record();
    let ahead = record.version.heartbeat.unix_millis() + 50 * 60 * 1_000;
    let ahead = Timestamp::from_unix_millis(ahead).expect("before 2100");
    let mut forged = Sim::forged("dan", "http://10.9.9.9:8000");
    forged.record = Arc::new(record.with_heartbeat(ahead));

    mesh.isolate("dan");
    mesh.inject("ana", None, MeshRequest::Gossip(vec![forged].into()));
    mesh.run_for(secs(120));
    mesh.heal();
    assert!(mesh.run_until(secs(10), Sim::is_whole).is_some());
}

/// If two extensions have the same version, nodes keep the greater one. The owner of the record learns of a forged one by
/// gossip, and refutes it.
#[test]
fn a_forged_extension_with_the_current_version_is_refuted() {
    let forgeries: [fn(&mut Extension); 4] = [
        |ext| ext.draining = true,
        |ext| ext.leads = true,
        |ext| ext.version = Name::new("9.9").ok(),
        |ext| ext.more = Some("{\"more\":1}".into()),
    ];
    for forgery in forgeries {
        let mut mesh = Sim::new(11, &["ana", "bob", "cid"]);
        mesh.run_for(secs(31));
        let forged = altered(&mesh, "bob", |record| forge_ext(record, forgery));
        mesh.inject("ana", None, MeshRequest::Gossip(forged.into()));
        mesh.run_for(secs(20));
        let ext_to = |observer: &str| {
            let view = mesh.node(observer).expect("it runs").view();
            let bob = view.member(mesh.id("bob").expect("it runs"));
            bob.and_then(|bob| bob.record().ext.clone())
        };
        assert_eq!(ext_to("ana"), ext_to("bob"));
        assert_eq!(ext_to("cid"), ext_to("bob"));
    }
}

/// With a wrong schedule, the last heartbeat of a member can look older than it is. A paused member cannot refute it.
#[test]
fn a_forged_schedule_does_not_make_a_paused_member_dead_earlier() {
    let forgeries: [fn(&mut HeartbeatSchedule); 3] = [
        |schedule| schedule.interval_millis = NonZeroU32::new(34_000).expect("above zero"),
        |schedule| schedule.origin_millis += 18 * 24 * 3_600_000,
        |schedule| schedule.origin_millis -= 1_001,
    ];
    for forgery in forgeries {
        let mut mesh = Sim::new(10, &["ana", "bob", "eve"]);
        mesh.run_for(secs(31));
        let forged = altered(&mesh, "eve", |record| {
            forge_ext(record, |ext| {
                ext.n += 1;
                forgery(ext.rounds.as_mut().expect("a schedule"));
            });
        });
        let paused = mesh.now();
        mesh.pause("eve");
        mesh.inject("ana", None, MeshRequest::Gossip(forged.into()));
        mesh.run_for(secs(40));
        assert_dead_in_time(&mesh, paused);
    }
}

fn forge_ext(record: &mut Record, forgery: impl Fn(&mut Extension)) {
    let mut ext = (**record.ext.as_ref().expect("an extension")).clone();
    forgery(&mut ext);
    record.ext = Some(Arc::new(ext));
}

/// Both other nodes mark the paused node as dead, but not too early.
fn assert_dead_in_time(mesh: &Sim, paused: Instant) {
    let deaths = mesh.events().iter();
    let deaths = deaths.filter(|reported| matches!(reported.event, Event::Dead { .. }));
    let deaths: Vec<Duration> = deaths.map(|reported| reported.at.since(paused)).collect();
    assert_eq!(deaths.len(), 2);
    assert!(deaths.iter().all(|after| *after > secs(27)), "{deaths:?}");
}
