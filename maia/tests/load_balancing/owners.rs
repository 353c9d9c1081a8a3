//! The owners of a key.

use maia::sim::Sim;
use maia::{Command, Identity, Member, Status, View};
use std::collections::BTreeMap;
use std::time::Duration;

const NAMES: [&str; 5] = ["ana", "bob", "cid", "dan", "eve"];

fn member(id: &str, service: &str) -> Member {
    let url = "http://10.0.0.7:9000".parse().expect("a URL");
    let mut identity = Identity::new(id.parse().expect("an id"), id.parse().expect("a name"), url);
    identity.services.push(service.parse().expect("a label"));
    Member::new(identity)
}

fn shards(ids: &[&str]) -> View {
    ids.iter().map(|id| member(id, "cache")).collect()
}

fn owners(view: &View, service: &str, key: &str) -> Vec<String> {
    let owners = view.owners(service, key);
    owners.map(|owner| owner.id().to_string()).collect()
}

fn keys(count: usize) -> impl Iterator<Item = String> {
    (0..count).map(|number| format!("cart-{number}"))
}

/// Programs store data by this order, so a failure here means that an upgrade strands their keys.
#[test]
fn the_order_is_the_same_in_each_release() {
    let view = shards(&NAMES);
    for (key, expected) in [
        ("", "cid ana dan eve bob"),
        ("a", "eve cid dan bob ana"),
        ("cart-7", "eve cid ana bob dan"),
        ("cart-8", "ana cid dan eve bob"),
        ("größe", "ana eve dan cid bob"),
    ] {
        assert_eq!(owners(&view, "cache", key).join(" "), expected, "{key:?}");
    }
}

#[test]
fn the_members_of_each_subset_keep_their_order() {
    let all = shards(&NAMES);
    for subset in 0..1 << NAMES.len() {
        let places = (0..NAMES.len()).filter(|place| subset >> place & 1 == 1);
        let ids: Vec<&str> = places.map(|place| NAMES[place]).collect();
        let view = shards(&ids);
        for key in keys(50) {
            let mut expected = owners(&all, "cache", &key);
            expected.retain(|id| ids.contains(&id.as_str()));
            assert_eq!(owners(&view, "cache", &key), expected);
        }
    }
}

#[test]
fn members_with_similar_ids_get_similar_shares() {
    let view = shards(&["cache-0", "cache-1", "cache-2", "cache-3", "cache-4"]);
    let mut shares: BTreeMap<String, usize> = BTreeMap::new();
    for key in keys(10_000) {
        let first = owners(&view, "cache", &key).remove(0);
        *shares.entry(first).or_default() += 1;
    }
    let is_fair = |share| (1_850..2_150).contains(share);
    assert!(shares.values().all(is_fair), "{shares:?}");
}

#[test]
fn only_confirmed_and_living_members_of_the_service_own_keys() {
    type Change = fn(&mut Member);
    let changes: [(Change, bool); 8] = [
        (|bob| bob.status = Status::Suspect, true),
        (|bob| bob.is_unreachable = true, true),
        (|bob| bob.verified = false, true),
        (|bob| bob.is_local = true, true),
        (|bob| bob.status = Status::Dead, false),
        (|bob| bob.status = Status::Left, false),
        (|bob| bob.confirmed = false, false),
        (|bob| *bob = member("bob", "mail"), false),
    ];
    for (place, (change, owns)) in changes.into_iter().enumerate() {
        let mut bob = member("bob", "cache");
        change(&mut bob);
        let view = View::from_iter([member("ana", "cache"), bob]);
        let expected = shards(if owns { &NAMES[..2] } else { &NAMES[..1] });
        for key in keys(10) {
            let found = owners(&view, "cache", &key);
            assert_eq!(found, owners(&expected, "cache", &key), "change {place}");
        }
    }
}

#[test]
fn all_members_of_a_mesh_agree_and_leave_out_one_that_drains() {
    let mut mesh = Sim::new(1, &NAMES);
    mesh.run_for(Duration::from_secs(10));
    mesh.command("cid", Command::Drain);
    mesh.run_for(Duration::from_secs(1));
    let expected = shards(&["ana.1", "bob.1", "dan.1", "eve.1"]);
    for name in NAMES {
        let view = mesh.node(name).expect("it runs").view();
        for key in keys(20) {
            let found = owners(&view, "agents", &key);
            assert_eq!(found, owners(&expected, "cache", &key), "{name}");
        }
    }
}
