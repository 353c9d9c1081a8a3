//! Network faults: one-way failures, dropped and rejected packets, and packet loss.

use crate::case_run::{CaseResult, CaseRun};
use crate::findings::{Findings, Limit};
use crate::host_mesh::{HostMesh, count};
use lab::NotRun;
use std::process::Command;
use std::time::{Duration, Instant};
use tokio::time::sleep;

/// The longest time between two heartbeats of a node with default settings, in seconds: a round and a second.
const ROUND: Limit = Limit::AtMost(3.0);

const DROP: &str = "DROP";
const REJECT: &str = "REJECT --reject-with tcp-reset";

/// Rejects the packets between one of eight nodes and the others until each side calls the other dead, then heals the network.
pub(crate) async fn refused(run: CaseRun) -> CaseResult {
    let mesh = HostMesh::of_eight(&run).await?;
    let side = &[8];
    let other: Vec<_> = others(8).collect();
    mesh.network.cut(side, &other, REJECT);
    let span = run.seconds(120, 40);
    sleep(span).await;
    let mut found = Findings::default();
    found.say("partition for", " s", span.as_secs_f64());
    sees_itself_alone(&mesh, side).await;
    sees_itself_alone(&mesh, &other).await;
    found.never("false departures", mesh.count("left"));
    mesh.heal(&mut found).await;
    Ok(found)
}

/// Checks that the nodes on one side see exactly each other as alive, and none as suspect.
async fn sees_itself_alone(mesh: &HostMesh, side: &[usize]) {
    let ids: Vec<_> = side.iter().map(|host| &mesh.daemons[host - 1].id).collect();
    for host in side {
        let members = mesh.daemons[host - 1].mesh().await.members;
        let alive = members
            .iter()
            .filter(|member| member.status.as_str() == "alive");
        let sees_side = alive.clone().count() == ids.len()
            && alive.clone().all(|member| ids.contains(&&member.node_id))
            && members
                .iter()
                .all(|member| member.status.as_str() != "suspect");
        assert!(
            sees_side,
            "host {host} does not see exactly {side:?} as alive"
        );
    }
}

/// Drops the packets in one direction between three pairs of hosts. Connections in both directions fail.
pub(crate) async fn one_way_packets(run: CaseRun) -> CaseResult {
    let mesh = HostMesh::of_eight(&run).await?;
    for (from, to) in [(1, 2), (3, 4), (5, 1)] {
        mesh.network.block_packets(from, to, DROP);
    }
    observe_fault(&run, &mesh).await
}

/// Host 3 accepts no connections, but can open them, as behind a firewall.
pub(crate) async fn one_way_in(run: CaseRun) -> CaseResult {
    let mesh = HostMesh::of_eight(&run).await?;
    for from in others(3) {
        block_new_connections(&mesh, from, 3);
    }
    close_connections(&mesh, 3)?;
    observe_fault(&run, &mesh).await
}

/// Host 3 cannot open connections, but accepts them.
pub(crate) async fn one_way_out(run: CaseRun) -> CaseResult {
    let mesh = HostMesh::of_eight(&run).await?;
    for to in others(3) {
        block_new_connections(&mesh, 3, to);
    }
    close_connections(&mesh, 3)?;
    observe_fault(&run, &mesh).await
}

fn others(host: usize) -> impl Iterator<Item = usize> {
    (1..=8).filter(move |other| *other != host)
}

fn block_new_connections(mesh: &HostMesh, from: usize, to: usize) {
    let from = mesh.network.address(from);
    mesh.network
        .add_rule(to, &format!("-s {from} -p tcp --syn -j DROP"));
}

/// Closes the open connections between a host and the others. Otherwise the rules would not affect them.
fn close_connections(mesh: &HostMesh, host: usize) -> Result<(), NotRun> {
    let mut close = Command::new("ss");
    close.args(["-K", "sport = :8000 or dport = :8000"]);
    let ended = mesh.network.on_host(host, &close).output();
    let is_closed = ended.is_ok_and(|ended| ended.status.success());
    let why = "open connections cannot be closed: `ss -K` fails";
    is_closed.then_some(()).ok_or(NotRun(why.to_owned()))
}

/// Counts false suspicions and deaths during a fault.
async fn observe_fault(run: &CaseRun, mesh: &HostMesh) -> CaseResult {
    sleep(run.seconds(120, 40)).await;
    let mut found = Findings::default();
    let dropped = mesh.network.dropped_packets() as f64;
    found.must("packets dropped", "", dropped, Limit::AtLeast(10.0));
    mesh.add_false_reports(&mut found);
    mesh.heal(&mut found).await;
    Ok(found)
}

/// Drops this percentage of all packets.
pub(crate) async fn loss(run: CaseRun, percent: u32) -> CaseResult {
    let mesh = HostMesh::of_eight(&run).await?;
    mesh.network.lose_packets(percent);
    observe_fault(&run, &mesh).await
}

/// Three of eight nodes drop all packets. The rounds of the other five must go on.
pub(crate) async fn black_hole(run: CaseRun) -> CaseResult {
    let mesh = HostMesh::of_eight(&run).await?;
    for hole in 6..=8 {
        let others: Vec<_> = others(hole).collect();
        mesh.network.cut(&[hole], &others, DROP);
    }
    let mut found = Findings::default();
    let gap = longest_gap(&mesh, run.seconds(120, 40)).await;
    found.must("longest pause between rounds", " s", gap, ROUND);
    let five = &mesh.daemons[..5];
    found.never("suspicions among the five", count(five, "suspect", five));
    found.never("deaths among the five", count(five, "dead", five));
    sees_itself_alone(&mesh, &[1, 2, 3, 4, 5]).await;
    mesh.heal(&mut found).await;
    Ok(found)
}

/// Returns the longest time that one of the five was without a new heartbeat of its own, in seconds.
async fn longest_gap(mesh: &HostMesh, span: Duration) -> f64 {
    let begun = Instant::now();
    let mut last = vec![(0.0, begun); 5];
    let mut gap = Duration::ZERO;
    while begun.elapsed() < span {
        for (daemon, last) in mesh.daemons.iter().zip(&mut last) {
            let record = daemon
                .record(&daemon.id)
                .await
                .expect("a node lists itself");
            let heartbeat = record["last_heartbeat"].as_f64().expect("a time");
            gap = gap.max(last.1.elapsed());
            if heartbeat > last.0 {
                *last = (heartbeat, Instant::now());
            }
        }
        sleep(Duration::from_millis(100)).await;
    }
    gap.as_secs_f64()
}
