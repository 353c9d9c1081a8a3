//! How soon the leader's task runs again, beside etcd: `cargo run --release --bin failover`.
//!
//! Each cluster is a group of real processes on loopback. A member of `maia` is this program, whose task prints a line as it starts.
//! A member of etcd logs a line when it becomes the leader of its Raft group. The time counts from the signal to that line.
#![expect(clippy::print_stdout, reason = "the program prints a table")]

use argh::FromArgs;
use benches::quantile;
use lab::free_port;
use maia::tokio::{identity, shutdown_signal};
use maia::{Config, Mesh, Rng};
use std::error::Error;
use std::io::{BufRead, BufReader, pipe};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{Receiver, channel};
use std::thread::sleep;
use std::time::{Duration, Instant};
use tempfile::TempDir;

/// Stop the leader of a mesh and of an etcd cluster, and measure the time until the next one begins.
#[derive(FromArgs)]
struct Options {
    /// the members of each cluster (3)
    #[argh(option, default = "3")]
    members: usize,
    /// how often each fault is measured (10)
    #[argh(option, default = "10")]
    runs: usize,
    /// the lease of maia in milliseconds (1000, like the election timeout of etcd)
    #[argh(option, default = "1_000")]
    lease: u64,
    /// the program etcd (etcd)
    #[argh(option, default = "\"etcd\".into()")]
    etcd: PathBuf,
    /// run as the member with this address; the benchmark sets this itself
    #[argh(option)]
    member: Option<String>,
    /// the addresses of all members, with --member
    #[argh(positional)]
    seeds: Vec<String>,
}

/// The member of `maia` with the greatest id may take over 10 s after its start.
const START_TIME: Duration = Duration::from_secs(18);
const TIMEOUT: Duration = Duration::from_secs(60);
/// Both programs print these words.
const LEADS: &str = "became leader at term";

/// The faults, and their signals. A frozen process is as silent as a machine without power, and refuses no connection.
const FAULTS: [(&str, &str); 3] = [
    ("is killed", "-KILL"),
    ("is frozen", "-STOP"),
    ("stops gracefully", "-TERM"),
];

type Outcome<T> = Result<T, Box<dyn Error>>;

fn main() -> Outcome<()> {
    let options: Options = argh::from_env();
    if let Some(address) = &options.member {
        return run_member(
            address,
            &options.seeds,
            Duration::from_millis(options.lease),
        );
    }
    if options.members < 3 || options.runs == 0 {
        return Err("expected at least 3 members and 1 run".into());
    }
    let mut times = FAULTS.map(|_| [Vec::new(), Vec::new()]);
    let mut rng = Rng::random();
    for _ in 0..options.runs {
        let pair = |_| Ok([Cluster::of_maia(&options)?, Cluster::of_etcd(&options)?]);
        let pairs: Vec<[Cluster; 2]> = FAULTS.iter().map(pair).collect::<Outcome<_>>()?;
        sleep(START_TIME);
        for ((pair, (_, signal)), times) in pairs.into_iter().zip(FAULTS).zip(&mut times) {
            for (cluster, times) in pair.into_iter().zip(times) {
                // The fault may come at any moment between two heartbeats.
                sleep(Duration::from_millis(200).mul_f64(rng.fraction()));
                times.push(cluster.fail_over(signal)?);
            }
        }
    }
    println!("| the leader | `maia`: the task runs again | etcd: its own Raft leader is elected |");
    println!("| --- | --- | --- |");
    for ((fault, _), [maia, etcd]) in FAULTS.iter().zip(&times) {
        println!("| {fault} | {} | {} |", summary(maia), summary(etcd));
    }
    Ok(())
}

/// The median, and the range.
fn summary(times: &[Duration]) -> String {
    let [median, least, most] =
        [0.5, 0.0, 1.0].map(|share| quantile(times, share).unwrap_or_default().as_secs_f64());
    format!("{median:.2} s ({least:.2} to {most:.2})")
}

#[tokio::main(flavor = "current_thread")]
async fn run_member(address: &str, seeds: &[String], lease: Duration) -> Outcome<()> {
    let config = Config {
        expected_nodes: Some(seeds.len()),
        ..Config::with_seeds(seeds)?
    };
    let listener = tokio::net::TcpListener::bind(address).await?;
    let me = identity("member", listener.local_addr()?)?;
    let mesh = Mesh::builder(config, me).lease_duration(lease);
    let mesh = mesh.join().await?;
    tokio::spawn(mesh.serve(listener));
    tokio::spawn(mesh.lead(async |term| println!("{LEADS} {term}")));
    shutdown_signal().await?;
    mesh.leave().await;
    Ok(())
}

/// Processes that elect a leader. They are killed when this is dropped.
struct Cluster {
    members: Vec<Child>,
    /// The members that have become the leader, and when.
    leaders: Receiver<(usize, Instant)>,
    folder: TempDir,
}

impl Cluster {
    fn of_maia(options: &Options) -> Outcome<Self> {
        let (program, addresses) = (std::env::current_exe()?, free_addresses(options.members));
        Self::start(addresses.iter().map(|address| {
            let mut command = Command::new(&program);
            command.args(["--lease", &options.lease.to_string()]);
            command.args(["--member", address]).args(&addresses);
            command
        }))
    }

    fn of_etcd(options: &Options) -> Outcome<Self> {
        let [peers, clients] = [(); 2].map(|()| free_addresses(options.members));
        let all = peers.iter().enumerate();
        let all: Vec<String> = all.map(|(n, peer)| format!("n{n}=http://{peer}")).collect();
        Self::start((0..options.members).map(|n| {
            let mut command = Command::new(&options.etcd);
            command.args([
                format!("--name=n{n}"),
                format!("--listen-peer-urls=http://{}", peers[n]),
                format!("--initial-advertise-peer-urls=http://{}", peers[n]),
                format!("--listen-client-urls=http://{}", clients[n]),
                format!("--advertise-client-urls=http://{}", clients[n]),
                format!("--initial-cluster={}", all.join(",")),
            ]);
            command
        }))
    }

    fn start(commands: impl Iterator<Item = Command>) -> Outcome<Self> {
        let (elected, leaders) = channel();
        let mut cluster = Self {
            members: Vec::new(),
            leaders,
            folder: TempDir::new()?,
        };
        for (place, mut command) in commands.enumerate() {
            let (output, writer) = pipe()?;
            command.env_clear().current_dir(cluster.folder.path());
            command.envs(std::env::var_os("PATH").map(|path| ("PATH", path)));
            command.stdin(Stdio::null());
            let started = command.stdout(writer.try_clone()?).stderr(writer).spawn();
            let program = command.get_program().display();
            let member = started.map_err(|error| format!("cannot start {program}: {error}"))?;
            cluster.members.push(member);
            let elected = elected.clone();
            std::thread::spawn(move || {
                let lines = BufReader::new(output).lines().map_while(Result::ok);
                let mut elections = lines.filter(|line| line.contains(LEADS));
                elections.try_for_each(|_| elected.send((place, Instant::now())))
            });
        }
        Ok(cluster)
    }

    /// Sends `signal` to the leader, and returns the time until another member leads.
    fn fail_over(self, signal: &str) -> Outcome<Duration> {
        let last = self.leaders.try_iter().last();
        let last = last.or_else(|| self.leaders.recv_timeout(TIMEOUT).ok());
        let (leader, _) = last.ok_or("a cluster has elected no leader")?;
        let pid = self.members[leader].id().to_string();
        let sent = Instant::now();
        if !Command::new("kill")
            .args([signal, &pid])
            .status()?
            .success()
        {
            return Err(format!("cannot send {signal} to the process {pid}").into());
        }
        match self.leaders.recv_timeout(TIMEOUT) {
            Ok((next, at)) if next != leader && at > sent => Ok(at - sent),
            _ => Err(format!("no other member has become the leader after kill {signal}").into()),
        }
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        for member in &mut self.members {
            drop(member.kill());
            drop(member.wait());
        }
    }
}

fn free_addresses(count: usize) -> Vec<String> {
    let address = |_| format!("127.0.0.1:{}", free_port(&["127.0.0.1"]));
    (0..count).map(address).collect()
}
