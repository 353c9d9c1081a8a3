//! Wall clocks with the wrong time.

use crate::case_run::{CaseResult, CaseRun};
use crate::findings::{Findings, Limit};
use crate::host_mesh::{HostMesh, wait_until_dead};
use lab::{DaemonProcess, NotRun};
use std::path::Path;
use tokio::time::sleep;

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

/// Returns how often these daemons changed their leader.
fn leader_changes(daemons: &[DaemonProcess]) -> usize {
    let events = daemons.iter().flat_map(DaemonProcess::events);
    events
        .filter(|event| event.kind.as_str() == "leader")
        .count()
}
