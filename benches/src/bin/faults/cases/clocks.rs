//! Suspended processes, and wall clocks with the wrong time.

use super::boots::leader_changes;
use crate::case_run::{CaseResult, CaseRun};
use crate::findings::{Findings, Limit};
use crate::host_mesh::{HostMesh, count, recovery, wait_until_dead};
use astromesh_core::api::MeshStatus;
use lab::{DaemonProcess, NotRun, one_leader, wall};
use serde_json::Value;
use std::path::Path;
use std::time::{Duration, Instant};
use tokio::time::sleep;

/// The limit for the recovery of a suspended node, in seconds.
const BACK: Limit = Limit::AtMost(10.0);

/// Suspends the leader of eight nodes for a minute.
pub(crate) async fn suspended_leader(run: CaseRun) -> CaseResult {
    let mut mesh = HostMesh::of_eight(&run).await?;
    let suspended = mesh.daemons.remove(mesh.leader().await);
    suspended.signal("-STOP");
    sleep(run.seconds(60, 40)).await;
    let leader = one_leader(&mesh.daemons).await;
    let is_new = leader.is_some_and(|leader| leader != suspended.id);
    assert!(is_new, "the other nodes have no new leader");
    let mut found = Findings::default();
    let (resumed_at, stale) = resume(&suspended).await;
    mesh.daemons.push(suspended);
    let (back, more) = tokio::join!(
        recovery(&mesh.daemons),
        stale_answers(&mesh.daemons[7], resumed_at)
    );
    found.never("stale claims to be the leader", stale + more);
    found.must("back after", " s", back, BACK);
    let others = &mesh.daemons[..7];
    found.never("deaths among the others", count(others, "dead", others));
    Ok(found)
}

/// Resumes the node while two requests are waiting. Returns the time, and how many responses name it as the leader based on
/// old heartbeats.
async fn resume(suspended: &DaemonProcess) -> (Instant, usize) {
    let resuming = async {
        sleep(Duration::from_millis(100)).await;
        // The process may receive a heartbeat before `signal` returns.
        let before_the_signal = Instant::now();
        suspended.signal("-CONT");
        before_the_signal
    };
    let (mesh, table, resumed_at) = tokio::join!(suspended.mesh(), suspended.table(), resuming);
    let stale = [
        claims_to_lead_without_new_heartbeats(&mesh, resumed_at),
        sends_records_without_new_heartbeats(&table, &suspended.id),
    ];
    (resumed_at, stale.map(usize::from).iter().sum())
}

/// Sends requests to it for two more seconds.
async fn stale_answers(suspended: &DaemonProcess, resumed_at: Instant) -> usize {
    let mut stale = 0;
    while resumed_at.elapsed() < Duration::from_secs(2) {
        let mesh = suspended.mesh().await;
        stale += usize::from(claims_to_lead_without_new_heartbeats(&mesh, resumed_at));
        sleep(Duration::from_millis(10)).await;
    }
    stale
}

/// Whether the node calls itself the leader without a new heartbeat since it was resumed.
fn claims_to_lead_without_new_heartbeats(mesh: &MeshStatus, resumed_at: Instant) -> bool {
    let resumed_for = resumed_at.elapsed().as_secs_f64();
    let mut others = mesh.members.iter().filter(|member| !member.here);
    let leader = mesh.leader.as_ref().map(|leader| &leader.node_id);
    leader == Some(&mesh.node_id) && others.all(|member| member.silent_seconds > resumed_for)
}

/// Whether the records of the node `id` name it as the leader and contain no heartbeat of another node from the last five
/// seconds.
fn sends_records_without_new_heartbeats(table: &Value, id: &str) -> bool {
    let records = table["nodes"].as_array().map_or(&[][..], Vec::as_slice);
    let mut others = records.iter().filter(|record| record["node_id"] != id);
    table["leader_id"] == id
        && others.all(|record| record["last_heartbeat"].as_f64() < Some(wall() - 5.0))
}

/// The limits as with correct clocks. The error of a wrong clock is known to 0.05 s.
const SUSPECT_ABOUT: Limit = Limit::Within(14.95, 18.05);
const DEAD_ABOUT: Limit = Limit::Within(29.95, 33.05);

/// The settings of the clocks, and the range of the expected error, in hours.
const CLOCKS: [(&str, f64, f64); 4] = [
    ("-1h", -1.01, -0.99),
    ("+0", -0.01, 0.01),
    ("+1h", 0.99, 1.01),
    ("+10y", 9.9 * 8_766.0, 10.1 * 8_766.0),
];

/// Eight nodes with clocks that are an hour slow, correct, an hour fast and ten years fast. One with a fast clock is killed.
pub(crate) async fn wrong(run: CaseRun) -> CaseResult {
    let library = library()?;
    let mut mesh = HostMesh::start(&run, 8, "", |host, mut command| {
        command.env("LD_PRELOAD", &library);
        command.env("FAKETIME", CLOCKS[host % CLOCKS.len()].0);
        command.env("FAKETIME_DONT_FAKE_MONOTONIC", "1");
        command.env("DONT_FAKE_MONOTONIC", "1");
        command
    })
    .await?;
    for (place, daemon) in mesh.daemons.iter().enumerate() {
        let (offset, least, most) = CLOCKS[(place + 1) % CLOCKS.len()];
        let ahead = daemon.clock_ahead;
        let is_set = (least..=most).contains(&(ahead / 3_600.0));
        assert!(
            is_set,
            "a clock with the offset {offset} is {ahead:.1} s ahead"
        );
    }
    sleep(run.seconds(60, 20)).await;
    let mut found = Findings::default();
    found.never("suspicions with all alive", mesh.count("suspect"));
    found.never("changes of leader", leader_changes(&mesh.daemons));
    // The clock of host 7 is ten years fast.
    let mut victim = mesh.daemons.remove(6);
    victim.kill();
    let limits = (SUSPECT_ABOUT, DEAD_ABOUT);
    wait_until_dead(&mesh.daemons, &victim, limits, &mut found).await;
    mesh.add_false_reports(&mut found);
    Ok(found)
}

/// Finds the library that changes the clock of a process.
fn library() -> Result<String, NotRun> {
    let folders = [
        "x86_64-linux-gnu",
        "aarch64-linux-gnu",
        "arm-linux-gnueabihf",
        ".",
    ];
    let paths = folders.map(|folder| format!("/usr/lib/{folder}/faketime/libfaketime.so.1"));
    let found = paths.into_iter().find(|path| Path::new(path).exists());
    found.ok_or(NotRun("libfaketime is not installed".to_owned()))
}
