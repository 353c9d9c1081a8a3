use super::*;
use crate::storage::lock_folder;
use std::fs::File;
use std::time::{Duration, UNIX_EPOCH};
use tempfile::TempDir;

fn host(name: &str, id: &str, cards: &[&str]) -> Owner {
    let machine = Machine::Host {
        id: Some(id.to_owned()).filter(|id| !id.is_empty()),
        cards: cards.iter().map(|card| (*card).to_owned()).collect(),
    };
    Owner {
        machine: Some(machine),
        ..named(name)
    }
}

fn container(name: &str) -> Owner {
    Owner {
        machine: Some(Machine::Container),
        ..named(name)
    }
}

fn named(name: &str) -> Owner {
    Owner {
        name: name.to_owned(),
        machine: None,
        role: None,
    }
}

fn change_at(file: &Path, seconds: u64) {
    let file = File::options().write(true).open(file).expect("it exists");
    let time = UNIX_EPOCH + Duration::from_secs(seconds);
    file.set_modified(time).expect("it is writable");
}

/// A home folder. The nodes in it have run in the order of their folders.
struct Home(TempDir);

impl Home {
    fn new(folders: &[(&str, Option<Owner>)]) -> Self {
        let home = Self(TempDir::new().expect("a folder"));
        for (seconds, (name, owner)) in (1..).zip(folders) {
            let path = home.path(name);
            fs::create_dir(&path).expect("it is new");
            fs::write(path.join("sessions.jsonl"), "").expect("it is writable");
            drop(lock_folder(&path).expect("it is free"));
            if let Some(owner) = owner {
                let text = serde_json::to_string(owner).expect("it is JSON");
                fs::write(path.join(FILE), text).expect("it is writable");
            }
            for entry in fs::read_dir(&path).expect("it exists").flatten() {
                change_at(&entry.path(), seconds);
            }
        }
        home
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(format!("node-{name}"))
    }

    fn run(&self, name: &str) -> File {
        lock_folder(&self.path(name)).expect("it is free")
    }

    /// The first name of the node, or the error.
    fn find(&self, node: &Owner) -> String {
        match node.find_folder(self.0.path()) {
            Ok(folder) => node.first_name(&folder),
            Err(error) => error.to_string(),
        }
    }

    fn assert_unclear(&self, node: &Owner, folders: &[&str]) {
        let error = self.find(node);
        assert!(error.contains("ASTROMESH_NODE_NAME"), "{error}");
        for folder in folders {
            assert!(
                error.contains(&*self.path(folder).to_string_lossy()),
                "{error}"
            );
        }
    }
}

#[test]
fn only_the_same_machine_takes_a_folder_under_another_host_name() {
    let home = Home::new(&[("desk", Some(host("desk", "1", &["a", "b"])))]);
    for (who, node, folder) in [
        ("renamed", host("new", "1", &["a", "b"]), "desk"),
        (
            "with another card too",
            host("new", "1", &["b", "c"]),
            "desk",
        ),
        ("without its dock", host("new", "1", &[]), "desk"),
        ("its replacement", host("desk", "2", &["c"]), "desk"),
        ("named as before", named("desk"), "desk"),
        ("a clone", host("new", "1", &["c"]), "new"),
        ("another machine", host("new", "2", &["a"]), "new"),
        ("a container", container("new"), "new"),
        ("a second node", named("new"), "new"),
    ] {
        assert_eq!(home.find(&node), folder, "{who}");
    }
    let _running = home.run("desk");
    assert_eq!(home.find(&host("new", "1", &["a"])), "new");
}

#[test]
fn without_an_id_only_a_card_identifies_a_machine() {
    let home = Home::new(&[("desk", Some(host("desk", "", &["a"])))]);
    assert_eq!(home.find(&host("new", "", &["a"])), "desk");
    assert_eq!(home.find(&host("new", "", &[])), "new");
}

#[test]
fn a_renamed_node_keeps_its_folder_under_each_of_its_names() {
    let desk = |name| host(name, "1", &["a"]);
    let home = Home::new(&[("desk", Some(desk("second")))]);
    for node in [
        desk("desk"),
        desk("second"),
        desk("third"),
        named("desk"),
        named("second"),
    ] {
        assert_eq!(home.find(&node), "desk", "{node:?}");
    }
    home.assert_unclear(&host("desk", "2", &["b"]), &["desk"]);
}

#[test]
fn a_folder_of_an_earlier_release_is_taken_under_its_own_name() {
    let laptop = |name| host(name, "1", &["a"]);
    let home = Home::new(&[("home", None), ("cafe", Some(laptop("cafe")))]);
    assert_eq!(home.find(&laptop("home")), "home");
}

#[test]
fn a_node_takes_no_folder_whose_name_somebody_has_chosen() {
    let home = Home::new(&[("worker", Some(named("worker")))]);
    for node in [host("desk", "1", &[]), container("desk")] {
        assert_eq!(home.find(&node), "desk");
    }
}

#[test]
fn of_several_own_folders_only_a_container_chooses_one() {
    let desk = |name| Some(host(name, "1", &["a"]));
    let home = Home::new(&[("one", desk("one")), ("two", desk("two"))]);
    home.assert_unclear(&host("new", "1", &["a"]), &["one", "two"]);

    let home = Home::new(&["b", "c", "a"].map(|name| (name, Some(container(name)))));
    assert_eq!(home.find(&container("c")), "c");
    assert_eq!(home.find(&container("new")), "a");
    change_at(&home.path("b").join("sessions.jsonl"), 9);
    assert_eq!(home.find(&container("new")), "b");
}

#[test]
fn containers_with_different_roles_keep_their_folders_on_one_volume() {
    let node = |name, role| container(name).with_role(&Name::new(role).expect("a name"));
    let home = Home::new(&[("a", Some(node("a", "worker")))]);
    assert_eq!(home.find(&node("new", "gateway")), "new");
    assert_eq!(home.find(&node("a", "gateway")), "a");

    let home = Home::new(&[
        ("a", Some(node("a", "worker"))),
        ("b", Some(node("b", "gateway"))),
    ]);
    assert_eq!(home.find(&node("new", "worker")), "a");
    let _running = home.run("a");
    assert_eq!(home.find(&node("new", "gateway")), "b");
}

/// The stopped one lacks the revocations and the deletions of the running one.
#[test]
fn no_node_takes_a_folder_beside_a_running_node_of_its_machine() {
    let machines: [fn(&str) -> Owner; 2] = [container, |name| host(name, "1", &["a"])];
    for node in machines {
        for running in ["a", "b"] {
            let home = Home::new(&["a", "b"].map(|name| (name, Some(node(name)))));
            let _running = home.run(running);
            assert_eq!(home.find(&node("new")), "new");
        }
    }
}

#[test]
fn a_container_whose_folder_another_one_has_taken_begins_a_new_one() {
    let home = Home::new(&[("a", Some(container("b")))]);
    let running = home.run("a");
    assert_eq!(home.find(&container("a")), "a.new");
    running.unlock().expect("it is locked");
    assert_eq!(home.find(&container("a")), "a");
}

#[test]
fn a_clone_that_first_runs_under_the_name_of_its_original_does_not_keep_the_copy() {
    let original = host("desk", "1", &["a"]);
    let record = host("desk", "1", &["b"]).record_after(Some(original));
    let home = Home::new(&[("desk", Some(record))]);
    assert_eq!(home.find(&host("desk", "1", &["b"])), "desk");
    assert_eq!(home.find(&host("copy", "1", &["b"])), "copy");
}

#[test]
fn a_single_folder_of_an_earlier_release_is_unclear_under_another_name() {
    let (home, new) = (Home::new(&[("desk", None)]), host("new", "1", &["a"]));
    assert_eq!(home.find(&host("desk", "1", &["a"])), "desk");
    assert_eq!(home.find(&named("new")), "new");
    home.assert_unclear(&new, &["desk"]);
    assert_eq!(home.find(&container("pod-x7k2p")), "pod-x7k2p");
    let _running = home.run("desk");
    assert_eq!(home.find(&new), "new");

    let tutorial = Home::new(&["gateway", "worker-1", "worker-2"].map(|name| (name, None)));
    assert_eq!(tutorial.find(&new), "new");

    let shared = Home::new(&[("desk", None), ("pi", Some(host("pi", "2", &[])))]);
    assert_eq!(shared.find(&new), "new");
}

#[test]
fn a_container_takes_the_last_folder_of_its_predecessors_of_an_earlier_release() {
    let home = Home::new(&[
        ("ffffffffffff", None),
        ("0123456789ab", None),
        ("gateway", None),
    ]);
    assert_eq!(home.find(&container("aaaaaaaaaaaa")), "0123456789ab");
    let _running = home.run("ffffffffffff");
    assert_eq!(home.find(&container("aaaaaaaaaaaa")), "aaaaaaaaaaaa");
}
