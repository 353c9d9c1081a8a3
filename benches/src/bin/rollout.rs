//! For how long a rolling restart pauses the leader's task: `cargo run --release --bin rollout`.
//!
//! Each mesh is a group of real processes on loopback. A member is this program, whose task prints the time of day as it begins and as
//! it ends. The pause is the time in which no task runs, from the first signal until the mesh has settled.
#![expect(clippy::print_stdout, reason = "the program prints a table")]

use argh::FromArgs;
use benches::quantile;
use lab::free_address;
use maia::tokio::{identity, shutdown_signal};
use maia::{Config, Mesh};
use std::error::Error;
use std::fs::{File, read_to_string};
use std::net::SocketAddr;
use std::process::{Child, Command, Stdio};
use std::thread::{scope, sleep};
use std::time::{Duration, UNIX_EPOCH};
use tempfile::NamedTempFile;

/// Restart the members of a mesh one by one, and measure for how long the leader's task does not run.
#[derive(FromArgs)]
struct Options {
    /// how often each rollout is measured (5)
    #[argh(option, default = "5")]
    runs: usize,
    /// the seconds between the start of a member and the stop of the next one (3)
    #[argh(option, default = "3")]
    gap: u64,
    /// run as the member with this address; the benchmark sets this itself
    #[argh(option)]
    member: Option<SocketAddr>,
    /// with --member: set expected_nodes, and a lease of 2 s
    #[argh(switch)]
    votes: bool,
    /// the addresses of all members, with --member
    #[argh(positional)]
    seeds: Vec<String>,
}

const LEASE: Duration = Duration::from_secs(2);
const SIZES: [usize; 2] = [3, 5];
/// By then each new member votes, also without a roll call, and the greatest id has taken over.
const SETTLING_TIME: Duration = Duration::from_secs(20);

type Outcome<T> = Result<T, Box<dyn Error + Send + Sync>>;

fn main() -> Outcome<()> {
    let options: Options = argh::from_env();
    if let Some(address) = options.member {
        return run_member(address, &options);
    }
    if options.runs == 0 {
        return Err("expected at least 1 run".into());
    }
    let gap = Duration::from_secs(options.gap);
    let kinds = [true, false].map(|votes| SIZES.map(|members| (votes, members)));
    let mut pauses = [[Vec::new(), Vec::new()], [Vec::new(), Vec::new()]];
    for _ in 0..options.runs {
        // The meshes are nearly idle, so they can run side by side.
        scope(|threads| -> Outcome<()> {
            let start = |(votes, members)| threads.spawn(move || measure(votes, members, gap));
            let rollouts: Vec<_> = kinds.into_iter().flatten().map(start).collect();
            for (rollout, pauses) in rollouts.into_iter().zip(pauses.iter_mut().flatten()) {
                pauses.push(rollout.join().map_err(|_| "a rollout has panicked")??);
            }
            Ok(())
        })?;
    }
    println!("| settings | {} members | {} members |", SIZES[0], SIZES[1]);
    println!("| --- | --- | --- |");
    let names = ["`expected_nodes`, and a lease of 2 s", "defaults"];
    for (name, [few, many]) in names.iter().zip(&pauses) {
        println!("| {name} | {} | {} |", summary(few), summary(many));
    }
    Ok(())
}

/// The median, and the range.
fn summary(times: &[Duration]) -> String {
    let [median, least, most] =
        [0.5, 0.0, 1.0].map(|share| quantile(times, share).unwrap_or_default().as_secs_f64());
    format!("{median:.3} s ({least:.3} to {most:.3})")
}

#[tokio::main(flavor = "current_thread")]
async fn run_member(address: SocketAddr, options: &Options) -> Outcome<()> {
    let mut config = Config::with_seeds(&options.seeds)?;
    config.expected_nodes = options.votes.then_some(options.seeds.len());
    let listener = tokio::net::TcpListener::bind(address).await?;
    let mut builder = Mesh::builder(config, identity("member", address)?);
    if options.votes {
        builder = builder.lease_duration(LEASE);
    }
    let mesh = builder.join().await?;
    tokio::spawn(mesh.serve(listener));
    tokio::spawn(mesh.lead(async |_| {
        let _running = RunningTask::begin();
        std::future::pending::<()>().await;
    }));
    shutdown_signal().await?;
    // As `serve_until_signal` does.
    mesh.node().tell(maia::Command::Drain);
    mesh.leave().await;
    Ok(())
}

struct RunningTask;

impl RunningTask {
    fn begin() -> Self {
        println!("begins {}", time_of_day().as_micros());
        Self
    }
}

impl Drop for RunningTask {
    fn drop(&mut self) {
        println!("ends {}", time_of_day().as_micros());
    }
}

fn time_of_day() -> Duration {
    UNIX_EPOCH.elapsed().unwrap_or_default()
}

/// Starts a mesh, restarts each member, and returns the pause of the task.
fn measure(votes: bool, count: usize, gap: Duration) -> Outcome<Duration> {
    let addresses: Vec<String> = (0..count).map(|_| free_address().to_string()).collect();
    let log = NamedTempFile::new()?;
    let start = |address: &String| -> Outcome<Member> {
        let mut command = Command::new(std::env::current_exe()?);
        command.args(["--member", address]);
        command.args(votes.then_some("--votes")).args(&addresses);
        let output = File::options().append(true).open(log.path())?;
        Ok(Member(command.stdin(Stdio::null()).stdout(output).spawn()?))
    };
    let mut members: Vec<Member> = addresses.iter().map(start).collect::<Outcome<_>>()?;
    sleep(SETTLING_TIME);
    let began = time_of_day();
    for (member, address) in members.iter_mut().zip(&addresses) {
        member.stop()?;
        *member = start(address)?;
        sleep(gap);
    }
    sleep(SETTLING_TIME);
    pause_since(began, &read_to_string(log.path())?)
}

/// The time since `began` in which no task has run, by the lines of all tasks.
fn pause_since(began: Duration, log: &str) -> Outcome<Duration> {
    let mut pause = Duration::ZERO;
    let mut idle_since = Some(began);
    for line in log.lines() {
        let (change, micros) = line.split_once(' ').ok_or("a member has printed no time")?;
        let time = Duration::from_micros(micros.parse()?).max(began);
        match (change, idle_since.take()) {
            ("begins", Some(since)) => pause += time.saturating_sub(since),
            ("ends", None) => idle_since = Some(time),
            _ => return Err(format!("two tasks have run at once:\n{log}").into()),
        }
    }
    match idle_since {
        Some(_) => Err("no task runs after the rollout".into()),
        None => Ok(pause),
    }
}

/// A process, which is killed when this is dropped.
struct Member(Child);

impl Member {
    fn stop(&mut self) -> Outcome<()> {
        let pid = self.0.id().to_string();
        let signal = Command::new("kill").args(["-TERM", &pid]).status()?;
        if !signal.success() || !self.0.wait()?.success() {
            return Err(format!("the process {pid} has not stopped gracefully").into());
        }
        Ok(())
    }
}

impl Drop for Member {
    fn drop(&mut self) {
        drop(self.0.kill());
        drop(self.0.wait());
    }
}
