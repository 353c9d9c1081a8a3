//! Three processes of the example `sharded_cache`, as a StatefulSet runs them.

use crate::{Instance, TIMEOUT, ask, program};
use hyper::StatusCode;
use lab::{VirtualNetwork, eventually, ok_if};
use maia::key::Key;
use maia::{Identity, Member, View};
use std::fs::{File, read_to_string};
use std::net::SocketAddr;
use std::process::{Command, Stdio};
use tempfile::NamedTempFile;
use tokio::net::TcpStream;

pub(super) const ALL: [usize; 3] = [0, 1, 2];

pub(super) struct Deployment {
    instances: [Option<Instance>; 3],
    pub(super) addresses: [SocketAddr; 3],
    /// The key for instances that start from now on.
    pub(super) key: Key,
    /// All instances append to it, so it has their lines in order.
    log: NamedTempFile,
    /// Declared last, so that it outlives the processes.
    pub(super) network: Option<VirtualNetwork>,
}

impl Deployment {
    /// Without a `network`, the instances are on loopback.
    pub(super) fn new(network: Option<VirtualNetwork>) -> Self {
        let addresses = ALL.map(|place| match &network {
            Some(network) => {
                let host = network.address(place + 1).parse().expect("an address");
                SocketAddr::new(host, 9000)
            }
            None => lab::free_address(),
        });
        Self {
            instances: [None, None, None],
            addresses,
            key: Key::generate(),
            log: NamedTempFile::new().expect("a file"),
            network,
        }
    }

    /// Starts an instance, and waits until it listens.
    pub(super) async fn spawn(&mut self, place: usize) {
        let address = self.addresses[place];
        let seeds = self.addresses.map(|address| address.to_string());
        let mut command = Command::new(program("sharded_cache"));
        command.envs([
            ("CACHE_NAME", name(place)),
            ("CACHE_ADDRESS", address.to_string()),
            ("CACHE_KEY", self.key.expose()),
            ("CACHE_TIMEOUT_SECONDS", (TIMEOUT.as_secs() / 3).to_string()),
            ("CACHE_MAIA_SEEDS", seeds.join(",")),
        ]);
        command.envs([
            ("CACHE_MAIA_EXPECTED_NODES", "3"),
            ("CACHE_MAIA_GOSSIP_INTERVAL", "500ms"),
            ("CACHE_MAIA_FAILURE_TIMEOUT", "8s"),
            ("CACHE_MAIA_DEAD_TIMEOUT", "10s"),
        ]);
        if let Some(network) = &self.network {
            command = network.on_host(place + 1, &command);
        }
        let log = File::options().append(true).open(self.log.path());
        command.stdin(Stdio::null()).stdout(log.expect("it exists"));
        let mut command = tokio::process::Command::from(command);
        let process = command.kill_on_drop(true).spawn().expect("it starts");
        self.instances[place] = Some(Instance { address, process });
        let listens = async || TcpStream::connect(address).await.is_ok();
        eventually("it listens", listens).await;
    }

    /// Starts an instance, and waits until it is ready.
    pub(super) async fn start(&mut self, place: usize) {
        self.spawn(place).await;
        eventually("it is ready", async || self.is_ready(place).await).await;
    }

    /// Takes an instance, to stop it. Dropping it kills its process.
    pub(super) fn take(&mut self, place: usize) -> Instance {
        self.instances[place].take().expect("it runs")
    }

    pub(super) async fn is_ready(&self, place: usize) -> bool {
        ask(self.addresses[place], "GET", "/readyz").await.0 == StatusCode::OK
    }

    pub(super) async fn metric(&self, place: usize, name: &str) -> usize {
        let (_, text) = ask(self.addresses[place], "GET", "/metrics").await;
        let mut lines = text.lines();
        let value = lines.find_map(|line| line.strip_prefix(name)?.trim().parse().ok());
        value.expect(name)
    }

    /// Waits until exactly one of these instances leads, and returns it.
    pub(super) async fn leader(&self, places: &[usize]) -> usize {
        let leaders = eventually("one instance leads", async || {
            let mut leaders = Vec::new();
            for place in places {
                if self.metric(*place, "mesh_leader").await == 1 {
                    leaders.push(*place);
                }
            }
            ok_if(leaders.len() == 1, leaders)
        });
        leaders.await[0]
    }

    /// Waits until these instances list only each other, and each has as many entries as it owns of `keys`.
    pub(super) async fn wait_for_balance(&self, places: &[usize], keys: &[String]) {
        let view: View = places.iter().map(|place| self.member(*place)).collect();
        let owned = |place: usize| {
            let owners = keys
                .iter()
                .flat_map(|key| view.owners("cache", key).take(2));
            owners.filter(|it| it.id().as_str() == name(place)).count()
        };
        let expected: Vec<_> = places.iter().map(|it| (places.len(), owned(*it))).collect();
        eventually(&format!("members and entries: {expected:?}"), async || {
            let mut found = Vec::new();
            for place in places {
                let members = self.metric(*place, "mesh_members").await;
                found.push((members, self.metric(*place, "cache_entries").await));
            }
            ok_if(found == expected, found)
        })
        .await;
    }

    fn member(&self, place: usize) -> Member {
        let me = maia::identity(&name(place), self.addresses[place]).expect("a name");
        Member::new(Identity {
            id: name(place).parse().expect("an id"),
            services: vec!["cache".parse().expect("a label")],
            ..me
        })
    }

    pub(super) fn log(&self) -> String {
        read_to_string(self.log.path()).expect("it is text")
    }
}

impl Drop for Deployment {
    #[expect(clippy::print_stderr, reason = "the log explains a failure")]
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("{}", self.log());
        }
    }
}

fn name(place: usize) -> String {
    format!("cache-{place}")
}
