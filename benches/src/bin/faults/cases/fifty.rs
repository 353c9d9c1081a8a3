//! Fifty daemons on one machine: their resources compared with Debian's `serf`, and failure detection with short timeouts.

use super::addresses::start_on_loopback;
use crate::case_run::{CaseResult, CaseRun};
use crate::findings::{Findings, Limit};
use crate::host_mesh::{HostMesh, recovery, settle, wait_until_dead};
use benches::machine::processor_time;
use lab::{DaemonProcess, VirtualNetwork, free_port, memory_bytes, within};
use maia::Url;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;
use tokio::time::sleep;

const N: usize = 50;

/// Fifty daemons with default settings on loopback addresses: memory and processor time of each in a stable mesh.
pub(crate) async fn cost(run: CaseRun) -> CaseResult {
    let hosts: Vec<_> = (1..=N).map(|n| format!("127.0.1.{n}")).collect();
    let port = free_port(&Vec::from_iter(hosts.iter().map(String::as_str)));
    let mut daemons = Vec::new();
    for host in &hosts {
        daemons.push(start_on_loopback(&run, host, port, &hosts[0]).await);
    }
    recovery(&daemons).await;
    let mut found = Findings::default();
    let agents = serf_agents().await;
    if agents.is_empty() {
        found.remark("serf is not installed");
    }
    let ours: Vec<_> = daemons.iter().map(DaemonProcess::pid).collect();
    let theirs: Vec<_> = agents.iter().map(|agent| agent.0.id()).collect();
    sleep(Duration::from_secs(15)).await;
    let before = [processor_seconds(&ours), processor_seconds(&theirs)];
    let span = run.seconds(60, 20);
    sleep(span).await;
    let percent = |pids: &[u32], before: f64| {
        100.0 * (processor_seconds(pids) - before) / span.as_secs_f64() / pids.len() as f64
    };
    let most_rss = ours
        .iter()
        .map(|pid| mean_mib(&[*pid], "VmRSS"))
        .fold(0.0, f64::max);
    found.say("RSS, mean", " MiB", mean_mib(&ours, "VmRSS"));
    found.say("RSS, max", " MiB", most_rss);
    // The rest are pages of the program, which all daemons share and the kernel can reclaim.
    let anonymous = mean_mib(&ours, "RssAnon");
    found.aim("anonymous, mean", " MiB", anonymous, Limit::AtMost(8.0));
    found.say("CPU, mean", " % of a core", percent(&ours, before[0]));
    if !theirs.is_empty() {
        found.say("serf: RSS, mean", " MiB", mean_mib(&theirs, "VmRSS"));
        found.say(
            "serf: anonymous, mean",
            " MiB",
            mean_mib(&theirs, "RssAnon"),
        );
        found.say(
            "serf: CPU, mean",
            " % of a core",
            percent(&theirs, before[1]),
        );
    }
    Ok(found)
}

fn processor_seconds(pids: &[u32]) -> f64 {
    pids.iter()
        .map(|pid| processor_time(*pid).as_secs_f64())
        .sum()
}

fn mean_mib(pids: &[u32], which: &str) -> f64 {
    let bytes: u64 = pids.iter().map(|pid| memory_bytes(*pid, which)).sum();
    bytes as f64 / pids.len() as f64 / 1_048_576.0
}

/// An agent of `serf`. It is killed when it is dropped.
struct SerfAgent(Child);

impl Drop for SerfAgent {
    fn drop(&mut self) {
        drop(self.0.kill());
        drop(self.0.wait());
    }
}

/// Starts fifty agents, and waits until they see each other. Returns none if `serf` is not installed.
async fn serf_agents() -> Vec<SerfAgent> {
    let mut agents = Vec::new();
    if !Path::new("/usr/bin/serf").exists() {
        return agents;
    }
    let hosts: Vec<_> = (1..=N).map(|n| format!("127.0.2.{n}")).collect();
    let names: Vec<_> = hosts.iter().map(String::as_str).collect();
    let (gossip, rpc) = (free_port(&names), free_port(&names));
    for host in &hosts {
        let mut command = Command::new("serf");
        command.args(["agent", "-profile=lan", "-log-level=err"]);
        command.arg(format!("-node={host}"));
        command.arg(format!("-bind={host}:{gossip}"));
        command.arg(format!("-rpc-addr={host}:{rpc}"));
        if !agents.is_empty() {
            command.arg(format!("-join={}:{gossip}", hosts[0]));
        }
        let command = command.stdin(Stdio::null()).stdout(Stdio::null());
        let child = command.stderr(Stdio::null()).spawn();
        agents.push(SerfAgent(child.expect("serf starts")));
        if agents.len() == 1 {
            wait_for_serf_members(1, host, rpc).await;
        }
    }
    wait_for_serf_members(N, &hosts[0], rpc).await;
    // Gossip can miss an agent, and its next full exchange can be over a minute away. A join is such an exchange.
    for host in &hosts[1..] {
        let mut join = Command::new("serf");
        join.args(["join", &format!("-rpc-addr={host}:{rpc}")]);
        let joined = join.arg(format!("{}:{gossip}", hosts[0])).output();
        let joined = joined.expect("serf starts");
        assert!(joined.status.success(), "serf at {host}: {joined:?}");
    }
    for host in hosts.iter().step_by(7) {
        wait_for_serf_members(N, host, rpc).await;
    }
    agents
}

async fn wait_for_serf_members(count: usize, host: &str, rpc: u16) {
    let limit = Duration::from_secs(60);
    within(limit, "the serf agents see each other", async || {
        let mut members = Command::new("serf");
        members.args(["members", "-status=alive"]);
        let members = members.arg(format!("-rpc-addr={host}:{rpc}")).output();
        let lines = members.map(|members| members.stdout.split(|byte| *byte == b'\n').count());
        lines.is_ok_and(|lines| lines == count + 1)
    })
    .await;
}

/// Fifty daemons with short timeouts: one is killed, then 5 % of the packets are lost.
pub(crate) async fn short_timers(run: CaseRun) -> CaseResult {
    let network = VirtualNetwork::create(1)?;
    let seed = Url::new(&format!("http://{}:8000", network.address(11))).expect("a URL");
    let mut daemons = Vec::new();
    for number in 11..11 + N {
        network.add_address(1, number);
        let (name, host) = (format!("node-{number}"), network.address(number));
        let seeds: &[&Url] = if number == 11 { &[] } else { &[&seed] };
        let timers = "gossip_interval: 0.5, failure_timeout: 3, dead_timeout: 6";
        let spec = lab::spec(
            &name,
            &format!("host: {host}, port: 8000"),
            "",
            timers,
            seeds,
        );
        let command = network.on_host(1, &lab::program(&run.program));
        let url = format!("http://{host}:8000");
        daemons.push(DaemonProcess::start(command, &name, &url, &spec).await);
    }
    settle(&mut daemons).await;
    let mut mesh = HostMesh { daemons, network };
    let mut found = Findings::default();
    let mut victim = mesh.daemons.swap_remove(0);
    victim.kill();
    let limits = (Limit::Any, Limit::AtMost(7.5));
    wait_until_dead(&mesh.daemons, &victim, limits, &mut found).await;
    // These daemons communicate only within their host.
    let loss = "-i lo -m statistic --mode random --probability 0.05 -j DROP";
    mesh.network.add_rule(1, loss);
    sleep(run.seconds(120, 30)).await;
    let dropped = mesh.network.dropped_packets() as f64;
    found.must("packets dropped", "", dropped, Limit::AtLeast(10.0));
    mesh.add_false_reports(&mut found);
    Ok(found)
}
