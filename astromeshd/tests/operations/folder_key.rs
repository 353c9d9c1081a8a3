//! The folder of a node belongs to its key: which changes of the key keep the data, set it aside, or stop the node.

use crate::support::{
    QUICK, Reports, TestNode, eventually, post, run_in_session, settle, wait_for_members,
};
use astromesh_core::http::Client;
use astromeshd::Daemon;
use lab::PATIENCE;
use maia::key::{Key, Keys};
use maia::tokio::Tls;
use serde_json::{Value, json};
use std::fs::{self, File};
use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};
use tempfile::TempDir;
use tokio::time::sleep;

/// A machine. Its keys are named by letters, such as `AB` during a rotation.
struct Laptop {
    home: TempDir,
    keys: [Key; 2],
    port: u16,
}

impl Laptop {
    fn new() -> Self {
        Self {
            home: TempDir::new().unwrap(),
            keys: [(); 2].map(|()| Key::generate()),
            port: lab::free_port(&["127.0.0.1", "0.0.0.0"]),
        }
    }

    fn keys(&self, letters: &str) -> String {
        let key = |letter| self.keys[usize::from(letter - b'A')].expose();
        Vec::from_iter(letters.bytes().map(key)).join(",")
    }

    fn node(&self) -> TestNode {
        let node = TestNode::new("laptop").mesh(QUICK).home(&self.home);
        let node = node.advertise(&format!("http://127.0.0.1:{}", self.port));
        node.host("0.0.0.0")
            .port(self.port)
            .api("trust_local: true")
            .variable("STATE_DIRECTORY", self.home.path().to_str().unwrap())
            .agent("helper", "model: {primary: {provider: echo}}")
    }

    async fn start(&self, letters: &str) -> Daemon {
        self.node().key(&self.keys(letters)).start().await
    }

    /// Starts with another member, and stores a session, a background run and usage.
    async fn start_in_office(&self, letters: &str) -> (Daemon, Daemon) {
        let node = self.start(letters).await;
        let office = TestNode::new("office").mesh(QUICK).seed(&node);
        let office = office.services("agents: false, inference: false");
        let office = office.key(&self.keys(letters)).start().await;
        settle(&[&node, &office]).await;
        let answer = run_in_session(&node, "helper", "s", "a private note").await;
        assert_eq!(answer.status, 200, "{}", answer.detail());
        let body = json!({"query": "a private row", "background": true}).to_string();
        assert!(
            post(&node, "/v1/agents/echo/run", &body)
                .await
                .status
                .is_success()
        );
        (node, office)
    }

    async fn administer(&self, node: &Daemon, letters: &str, path: &str, body: &Value) {
        let keys = self.keys(letters).parse::<Keys>().ok();
        let client = Client::with_key(PATIENCE, keys.as_ref().map(Tls::new));
        client.post::<Value>(&node.url(), path, body).await.unwrap();
    }

    async fn leave(&self, node: &Daemon, letters: &str) {
        let own = json!({"node_id": "self"});
        self.administer(node, letters, "/v1/mesh/leave", &own).await;
    }

    /// Whether the node uses the data. Otherwise it must be in one folder beside the node's.
    async fn has_data(&self, node: &Daemon) -> bool {
        let has_data = node.status().await.node.sessions.kept > 0;
        let entries = fs::read_dir(&self.home)
            .unwrap()
            .map(|it| it.unwrap().path());
        let aside = |path: &Path| {
            path.file_name()
                .unwrap()
                .to_str()
                .unwrap()
                .starts_with("left-")
        };
        let (aside, used): (Vec<_>, Vec<_>) = entries.partition(|it| aside(it));
        assert_eq!(aside.len(), usize::from(!has_data));
        for text in ["a private note", "a private row", r#""model":"echo""#] {
            assert_eq!(used.iter().any(|it| has_text(it, text)), has_data, "{text}");
            assert!(aside.iter().all(|it| has_text(it, text)), "{text}");
        }
        has_data
    }
}

fn has_text(path: &Path, text: &str) -> bool {
    let mut entries = fs::read_dir(path).into_iter().flatten().flatten();
    fs::read_to_string(path).is_ok_and(|content| content.contains(text))
        || entries.any(|entry| has_text(&entry.path(), text))
}

#[tokio::test(start_paused = true)]
async fn only_another_key_after_a_leave_sets_the_data_aside() {
    for (first, leaves, later, keeps_data, invites) in [
        ("A", false, &["AB", "B"][..], true, true),
        ("A", false, &["B"], true, true),
        ("", false, &["A"], true, true),
        ("A", true, &["A"], true, false),
        ("A", true, &["AB", "B"], true, false),
        ("A", true, &["B"], false, true),
        ("A", true, &["A", "B", "B"], false, true),
        ("", true, &["A"], false, true),
    ] {
        eprintln!("{first:?}, leaves: {leaves}, then {later:?}");
        let laptop = Laptop::new();
        let (mut node, office) = laptop.start_in_office(first).await;
        if leaves {
            laptop.leave(&node, first).await;
        }
        office.kill().await;
        for letters in later {
            node.stop().await;
            node = laptop.start(letters).await;
        }
        assert_eq!(laptop.has_data(&node).await, keeps_data);
        assert_eq!(node.invite().is_ok(), invites);
        node.kill().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_node_that_has_a_member_again_keeps_its_data_with_the_next_key() {
    let laptop = Laptop::new();
    let (node, office) = laptop.start_in_office("A").await;
    laptop.leave(&node, "A").await;
    office.kill().await;
    node.stop().await;
    let other = TestNode::new("other").mesh(QUICK).key(&laptop.keys("A"));
    let other = other.start().await;
    let node = laptop.node().key(&laptop.keys("A")).seed(&other);
    let node = node.start().await;
    wait_for_members(&[&node, &other]).await;
    eventually("it invites again", || node.invite().is_ok()).await;
    other.kill().await;
    node.stop().await;
    assert!(laptop.has_data(&laptop.start("B").await).await);
}

#[tokio::test(start_paused = true)]
async fn a_drain_stays_with_the_machine() {
    let laptop = Laptop::new();
    let (node, _office) = laptop.start_in_office("A").await;
    let drain = json!({"node_id": "self", "drain": true, "persist": true});
    laptop
        .administer(&node, "A", "/v1/mesh/drain", &drain)
        .await;
    laptop.leave(&node, "A").await;
    node.stop().await;
    let node = laptop.start("B").await;
    assert!(!laptop.has_data(&node).await && node.mesh_status().await.draining);
}

/// Release 0.2.0 has no record of its key. Its folder may have served another mesh since it left.
#[tokio::test(start_paused = true)]
async fn a_folder_of_the_last_release_is_set_aside_only_by_a_join() {
    for joins in [false, true] {
        let laptop = Laptop::new();
        let (node, office) = laptop.start_in_office("A").await;
        laptop.leave(&node, "A").await;
        office.kill().await;
        node.stop().await;
        fs::remove_file(laptop.home.path().join("node-laptop/key.json")).unwrap();
        if joins {
            let settings = laptop.node().key(&laptop.keys("A")).settings();
            astromeshd::record_key(&settings).await.unwrap();
        }
        // A later rotation changes nothing.
        for letters in ["B", "A"] {
            let node = laptop.start(letters).await;
            assert_eq!(laptop.has_data(&node).await, !joins);
            node.stop().await;
        }
    }
}

/// Neither 0.1.9 nor 0.2.0 without a key stored the keys of the former mesh.
#[tokio::test(start_paused = true)]
async fn after_a_leave_without_stored_keys_only_a_newer_key_invites() {
    for is_newer in [false, true] {
        let laptop = Laptop::new();
        let (node, office) = laptop.start_in_office("").await;
        laptop.leave(&node, "").await;
        office.kill().await;
        node.stop().await;
        let members = laptop.home.path().join("node-laptop/members.json");
        let mut stored: Value = serde_json::from_slice(&fs::read(&members).unwrap()).unwrap();
        stored.as_object_mut().unwrap().remove("former_keys");
        fs::write(&members, stored.to_string()).unwrap();
        let key = laptop.home.path().join("mesh.key");
        fs::write(&key, laptop.keys("A")).unwrap();
        let older = File::options()
            .write(true)
            .open(if is_newer { &members } else { &key });
        older.unwrap().set_modified(UNIX_EPOCH).unwrap();
        let node = laptop.node().api(&format!("key_file: '{}'", key.display()));
        assert_eq!(node.start().await.invite().is_ok(), is_newer);
    }
}

#[tokio::test(start_paused = true)]
async fn a_node_that_was_back_in_its_mesh_invites_when_it_is_alone_again() {
    let laptop = Laptop::new();
    let (node, office) = laptop.start_in_office("A").await;
    laptop.leave(&node, "A").await;
    office.kill().await;
    node.stop().await;
    // The office has another address now, and then leaves for good.
    let (node, office) = laptop.start_in_office("A").await;
    sleep(Duration::from_secs(5)).await;
    laptop.leave(&office, "A").await;
    office.stop().await;
    sleep(Duration::from_secs(5)).await;
    node.stop().await;
    assert!(laptop.start("A").await.invite().is_ok());
}

#[tokio::test(start_paused = true)]
async fn a_node_that_has_left_takes_another_key_only_at_a_start() {
    let laptop = Laptop::new();
    let (node, office) = laptop.start_in_office("A").await;
    laptop.leave(&node, "A").await;
    office.kill().await;
    node.stop().await;
    let file = laptop.home.path().join("mesh.key");
    fs::write(&file, laptop.keys("A")).unwrap();
    let node = laptop
        .node()
        .api(&format!("key_file: '{}'", file.display()));
    let node = node.start().await;
    fs::write(&file, laptop.keys("B")).unwrap();
    eventually("the node asks for a restart", async || {
        let problems = node.status().await.problems;
        problems
            .iter()
            .any(|it| it.text.contains("restart it to begin"))
    })
    .await;
    assert!(node.invite().is_err());
}

#[tokio::test(start_paused = true)]
async fn a_node_that_had_a_key_starts_without_one_only_on_request() {
    let laptop = Laptop::new();
    let (node, _office) = laptop.start_in_office("A").await;
    node.stop().await;
    for api in ["", "open: true"] {
        let error = Daemon::start(laptop.node().api(api).settings()).await;
        let error = error.unwrap_err().to_string();
        for part in ["had a key in ASTROMESH_KEY", "ASTROMESH_PLAIN=accepted"] {
            assert!(error.contains(part), "{error}");
        }
    }
    for api in ["plain: accepted", ""] {
        let node = laptop.node().api(api).start().await;
        assert!(laptop.has_data(&node).await);
        node.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_second_process_with_a_key_records_it_only_if_it_takes_the_folder_over() {
    for takes_over in [false, true] {
        let home = TempDir::new().unwrap();
        let node = || TestNode::new("laptop").home(&home);
        let first = node().start().await;
        let second = node().key(&Key::generate().expose()).start().await;
        if takes_over {
            first.stop().await;
            let record = home.path().join("node-laptop/key.json");
            eventually("it has recorded its key", || record.exists()).await;
            second.stop().await;
        } else {
            second.stop().await;
            first.stop().await;
        }
        assert_eq!(Daemon::start(node().settings()).await.is_err(), takes_over);
    }
}
