//! Many agents of Debian's `serf` that start at once, for a comparison with the daemons in `together.rs`.

use crate::member_log::{MemberLog, wait_for_pairs};
use lab::NotRun;
use std::fs::File;
use std::path::Path;
use std::process::Stdio;
use std::time::{Duration, Instant};
use tempfile::TempDir;
use tokio::io::AsyncReadExt;
use tokio::process::{Child, Command};

const PROGRAM: &str = "/usr/bin/serf";

/// Any 32 bytes in Base64. The agents reach only each other.
const KEY: &str = "MDEyMzQ1Njc4OWFiY2RlZjAxMjM0NTY3ODlhYmNkZWY=";

/// Starts an agent with default settings at each of `hosts`; the first is the seed. Returns the seconds until 99 % of the pairs are
/// alive, which are infinite after `limit`. The last pairs often wait for the next full exchange of serf.
pub(crate) async fn measure(
    hosts: &[String],
    has_key: bool,
    limit: Duration,
) -> Result<f64, NotRun> {
    if !Path::new(PROGRAM).exists() {
        return Err(NotRun("serf is not installed".to_owned()));
    }
    let network = loopback_network().await?;
    let namespace = format!("--net=/proc/{}/ns/net", network.id().expect("it runs"));
    let folder = TempDir::new_in("/dev/shm").expect("a temporary folder");
    let (mut agents, mut logs) = (Vec::new(), Vec::new());
    for host in hosts {
        let mut command = Command::new("nsenter");
        // Each waits for the end of its input, as the daemons do.
        command.args([&namespace, "sh", "-c", r#"read -r _; exec "$@""#, "sh"]);
        command.args([PROGRAM, "agent", "-retry-interval=1s"]);
        command.arg(format!("-node={host}"));
        command.arg(format!("-bind={host}:7946"));
        command.arg(format!("-rpc-addr={host}:7373"));
        if *host != hosts[0] {
            command.arg(format!("-retry-join={}:7946", hosts[0]));
        }
        if has_key {
            command.arg(format!("-encrypt={KEY}"));
        }
        let log = folder.path().join(host);
        command.stdin(Stdio::piped()).stderr(Stdio::null());
        command.stdout(File::create(&log).expect("a new folder"));
        logs.push(MemberLog::of_serf(&log, host));
        let agent = command.kill_on_drop(true).spawn();
        agents.push(agent.map_err(|error| NotRun(format!("serf needs nsenter: {error}")))?);
    }
    let begun = Instant::now();
    for agent in &mut agents {
        drop(agent.stdin.take());
    }
    let seconds = wait_for_pairs(&mut logs, 99, begun, limit).await;
    for agent in &mut agents {
        drop(agent.kill().await);
    }
    Ok(seconds)
}

/// A process in a new network that has only loopback.
async fn loopback_network() -> Result<Child, NotRun> {
    let not_run = |_| NotRun("serf needs root, unshare and ip".to_owned());
    let mut command = Command::new("unshare");
    command.args([
        "--net",
        "sh",
        "-c",
        "ip link set lo up && echo && read -r _",
    ]);
    command.stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut process = command.kill_on_drop(true).spawn().map_err(not_run)?;
    let output = process.stdout.as_mut().expect("it is piped");
    output.read_u8().await.map_err(not_run)?;
    Ok(process)
}
