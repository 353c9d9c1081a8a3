//! Starts daemons inside the test process and sends requests to them.

pub(crate) mod agent_nodes;
pub(crate) mod backend;
#[cfg(unix)]
pub(crate) mod browser;
pub(crate) mod chats;
pub(crate) mod child_process;
pub(crate) mod collector;
pub(crate) mod dns;
pub(crate) mod provider_node;

use astromesh_core::api::RunAnswer;
use astromesh_core::config::settings::{Environment, Flags, Settings};
use astromesh_core::http::{Answer, Body, Client, Pool, PoolSettings, Reach, full};
use astromeshd::Daemon;
use http_body_util::BodyExt;
use hyper::{HeaderMap, Method, Request, Response};
use maia::Url;
use maia::view::Status;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::path::Path;
use std::time::Duration;
use tempfile::TempDir;
use tokio::time::Instant;

pub(crate) use lab::{PATIENCE, eventually};

/// Mesh settings with timeouts that are ten times shorter than the defaults. A starved thread reaches them, so they are for a paused clock, and
/// for tests of processes that need a member to be found dead.
pub(crate) const QUICK: &str = "gossip_interval: 0.2, heartbeat_interval: 0.5, failure_timeout: 1.5, dead_timeout: 3, stable_after: 1";

/// Mesh settings with short intervals, and with timeouts that a busy machine does not reach. A suspect member would change the routing.
pub(crate) const STEADY: &str = "gossip_interval: 0.2, heartbeat_interval: 0.5, failure_timeout: 120, dead_timeout: 240, stable_after: 1";

/// Settings from a `runtime.yaml` with `spec`, on a free port of 127.0.0.1.
pub(crate) fn settings(name: &str, spec: &str) -> Settings {
    let folder = TempDir::new().unwrap();
    let settings = settings_in(&folder, name, spec);
    keep_until_the_test_ends(folder);
    settings
}

/// A node watches the folder of its settings, and would notice that it is gone.
pub(crate) fn keep_until_the_test_ends(folder: TempDir) {
    thread_local! {
        static FOLDERS: RefCell<Vec<TempDir>> = const { RefCell::new(Vec::new()) };
    }
    FOLDERS.with_borrow_mut(|folders| folders.push(folder));
}

/// Like `settings`, with the agent files in `folder`. It has to outlive the node, which notices when a file is gone.
pub(crate) fn settings_in(folder: &TempDir, name: &str, spec: &str) -> Settings {
    settings_with(folder, name, spec, &[])
}

/// Like `settings_in`, with these environment variables.
pub(crate) fn settings_with(
    folder: &TempDir,
    name: &str,
    spec: &str,
    variables: &[(&str, &str)],
) -> Settings {
    let text = format!(
        "apiVersion: astromesh/v1\nkind: RuntimeConfig\nmetadata: {{name: test}}\nspec:\n  {}\n",
        spec.trim().replace('\n', "\n  ")
    );
    std::fs::write(folder.path().join("runtime.yaml"), text).unwrap();
    let flags = Flags {
        config: Some(folder.path().to_path_buf()),
        ..Flags::default()
    };
    let named = Environment::empty().with("ASTROMESH_NODE_NAME", name);
    let environment = variables
        .iter()
        .fold(named, |all, (name, value)| all.with(name, value));
    let mut settings = Settings::load(&flags, &environment).unwrap();
    adapt_to_test(&mut settings, name, spec);
    if !spec.contains("stop_delay") {
        // Tests ask for `/readyz` as load balancers do.
        settings.limits.stop_delay = Duration::ZERO;
    }
    settings
}

/// Gives a node a port that no other test gets, and the seed and the clock of the test. On the real clock it has one thread or three, unless `spec` says
/// how many: most meshes then have both.
pub(crate) fn adapt_to_test(settings: &mut Settings, name: &str, spec: &str) {
    settings.api.host = Ipv4Addr::LOCALHOST.into();
    settings.api.port = lab::free_address().port();
    if !spec.contains("threads:") {
        settings.api.threads = 1 + 2 * (name.len() % 2);
    }
    let is_steady = spec.contains(STEADY) && !spec.contains("exchange_timeout");
    if let Some(mesh) = &mut settings.mesh
        && is_steady
        && !lab::is_paused()
    {
        // A member whose exchanges time out gets no requests, long before it is suspect.
        mesh.config.exchange_timeout = mesh.config.failure_timeout / 4;
    }
    lab::seed_nodes();
    lab::follow_test_clock(settings);
}

/// A folder with one agent file.
pub(crate) fn folder_with_agent(name: &str, spec: &str) -> TempDir {
    let folder = TempDir::new().unwrap();
    write_agent(folder.path(), name, spec);
    folder
}

pub(crate) fn write_agent(folder: &Path, name: &str, spec: &str) {
    let agents = folder.join("agents");
    std::fs::create_dir_all(&agents).unwrap();
    let text = format!(
        "apiVersion: astromesh/v1\nkind: Agent\nmetadata: {{name: {name}}}\nspec:\n  {spec}\n"
    );
    std::fs::write(agents.join(format!("{name}.agent.yaml")), text).unwrap();
}

/// A node without a mesh.
pub(crate) async fn start_node(name: &str, spec: &str) -> Daemon {
    Daemon::start(settings(name, spec)).await.unwrap()
}

/// A mesh node with the settings in `QUICK`.
pub(crate) async fn member(name: &str, seeds: &[&Daemon], services: &str) -> Daemon {
    member_with(QUICK, name, seeds, services).await
}

/// A mesh node with the settings in `STEADY`.
pub(crate) async fn steady_member(name: &str, seeds: &[&Daemon], services: &str) -> Daemon {
    member_with(STEADY, name, seeds, services).await
}

async fn member_with(timing: &str, name: &str, seeds: &[&Daemon], services: &str) -> Daemon {
    let seeds: Vec<_> = seeds.iter().map(|seed| seed.url().to_string()).collect();
    let mesh = format!(
        "mesh: {{enabled: true, {timing}, seeds: [{}]}}",
        seeds.join(", ")
    );
    start_node(name, &format!("{mesh}\nservices: {{{services}}}")).await
}

pub(crate) fn client() -> Client {
    Client::new(PATIENCE)
}

pub(crate) async fn get(daemon: &Daemon, path: &str) -> Answer {
    client()
        .send(&daemon.url(), Method::GET, path, None)
        .await
        .unwrap()
}

pub(crate) async fn post(daemon: &Daemon, path: &str, body: &str) -> Answer {
    let body = Some(body.as_bytes().to_vec());
    client()
        .send(&daemon.url(), Method::POST, path, body)
        .await
        .unwrap()
}

/// Sends a request and returns as soon as the response headers arrive.
pub(crate) async fn open(node: &Daemon, path: &str, body: &str) -> Response<Body> {
    let mut request = Request::new(full(body.to_owned()));
    *request.method_mut() = Method::POST;
    *request.uri_mut() = path.parse().unwrap();
    let pool = Pool::new(PoolSettings::new(Reach::Anywhere));
    let sent = pool.send(&node.url(), request).await;
    sent.unwrap().map(|body| {
        // The connection closes when the pool is dropped.
        Body::new(body.map_frame(move |frame| {
            let _ = &pool;
            frame
        }))
    })
}

pub(crate) async fn post_with(url: &Url, path: &str, body: &str, headers: HeaderMap) -> Answer {
    let mut request = Request::new(full(body.to_owned()));
    *request.method_mut() = Method::POST;
    *request.uri_mut() = path.parse().unwrap();
    *request.headers_mut() = headers;
    client().send_request(url, request).await.unwrap()
}

pub(crate) async fn run(daemon: &Daemon, agent: &str, query: &str) -> Answer {
    let body = serde_json::json!({ "query": query }).to_string();
    post(daemon, &format!("/v1/agents/{agent}/run"), &body).await
}

/// Checks that a run succeeded, and returns the name of the node that ran it.
pub(crate) fn node_that_ran(answer: &Answer) -> String {
    assert_eq!(answer.status, 200, "{}", answer.detail());
    let ran: RunAnswer = answer.json().unwrap();
    assert_eq!(answer.headers["x-astromesh-routed-to"], ran.node);
    ran.node
}

/// Kills `daemon` and waits until its connections are closed. Until then, a gateway may still send requests to it. They fail
/// without a retry, because the daemon may have run them.
pub(crate) async fn kill_and_wait(daemon: Daemon) {
    let port = daemon.address().port();
    daemon.kill().await;
    // Reading the table of connections can take long, and the other nodes of the test answer on this thread.
    eventually("the connections are closed", async || {
        let is_connected = tokio::task::spawn_blocking(move || is_connected_to(port));
        !is_connected.await.unwrap()
    })
    .await;
}

/// Whether a process on this machine has an established connection to that port.
fn is_connected_to(port: u16) -> bool {
    const ESTABLISHED: &str = "01";
    let there = format!(":{port:04X}");
    let connections = std::fs::read_to_string("/proc/net/tcp").unwrap();
    connections.lines().any(|connection| {
        let mut fields = connection.split_whitespace().skip(2);
        let is_there = fields.next().is_some_and(|remote| remote.ends_with(&there));
        is_there && fields.next() == Some(ESTABLISHED)
    })
}

/// The number of members that `daemon` sees as alive, including itself.
pub(crate) fn alive(daemon: &Daemon) -> usize {
    let view = daemon.view().unwrap();
    view.members
        .iter()
        .filter(|seen| seen.confirmed || seen.is_local)
        .filter(|seen| seen.status == Status::Alive)
        .count()
}

/// Waits until each daemon sees as many alive members as there are `daemons`.
pub(crate) async fn wait_for_members(daemons: &[&Daemon]) {
    eventually("all daemons see each other", || {
        daemons.iter().all(|daemon| alive(daemon) == daemons.len())
    })
    .await;
}

/// Waits until the daemons see each other, and until each one has heard which servers and models the others have.
pub(crate) async fn settle(daemons: &[&Daemon]) {
    /// Longer than a node holds back a change of its servers.
    const QUIET: Duration = Duration::from_millis(2_500);
    let state = |daemon: &&Daemon| {
        let view = daemon.view().unwrap();
        let members = view.members.iter();
        let members = members.map(|it| (it.name().to_string(), it.metadata().clone()));
        members.collect::<BTreeMap<_, _>>()
    };
    wait_for_members(daemons).await;
    let mut since = (Instant::now(), state(&daemons[0]));
    eventually("the mesh has settled", || {
        if !daemons.iter().all(|daemon| state(daemon) == since.1) {
            since = (Instant::now(), state(&daemons[0]));
        }
        since.0.elapsed() >= QUIET
    })
    .await;
}
