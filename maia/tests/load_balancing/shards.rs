//! The guide's example of a service that keeps state by key.

use crate::load_balancing::client::servers::member;
use maia::Command;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use wait::eventually;

// The example:
use maia::{Mesh, NodeId};

trait Store {
    fn keys(&self) -> Vec<String>;
    /// Sends a key to `owner`, and removes it here if the owner has confirmed it.
    async fn move_to(&self, owner: &NodeId, key: &str);
}

/// Each gossip round has a view, so this also repeats a move that has failed.
async fn hand_over(mesh: Mesh, store: impl Store) {
    let mut views = mesh.views();
    while let Some(view) = views.next().await {
        for key in store.keys() {
            let owner = view.owners("cache", &key).next();
            if let Some(owner) = owner.filter(|owner| !owner.is_local) {
                store.move_to(owner.id(), &key).await;
            }
        }
    }
}
// The example ends.

#[test]
fn the_example_is_in_the_guide() {
    let example = include_str!("shards.rs").split("// The example").nth(1);
    assert!(include_str!("../../GUIDE.md").contains(&example.expect("it is above")[1..]));
}

/// The member that has each key.
type Places = Arc<Mutex<BTreeMap<String, NodeId>>>;

/// The keys of one member.
struct Shard(NodeId, Places);

impl Store for Shard {
    fn keys(&self) -> Vec<String> {
        let mut places = self.1.lock().expect("no panic").clone();
        places.retain(|_, place| *place == self.0);
        places.into_keys().collect()
    }

    async fn move_to(&self, owner: &NodeId, key: &str) {
        let mut places = self.1.lock().expect("no panic");
        places.insert(key.to_owned(), owner.clone());
    }
}

#[tokio::test]
async fn each_key_reaches_its_owner_after_a_join_a_stray_write_and_a_drain() {
    let places = Places::default();
    let start = async |name, seed| {
        let (mesh, listener) = member(name, seed, None).await;
        let cache = "cache".parse().expect("a label");
        mesh.node().tell(Command::Services(vec![cache]));
        tokio::spawn(mesh.serve(listener));
        let shard = Shard(mesh.me().id().clone(), Arc::clone(&places));
        tokio::spawn(hand_over(mesh.clone(), shard));
        mesh
    };
    let write_all_at = |mesh: &Mesh| {
        let keys = ["a", "cart-7"].map(|key| (key.to_owned(), mesh.me().id().clone()));
        places.lock().expect("no panic").extend(keys);
    };
    let are_at = |expected: [&str; 2]| {
        let places = places.lock().expect("no panic");
        places.values().map(NodeId::as_str).eq(expected)
    };
    let ana = start("ana", None).await;
    write_all_at(&ana);
    let bob = start("bob", Some(&ana)).await;
    eventually("bob has his key", || are_at(["bob", "ana"])).await;
    // The members stay the same, as after a write of a sender whose view was behind.
    write_all_at(&bob);
    eventually("ana has her key again", || are_at(["bob", "ana"])).await;
    bob.node().tell(Command::Drain);
    eventually("ana has all keys", || are_at(["ana", "ana"])).await;
}
