//! A daemon in a process of its own.

use crate::{PATIENCE, wall, within};
use astromesh_core::api::{MeshEvent, MeshStatus, RequestStatus, SystemStatus};
use astromesh_core::http::{Answer, Client, Stream};
use hyper::{HeaderMap, Method};
use maia::Url;
use maia::key::Keys;
use maia::tokio::Tls;
use serde_json::Value;
use std::fs::{File, read_to_string};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use tempfile::TempDir;
use tokio::net::TcpStream;
use tokio::time::sleep;

/// The most time for a start, even on a busy machine.
const START: Duration = Duration::from_secs(30);

/// The most time for a graceful shutdown: the daemon waits up to 60 s for requests in flight.
const STOP: Duration = Duration::from_secs(75);

/// A daemon in a process of its own. Dropping it kills the process.
#[derive(Debug)]
pub struct DaemonProcess {
    /// Its name in the mesh.
    pub name: String,
    /// Its id in the mesh, which changes with each start. Empty without a mesh.
    pub id: String,
    /// Its address.
    pub url: Url,
    /// Uses the key of the node, if it has one.
    pub client: Client,
    command: Command,
    child: Child,
    folder: TempDir,
    events: Arc<Mutex<Vec<MeshEvent>>>,
    /// How many seconds its clock is ahead of that of this machine, once its events are recorded.
    pub clock_ahead: f64,
}

impl DaemonProcess {
    /// Starts the program with `command` and a `runtime.yaml` with `spec`. Returns as soon as it answers at `url`.
    pub async fn start(command: Command, name: &str, url: &str, spec: &str) -> Self {
        Self::start_in(TempDir::new().unwrap(), command, name, url, spec).await
    }

    /// The same with a folder that may contain other files, such as agents.
    pub async fn start_in(
        folder: TempDir,
        mut command: Command,
        name: &str,
        url: &str,
        spec: &str,
    ) -> Self {
        let head = "apiVersion: astromesh/v1\nkind: RuntimeConfig\nmetadata: {name: test}";
        let text = format!("{head}\nspec:\n{spec}");
        std::fs::write(folder.path().join("runtime.yaml"), text).unwrap();
        let log = File::create(folder.path().join("log")).unwrap();
        command.arg("--config").arg(folder.path());
        command.current_dir(folder.path()).stdin(Stdio::null());
        command.stdout(Stdio::null()).stderr(log);
        let mut variables = command.get_envs();
        let keys = variables.find_map(|(name, value)| {
            let value = value?.to_str().unwrap();
            match name.to_str().unwrap() {
                "ASTROMESH_KEY" => Some(value.to_owned()),
                "ASTROMESH_KEY_FILE" => Some(read_to_string(value).unwrap()),
                _ => None,
            }
        });
        let keys = keys.map(|keys| keys.parse::<Keys>().unwrap());
        let mut daemon = Self {
            name: name.to_owned(),
            id: String::new(),
            url: Url::new(url).unwrap(),
            client: Client::with_key(PATIENCE, keys.as_ref().map(Tls::new)),
            child: command.spawn().unwrap(),
            command,
            folder,
            events: Arc::default(),
            clock_ahead: 0.0,
        };
        daemon.wait_until_ready().await;
        daemon
    }

    /// Starts the process again, with the same files at the same address. Returns when it accepts connections.
    pub async fn restart(&mut self) -> Instant {
        self.kill();
        self.child = self.command.spawn().unwrap();
        let authority = self.url.as_str().trim_start_matches("http://").to_owned();
        within(START, "the daemon accepts connections", async || {
            TcpStream::connect(&authority).await.is_ok()
        })
        .await;
        Instant::now()
    }

    async fn wait_until_ready(&mut self) {
        let deadline = Instant::now() + START;
        loop {
            if let Some(status) = self.try_status().await {
                self.id = status.mesh.map_or_else(String::new, |mesh| mesh.node_id);
                return;
            }
            let ended = self.child.try_wait().unwrap();
            assert_eq!(ended, None, "{} has ended", self.name);
            assert!(Instant::now() < deadline, "{} never answers", self.name);
            sleep(Duration::from_millis(10)).await;
        }
    }

    /// Sends a GET request. Returns `None` if there is no response.
    pub async fn try_get(&self, path: &str) -> Option<Answer> {
        let answer = self.client.send(&self.url, Method::GET, path, None);
        answer.await.ok()
    }

    /// Sends a GET request. Panics if there is no response.
    pub async fn get(&self, path: &str) -> Answer {
        let answer = self.try_get(path).await;
        answer.unwrap_or_else(|| panic!("{} does not answer {path}", self.name))
    }

    /// Sends a POST request. Panics if there is no response.
    pub async fn post(&self, path: &str, body: &str) -> Answer {
        let body = Some(body.as_bytes().to_vec());
        let answer = self.client.send(&self.url, Method::POST, path, body).await;
        answer.unwrap_or_else(|error| panic!("{}: {error}", self.name))
    }

    /// Sends the request in a task of its own, so it stays open if the test stops waiting for it.
    pub fn spawn_post(
        &self,
        path: &'static str,
        body: &str,
    ) -> tokio::task::JoinHandle<Option<Answer>> {
        let (client, url) = (self.client.clone(), self.url.clone());
        let body = Some(body.as_bytes().to_vec());
        tokio::spawn(async move { client.send(&url, Method::POST, path, body).await.ok() })
    }

    /// The status of this node, or `None` if it does not respond.
    pub async fn try_status(&self) -> Option<SystemStatus> {
        self.try_get("/v1/system/status").await?.json().ok()
    }

    /// The status of this node. Panics if there is no response.
    pub async fn status(&self) -> SystemStatus {
        self.get("/v1/system/status").await.json().unwrap()
    }

    /// The mesh status of this node, or `None` if it does not respond.
    pub async fn try_mesh(&self) -> Option<MeshStatus> {
        self.try_status().await?.mesh
    }

    /// The mesh status of this node.
    pub async fn mesh(&self) -> MeshStatus {
        self.status().await.mesh.expect("the mesh is enabled")
    }

    /// The request counters of this node.
    pub async fn requests(&self) -> RequestStatus {
        self.status().await.requests
    }

    /// The member list that this node sends to other nodes, including the leader.
    pub async fn table(&self) -> Value {
        self.get("/v1/mesh/state").await.json().unwrap()
    }

    /// The entries of the member list.
    pub async fn records(&self) -> Vec<Value> {
        match self.table().await["nodes"].take() {
            Value::Array(records) => records,
            other => panic!("{} has no member list: {other}", self.name),
        }
    }

    /// The entry of the member with this id.
    pub async fn record(&self, id: &str) -> Option<Value> {
        let records = self.records().await;
        records.into_iter().find(|record| record["node_id"] == id)
    }

    /// Records the events of this node from now on.
    pub async fn record_events(&mut self) {
        let (path, headers) = ("/v1/mesh/events", HeaderMap::new());
        let mut stream = self.client.open(&self.url, path, headers).await.unwrap();
        let mut text = String::new();
        // The first event describes the node itself. A small difference is the delay until it was read.
        let first = next_event(&mut stream, &mut text).await;
        let ahead = first.expect("a first event").at - wall();
        self.clock_ahead = if ahead.abs() < 1.0 { 0.0 } else { ahead };
        let events = Arc::clone(&self.events);
        tokio::spawn(async move {
            while let Some(event) = next_event(&mut stream, &mut text).await {
                events.lock().unwrap().push(event);
            }
        });
    }

    /// The recorded events, with times by the clock of this machine.
    pub fn events(&self) -> Vec<MeshEvent> {
        let mut events = self.events.lock().unwrap().clone();
        for event in &mut events {
            event.at -= self.clock_ahead;
        }
        events
    }

    /// The id of the process.
    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Sends a signal to this process. `name` is an option of `kill`, such as `-TERM`.
    pub fn signal(&self, name: &str) {
        let mut kill = Command::new("kill");
        kill.arg(name).arg(self.pid().to_string());
        assert!(kill.status().unwrap().success(), "kill {name}");
    }

    /// Kills the process with SIGKILL and waits until it has ended.
    pub fn kill(&mut self) {
        self.child.kill().unwrap();
        self.child.wait().unwrap();
    }

    /// Waits until the process has ended and returns the exit code.
    pub async fn exit_code(&mut self) -> Option<i32> {
        let mut status = None;
        within(STOP, "the process ends", async || {
            status = self.child.try_wait().unwrap();
            status.is_some()
        })
        .await;
        status.and_then(|status| status.code())
    }

    /// The log lines that contain `part`.
    pub fn logged(&self, part: &str) -> Vec<String> {
        let log = read_to_string(self.log()).unwrap();
        let lines = log.lines().filter(|line| line.contains(part));
        lines.map(str::to_owned).collect()
    }

    fn log(&self) -> PathBuf {
        self.folder.path().join("log")
    }
}

impl Drop for DaemonProcess {
    fn drop(&mut self) {
        drop(self.child.kill());
        drop(self.child.wait());
        if std::thread::panicking() {
            let log = read_to_string(self.log()).unwrap_or_default();
            #[allow(clippy::print_stderr, reason = "explains why a test fails")]
            {
                eprintln!("--- log of {} at {}\n{log}", self.name, self.url);
            }
        }
    }
}

/// Reads the next event. `text` holds what has arrived after the last one.
async fn next_event(stream: &mut Stream, text: &mut String) -> Option<MeshEvent> {
    loop {
        while let Some(end) = text.find("\n\n") {
            let message: String = text.drain(..end + 2).collect();
            let data = message.lines().find_map(|line| line.strip_prefix("data: "));
            if let Some(event) = data.and_then(|data| serde_json::from_str(data).ok()) {
                return Some(event);
            }
        }
        let part = stream.next().await.ok()??;
        text.push_str(&String::from_utf8_lossy(&part));
    }
}

/// The `spec` of a mesh node. `api`, `services` and `mesh` are the texts between the braces of these sections.
pub fn spec(name: &str, api: &str, services: &str, mesh: &str, seeds: &[&Url]) -> String {
    let seeds: Vec<_> = seeds.iter().map(|seed| seed.as_str()).collect();
    let seeds = seeds.join(", ");
    format!(
        "  api: {{{api}}}\n  services: {{{services}}}\n  mesh: {{enabled: true, node_name: {name}, seeds: [{seeds}], {mesh}}}\n"
    )
}

/// Memory of a process from `/proc`: `VmRSS` is the current use, `VmHWM` the highest use so far, and `RssAnon` the part that is
/// not shared with other processes.
pub fn memory_bytes(pid: u32, which: &str) -> u64 {
    let status = read_to_string(format!("/proc/{pid}/status")).unwrap();
    let line = status.lines().find(|line| line.starts_with(which));
    let kib = line.and_then(|line| line.split_whitespace().nth(1)?.parse::<u64>().ok());
    1_024 * kib.unwrap_or_else(|| panic!("no {which} in {status}"))
}
