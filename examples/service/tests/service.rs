//! Starts three instances of each service, gives them jobs, and ends one of them.

mod agent;
mod connect_info;
mod grpc;
mod hello;
mod jobs;
mod limit;
mod sharded_cache;
mod shared_state;

use http_body_util::{BodyExt, Full};
use hyper::body::Bytes;
use hyper::{Request, StatusCode, client};
use lab::eventually;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::{ExitStatus, Stdio};
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio::process::{Child, Command};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

const TIMEOUT: Duration = Duration::from_secs(30);

struct Instance {
    address: SocketAddr,
    process: Child,
}

impl Instance {
    async fn start(name: &str, seed: Option<SocketAddr>) -> Self {
        Self::start_with(name, seed, None).await
    }

    /// Starts an example, in a mesh with this key.
    async fn start_with(name: &str, seed: Option<SocketAddr>, key: Option<&str>) -> Self {
        let seed = seed.map(|seed| seed.to_string());
        Self::start_program(name, seed.as_slice(), key).await
    }

    /// Starts an example with the arguments after its address.
    async fn start_program(name: &str, args: &[String], key: Option<&str>) -> Self {
        let address = lab::free_address();
        let process = Command::new(program(name))
            .arg(address.to_string())
            .args(args)
            .envs(key.map(|key| ("ASTROMESH_KEY", key)))
            .stdin(Stdio::null())
            .kill_on_drop(true)
            .spawn();
        let process = process.expect("`cargo build --examples` has built it");
        eventually("it listens", async || {
            TcpStream::connect(address).await.is_ok()
        })
        .await;
        Self { address, process }
    }

    async fn signal(&self, name: &str) {
        let id = self.process.id().expect("it runs").to_string();
        let kill = Command::new("kill").args([name, &id]).status().await;
        assert!(kill.expect("kill is a program").success());
    }

    /// Sends SIGINT, and waits for the end.
    async fn stop(mut self) -> ExitStatus {
        self.signal("-INT").await;
        let end = timeout(TIMEOUT, self.process.wait()).await;
        end.expect("it ends").expect("it has a status")
    }
}

/// The path of an example. Cargo builds them with the tests, into `examples` in one of the folders above this program.
fn program(name: &str) -> PathBuf {
    let tests = std::env::current_exe().expect("it has a path");
    let file = format!("examples/{name}{}", std::env::consts::EXE_SUFFIX);
    let mut places = tests.ancestors().map(|folder| folder.join(&file));
    let found = places.find(|place| place.is_file());
    found.expect("`cargo build --examples` has built it")
}

/// Sends a request, and returns the response as text.
async fn ask(address: SocketAddr, method: &str, path: &str) -> (StatusCode, String) {
    send(address, method, path, "job").await
}

async fn send(address: SocketAddr, method: &str, path: &str, body: &str) -> (StatusCode, String) {
    let exchange = async {
        let stream = TcpStream::connect(address).await.expect("it listens");
        let stream = hyper_util::rt::TokioIo::new(stream);
        let (mut sender, connection) = client::conn::http1::handshake(stream).await.expect("HTTP");
        tokio::spawn(connection);
        let request = Request::builder().method(method).uri(path);
        let request = request.header("host", address.to_string());
        let body = Full::new(Bytes::from(body.to_owned()));
        let request = request.body(body).expect("valid");
        let response = sender.send_request(request).await.expect("a response");
        let status = response.status();
        let body = response.into_body().collect().await.expect("a whole body");
        let text = String::from_utf8(body.to_bytes().to_vec()).expect("text");
        (status, text)
    };
    timeout(TIMEOUT, exchange).await.expect("in time")
}

/// Sends nine jobs at the same time to one instance. Returns how many each instance has run, the busiest first.
async fn nine_jobs(address: SocketAddr) -> Vec<usize> {
    let mut jobs = JoinSet::new();
    for _ in 0..9 {
        jobs.spawn(ask(address, "POST", "/"));
    }
    let mut responses = jobs.join_all().await;
    responses.sort_by(|(_, one), (_, other)| one.cmp(other));
    for (status, text) in &responses {
        assert_eq!(*status, StatusCode::OK);
        assert!(text.starts_with("job: done at http://127.0.0.1:"), "{text}");
    }
    let same = responses.chunk_by(|(_, one), (_, other)| one == other);
    let mut counts: Vec<usize> = same.map(<[_]>::len).collect();
    counts.sort_unstable_by(|one, other| other.cmp(one));
    counts
}

async fn instances_share_jobs_and_survive_the_death_of_one(name: &str) {
    let first = Instance::start(name, None).await;
    let second = Instance::start(name, Some(first.address)).await;
    let mut third = Instance::start(name, Some(second.address)).await;
    eventually("there are three members", async || {
        let (_, state) = ask(first.address, "GET", "/v1/mesh/state").await;
        state.matches("\"status\":\"alive\"").count() == 3
    })
    .await;
    // Two that come at the same moment may choose the same instance.
    let counts = nine_jobs(first.address).await;
    assert!(counts.len() == 3 && counts[0] <= 4, "{counts:?}");

    // It gets jobs, and finishes none before it dies.
    third.signal("-STOP").await;
    let jobs = tokio::spawn(nine_jobs(first.address));
    sleep(Duration::from_millis(300)).await;
    third.process.kill().await.expect("it runs");
    let counts = jobs.await.expect("all jobs are done");
    assert_eq!(counts.iter().sum::<usize>(), 9);
    assert_eq!(
        counts.len(),
        2,
        "the jobs of the dead instance were repeated"
    );

    assert!(second.stop().await.success());
    assert_eq!(nine_jobs(first.address).await, [9]);
    assert!(first.stop().await.success());
}

#[tokio::test]
async fn the_service_on_tokio() {
    instances_share_jobs_and_survive_the_death_of_one("service").await;
}

#[tokio::test]
async fn the_service_on_smol() {
    instances_share_jobs_and_survive_the_death_of_one("service_smol").await;
}

#[tokio::test]
async fn another_instance_runs_the_jobs_of_a_frozen_one() {
    let run = async |name: &str| {
        let first = Instance::start(name, None).await;
        let second = Instance::start(name, Some(first.address)).await;
        eventually("both run jobs", async || {
            nine_jobs(first.address).await.len() == 2
        })
        .await;
        second.signal("-STOP").await;
        assert_eq!(nine_jobs(first.address).await, [9], "{name}");
    };
    tokio::join!(run("service"), run("service_smol"));
}

#[tokio::test]
async fn each_example_for_deployments_joins_the_mesh_that_a_variable_names() {
    for name in ["agent", "jobs", "service", "service_smol", "shared_state"] {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0")
            .await
            .expect("a port");
        let seed = listener.local_addr().expect("it has one");
        // This member rejects each instance with another name, also with the default one.
        let config = maia::Config {
            mesh: "staging".parse().expect("a name"),
            ..maia::Config::default()
        };
        let me = maia::identity("seed", seed).expect("a name");
        let mesh = maia::Mesh::join(config, me).await.expect("valid settings");
        tokio::spawn(mesh.serve(listener));
        let folder = tempfile::tempdir().expect("a folder");
        let _process = Command::new(program(name))
            .arg("127.0.0.1:0")
            .args((name == "jobs").then_some(folder.path()))
            .arg(seed.to_string())
            .env("MESH", "staging")
            .kill_on_drop(true)
            .spawn()
            .expect("`cargo build --examples` has built it");
        eventually(&format!("{name} has joined"), async || {
            let (_, state) = ask(seed, "GET", "/v1/mesh/state").await;
            state.matches("\"status\":\"alive\"").count() == 2
        })
        .await;
    }
}

#[test]
fn the_service_is_in_the_readme() {
    let example = include_str!("../../service.rs");
    let (_, program) = example.split_once(")]\n").expect("an attribute");
    assert!(include_str!("../../../maia/README.md").contains(program));
}

#[tokio::test]
async fn the_service_leaves_at_sigterm_although_a_client_has_sent_half_a_request() {
    let first = Instance::start("service", None).await;
    let mut second = Instance::start("service", Some(first.address)).await;
    let members = async || {
        ask(first.address, "GET", "/v1/mesh/state")
            .await
            .1
            .matches("node_id")
            .count()
    };
    eventually("there are two members", async || members().await >= 2).await;
    let mut client = TcpStream::connect(second.address)
        .await
        .expect("it listens");
    let half = b"POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 100\r\n\r\nhalf";
    client.write_all(half).await.expect("it reads");
    // A whole job takes a second, and shows that the instance has read the half one.
    assert_eq!(ask(second.address, "POST", "/").await.0, StatusCode::OK);
    second.signal("-TERM").await;
    let end = timeout(TIMEOUT, second.process.wait()).await;
    assert!(end.expect("it ends").expect("it has a status").success());
    assert_eq!(members().await, 1, "it has left");
}

#[tokio::test]
async fn the_service_names_a_seed_that_does_not_answer() {
    // A socket that is bound and does not listen refuses connections.
    let socket = tokio::net::TcpSocket::new_v4().expect("a socket");
    socket.bind(([127, 0, 0, 1], 0).into()).expect("a port");
    let seed = socket.local_addr().expect("it has one").to_string();
    let mut process = Command::new(program("service"))
        .args(["127.0.0.1:0", &seed])
        .stderr(Stdio::piped())
        .kill_on_drop(true)
        .spawn()
        .expect("`cargo build --examples` has built it");
    let mut lines = BufReader::new(process.stderr.take().expect("a pipe")).lines();
    let mut next_line = async || {
        let line = timeout(TIMEOUT, lines.next_line()).await;
        let line = line.expect("it says something");
        line.expect("text").expect("a line")
    };
    assert!(next_line().await.starts_with("this instance has the id "));
    let line = next_line().await;
    assert!(
        line.contains(&seed) && line.contains("connection refused"),
        "{line}"
    );
}
