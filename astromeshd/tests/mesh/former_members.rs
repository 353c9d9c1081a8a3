//! What a node remembers of its members across a restart, and what `mesh leave` and `mesh forget` make all nodes forget.

use crate::support::{
    QUICK, TestNode, alive, folder_with_agent, get, kill_and_wait, post, run, wait_for_members,
};
use astromesh_core::config::settings::Environment;
use astromeshd::Daemon;
use lab::{eventually, free_port};
use std::fs;
use std::path::PathBuf;
use std::time::Duration;
use tempfile::TempDir;
use tokio::time::sleep;

const OWN: &str = r#"{"node_id":"self"}"#;

/// A machine with a fixed address and a folder, on which nodes are started.
struct Machine {
    name: &'static str,
    port: u16,
    folder: TempDir,
    has_seeds_file: bool,
}

impl Machine {
    fn new(name: &'static str) -> Self {
        Self {
            name,
            port: free_port(&["127.0.0.1"]),
            folder: TempDir::new().unwrap(),
            has_seeds_file: false,
        }
    }

    fn with_seeds_file(name: &'static str) -> Self {
        Self {
            has_seeds_file: true,
            ..Self::new(name)
        }
    }

    fn url(&self) -> String {
        format!("http://127.0.0.1:{}", self.port)
    }

    fn seeds_file(&self) -> PathBuf {
        self.folder.path().join("disk").join("members")
    }

    fn has_stored(&self, other: &Self) -> bool {
        let text = fs::read_to_string(self.seeds_file()).unwrap_or_default();
        text.lines().any(|line| line == other.url())
    }

    async fn start(&self, seeds: &[&Self]) -> Daemon {
        fs::create_dir_all(self.seeds_file().parent().unwrap()).unwrap();
        let mut node = TestNode::new(self.name)
            .mesh(QUICK)
            .seed_urls(seeds.iter().map(|seed| seed.url()))
            .folder(&self.folder)
            .port(self.port);
        if self.has_seeds_file {
            node = node.mesh(&format!("seeds_file: '{}'", self.seeds_file().display()));
        }
        let mut settings = node.settings();
        let own_file = self.folder.path().join("own").join("runtime.yaml");
        settings.environment = Environment::empty().with_own_file(own_file);
        Daemon::start(settings).await.unwrap()
    }
}

/// Waits until the nodes are one mesh, and have stored each other.
async fn settle(nodes: &[&Daemon]) {
    wait_for_members(nodes).await;
    sleep(Duration::from_secs(1)).await;
}

#[tokio::test(start_paused = true)]
async fn a_restarted_gateway_without_seeds_is_ready_only_when_it_knows_the_agents() {
    let (one, mut two) = (Machine::new("gateway"), Machine::new("worker"));
    two.folder = folder_with_agent("coder", "model: {primary: {provider: echo}}");
    let gateway = one.start(&[]).await;
    let worker = two.start(&[&one]).await;
    settle(&[&gateway, &worker]).await;
    // From now on, the worker never calls the gateway by itself.
    gateway.stop().await;
    worker.stop().await;
    fs::remove_dir_all(two.folder.path().join("own")).unwrap();
    let _worker = two.start(&[]).await;

    let gateway = one.start(&[]).await;
    while get(&gateway, "/readyz").await.status != 200 {
        assert_ne!(run(&gateway, "coder", "hello").await.status, 404);
    }
    assert_eq!(run(&gateway, "coder", "hello").await.status, 200);
}

#[tokio::test(start_paused = true)]
async fn a_restarted_gateway_whose_members_are_off_becomes_ready() {
    let (one, two) = (Machine::new("gateway"), Machine::new("worker"));
    let (gateway, worker) = (one.start(&[]).await, two.start(&[&one]).await);
    settle(&[&gateway, &worker]).await;
    worker.stop().await;
    gateway.stop().await;
    let gateway = one.start(&[]).await;
    eventually("it has given up", || gateway.view().unwrap().joined).await;
    assert_eq!(get(&gateway, "/readyz").await.status, 200);
    assert_eq!(run(&gateway, "coder", "hello").await.status, 404);
}

#[tokio::test(start_paused = true)]
async fn a_node_that_gets_other_seeds_does_not_call_its_former_members() {
    let [one, two, three] = ["staging", "moved", "production"].map(Machine::new);
    let (staging, moved) = (one.start(&[]).await, two.start(&[&one]).await);
    settle(&[&staging, &moved]).await;
    moved.stop().await;
    let (production, moved) = (three.start(&[]).await, two.start(&[&three]).await);
    settle(&[&production, &moved]).await;
    assert_eq!((alive(&staging), alive(&production)), (1, 2));
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn machines_that_ran_in_turn_become_one_mesh_again() {
    let machines = ["desk", "laptop", "tower", "mini"].map(Machine::with_seeds_file);
    let mut nodes = Vec::new();
    for machine in &machines {
        nodes.push(machine.start(&[&machines[0]]).await);
    }
    settle(&nodes.iter().collect::<Vec<_>>()).await;
    for pair in machines.chunks(2) {
        for node in nodes.drain(..) {
            node.stop().await;
        }
        nodes = vec![pair[0].start(&[]).await, pair[1].start(&[]).await];
        settle(&[&nodes[0], &nodes[1]]).await;
        sleep(Duration::from_secs(6)).await;
    }
    nodes.extend([machines[0].start(&[]).await, machines[1].start(&[]).await]);
    wait_for_members(&nodes.iter().collect::<Vec<_>>()).await;
}

#[tokio::test(start_paused = true)]
async fn a_failed_write_of_the_seeds_file_is_repeated() {
    let (one, two) = (Machine::with_seeds_file("ana"), Machine::new("bob"));
    let ana = one.start(&[]).await;
    let disk = one.seeds_file().parent().unwrap().to_owned();
    fs::remove_dir(&disk).unwrap();
    let bob = two.start(&[&one]).await;
    settle(&[&ana, &bob]).await;
    sleep(Duration::from_secs(6)).await;
    fs::create_dir(&disk).unwrap();
    eventually("the file is written", || one.has_stored(&two)).await;
}

#[tokio::test(start_paused = true)]
async fn the_members_forget_the_address_of_a_node_that_has_left_for_good() {
    let [one, two] = ["ana", "bob"].map(Machine::with_seeds_file);
    let (ana, bob) = (one.start(&[]).await, two.start(&[&one]).await);
    settle(&[&ana, &bob]).await;
    assert!(one.has_stored(&two));
    assert_eq!(post(&bob, "/v1/mesh/leave", OWN).await.status, 200);
    eventually("the address is gone", || !one.has_stored(&two)).await;
}

#[tokio::test(start_paused = true)]
async fn all_members_forget_the_address_of_a_stopped_node_on_request() {
    let [one, two, three] = ["ana", "bob", "eve"].map(Machine::with_seeds_file);
    let ana = one.start(&[]).await;
    let (bob, eve) = (two.start(&[&one]).await, three.start(&[&one]).await);
    settle(&[&ana, &bob, &eve]).await;
    let request = format!(
        r#"{{"node_id":"{}"}}"#,
        eve.view().unwrap().me().unwrap().id()
    );
    eve.stop().await;
    sleep(Duration::from_secs(6)).await;
    assert!(one.has_stored(&three) && two.has_stored(&three));
    assert_eq!(post(&ana, "/v1/mesh/forget", &request).await.status, 200);
    let is_gone = || !one.has_stored(&three) && !two.has_stored(&three);
    eventually("the address is gone", is_gone).await;
}

#[tokio::test(start_paused = true)]
async fn a_node_that_left_rejoins_after_a_restart_only_on_request() {
    let [one, two] = ["desk", "laptop"].map(Machine::with_seeds_file);
    let (desk, laptop) = (one.start(&[]).await, two.start(&[&one]).await);
    settle(&[&desk, &laptop]).await;
    assert_eq!(post(&laptop, "/v1/mesh/leave", OWN).await.status, 200);
    laptop.stop().await;
    let laptop = two.start(&[]).await;
    sleep(Duration::from_secs(5)).await;
    assert_eq!(alive(&laptop), 1);
    assert_eq!(post(&laptop, "/v1/mesh/join", OWN).await.status, 200);
    settle(&[&desk, &laptop]).await;
    assert!(two.has_stored(&one));
}

#[tokio::test(start_paused = true)]
async fn a_node_that_restarts_without_its_folder_and_its_seed_is_found_again() {
    let [seed, ana, bob] = ["seed", "ana", "bob"].map(Machine::new);
    let first = seed.start(&[]).await;
    let (at_ana, at_bob) = (ana.start(&[&seed]).await, bob.start(&[&seed]).await);
    settle(&[&first, &at_ana, &at_bob]).await;
    kill_and_wait(first).await;
    kill_and_wait(at_bob).await;
    let without_folder = Machine {
        folder: TempDir::new().unwrap(),
        ..bob
    };
    let at_bob = without_folder.start(&[&seed]).await;
    wait_for_members(&[&at_ana, &at_bob]).await;
}
