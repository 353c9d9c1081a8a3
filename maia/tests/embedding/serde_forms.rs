//! The forms in which serde writes views and events and reads settings, and the conversions of values.

use maia::sim::Sim;
use maia::{Command, Config, Event, Identity, Limits, Metadata, NodeId, Url};
use serde_json::{from_value, json, to_value};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

#[test]
fn a_view_has_its_members_with_their_metadata() {
    let mut mesh = Sim::new(1, &["ana", "bob"]);
    let metadata = Metadata::new([("zone", "eu-1")]).expect("a valid pair");
    mesh.command("bob", Command::Metadata(metadata));
    mesh.run_for(Duration::from_secs(20));
    let view = mesh.node("bob").expect("it runs").view();
    let json = to_value(&*view).expect("it is JSON");
    assert_eq!(json["leader"], "bob.1");
    assert_eq!(
        json["published_seconds"],
        view.published.since_start().as_secs_f64()
    );
    assert_eq!(json["counters"]["refutations"], 0);
    let seed = json!({"url": mesh.url("ana"), "has_answered": true, "failure": null});
    assert_eq!(json["seeds"], json!([seed]));
    let me = view.me().expect("it is a member");
    let expected = json!({
        "id": "bob.1", "name": "bob", "url": mesh.url("bob"), "advertised_url": mesh.url("bob"),
        "services": me.services(), "agents": ["echo"], "release": me.release(), "metadata": {"zone": "eu-1"},
        "load": {"cpu_percent": 0.0, "memory_percent": 0.0, "active_requests": 0},
        "status": "alive", "reason": null, "since_seconds": 0.0, "heard_seconds": 0.0,
        "confirmed": true, "verified": true, "is_draining": false, "is_unreachable": false, "is_local": true,
    });
    assert_eq!(json["members"][0], expected);
    assert_eq!(json["members"][1]["id"], "ana.1");

    mesh.leave("bob");
    mesh.run_for(Duration::from_secs(1));
    let json = to_value(&*mesh.node("bob").expect("it runs").view()).expect("it is JSON");
    assert_eq!(json["members"][0]["status"], "left");
}

#[test]
fn an_event_has_a_kind_and_details() {
    let mut mesh = Sim::new(1, &["ana", "bob"]);
    mesh.run_for(Duration::from_secs(5));
    let joined = mesh.events().iter().find_map(|it| match &it.event {
        Event::Joined(member) if it.by == "bob" => Some((&it.event, member.after)),
        _ => None,
    });
    let (joined, after) = joined.expect("ana has joined");
    let details = json!({
        "id": "ana.1", "name": "ana", "url": mesh.url("ana"), "after_seconds": after.as_secs_f64(), "reason": "direct_ack",
    });
    let leader_changed = Event::LeaderChanged {
        leader: mesh.id("bob").cloned(),
        before: None,
        lasted: Duration::from_millis(1_500),
    };
    let events = [
        joined,
        &leader_changed,
        &Event::JoinedThrough(mesh.url("ana")),
        &Event::Refuted,
    ];
    let expected = json!([
        {"kind": "joined", "details": details},
        {"kind": "leader_changed", "details": {"leader": "bob.1", "before": null, "lasted_seconds": 1.5}},
        {"kind": "joined_through", "details": mesh.url("ana")},
        {"kind": "refuted"},
    ]);
    assert_eq!(to_value(events).expect("it is JSON"), expected);
}

#[test]
fn settings_are_read_with_units_and_defaults() {
    let file = json!({
        "mesh": "old,new", "seeds": ["10.0.0.1:9000", "http://billing:9000"], "expected_nodes": 3,
        "gossip_interval": "200ms", "failure_timeout": "1.1s", "dead_timeout": 12, "exchange_timeout": 0.3,
        "forget_after": "5 m", "stable_after": "0", "limits": {"remember_for": "2d"},
    });
    let expected = Config {
        mesh: "old,new".parse().expect("two names"),
        expected_nodes: Some(3),
        gossip_interval: Duration::from_millis(200),
        failure_timeout: Duration::from_millis(1_100),
        dead_timeout: Duration::from_secs(12),
        exchange_timeout: Duration::from_millis(300),
        forget_after: Duration::from_secs(300),
        stable_after: Duration::ZERO,
        limits: Limits {
            remember_for: Duration::from_secs(48 * 3_600),
            ..Limits::default()
        },
        ..Config::with_seeds(["10.0.0.1:9000", "billing:9000"]).expect("two seeds")
    };
    assert_eq!(from_value::<Config>(file).expect("it is valid"), expected);

    let written = to_value(&expected).expect("it is JSON");
    assert_eq!(written["failure_timeout"], "1100ms");
    assert_eq!(written["limits"]["remember_for"], "48h");
    assert_eq!(
        from_value::<Config>(written).expect("it is valid"),
        expected
    );
}

#[test]
fn seeds_are_a_list_or_a_text_with_commas() {
    let expected = Config::with_seeds(["10.0.0.1:9000", "[fd00::7]:9000"]).expect("two seeds");
    for seeds in [
        json!("10.0.0.1:9000,[fd00::7]:9000"),
        json!(" 10.0.0.1:9000 , http://[fd00::7]:9000,"),
        json!(["10.0.0.1:9000,[fd00::7]:9000"]),
    ] {
        let config = from_value::<Config>(json!({"seeds": seeds}));
        assert_eq!(config.expect("it is valid"), expected);
    }
    // As `seeds:` without entries in YAML.
    let config = from_value::<Config>(json!({"seeds": null}));
    assert_eq!(config.expect("it is valid"), Config::default());
}

#[test]
fn wrong_settings_are_refused_with_what_is_expected() {
    let duration = "expected a duration such as 500ms";
    for (file, expected) in [
        (
            json!({"gossip_intervall": "2s"}),
            "unknown field `gossip_intervall`",
        ),
        (json!({"limits": {"node": 3}}), "unknown field `node`"),
        (json!({"seeds": ["billing"]}), "expected a port"),
        (json!({"seeds": "billing:9000,billing"}), "expected a port"),
        (json!({"seeds": ""}), "found only blank entries"),
        (json!({"seeds": 9000}), "or a text with commas"),
        (json!({"mesh": "a b"}), "expected 1 to 64 characters"),
        (json!({"dead_timeout": "2 weeks"}), duration),
        (json!({"dead_timeout": "-2s"}), duration),
        (json!({"dead_timeout": "1e400s"}), duration),
        (json!({"dead_timeout": "ä"}), duration),
        (json!({"dead_timeout": ""}), duration),
        (json!({"dead_timeout": -2}), duration),
        (json!({"dead_timeout": true}), duration),
    ] {
        let error = from_value::<Config>(file).expect_err(expected);
        assert!(error.to_string().contains(expected), "{error}");
    }
}

#[test]
fn metadata_is_a_map_that_is_validated() {
    let metadata: Metadata = from_value(json!({"b": "2", "a": "1"})).expect("it is valid");
    assert_eq!(Vec::from_iter(&metadata), [("a", "1"), ("b", "2")]);
    assert_eq!(BTreeMap::from_iter(metadata)["b"], "2");
    assert!(from_value::<Metadata>(json!({"a b": "1"})).is_err());
}

#[test]
fn addresses_and_ids_convert() {
    let url = |text: &str| Url::from(text.parse::<SocketAddr>().expect("an address"));
    for text in ["10.0.0.7:9000", "[fd00::7]:9000"] {
        assert_eq!(Url::lenient(text), Ok(url(text)));
    }
    let config = Config::with_seeds([url("10.0.0.7:9000")]).expect("a seed");
    assert_eq!(config.seeds, [url("10.0.0.7:9000")]);

    let id: NodeId = "b3c1".parse().expect("an id");
    assert_eq!(id.as_ref(), "b3c1");

    let me = Identity::new(id, "ana".parse().expect("a name"), url("10.0.0.7:0"));
    assert_eq!(me.check(&config).expect_err("port 0").field(), "url");
}
