//! Follows the member list of a daemon, or of an agent of serf, in its log. Unlike a request, that costs the daemon nothing.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{BufRead, BufReader};
use std::path::Path;
use std::time::{Duration, Instant};
use tokio::time::sleep;

/// What a daemon has logged about its members so far.
pub(crate) struct MemberLog {
    file: BufReader<File>,
    /// The daemon may be in the middle of it.
    line: String,
    /// The name of an agent of serf, which also logs its own join. `None` for a daemon.
    serf_name: Option<String>,
    /// The names of the other members that are alive.
    pub(crate) alive: BTreeSet<String>,
    pub(crate) suspicions: usize,
    pub(crate) deaths: usize,
}

impl MemberLog {
    pub(crate) fn open(path: &Path) -> Self {
        Self {
            file: BufReader::new(File::open(path).expect("the log was created")),
            line: String::new(),
            serf_name: None,
            alive: BTreeSet::new(),
            suspicions: 0,
            deaths: 0,
        }
    }

    /// The log of the agent of serf with this name.
    pub(crate) fn of_serf(path: &Path, name: &str) -> Self {
        Self {
            serf_name: Some(name.to_owned()),
            ..Self::open(path)
        }
    }

    /// Reads the new lines.
    pub(crate) fn update(&mut self) {
        while self.file.read_line(&mut self.line).is_ok() && self.line.ends_with('\n') {
            let line = std::mem::take(&mut self.line);
            if self.serf_name.is_some() {
                self.note_serf(&line);
            } else if let Some((_, message)) = line.split_once("astromeshd::mesh: ")
                && let Some((name, event)) = message.split_once(' ')
            {
                self.note(name, event);
            }
        }
    }

    fn note(&mut self, name: &str, event: &str) {
        if event.starts_with("joined, at") || event.starts_with("is alive again") {
            self.alive.insert(name.to_owned());
        } else if event.starts_with("is suspect") {
            self.alive.remove(name);
            self.suspicions += 1;
        } else if event.starts_with("is dead") {
            self.deaths += 1;
        }
    }

    fn note_serf(&mut self, line: &str) {
        let name_after = |event| line.split_once(event)?.1.split_whitespace().next();
        if let Some(name) = name_after("serf: EventMemberJoin: ") {
            if Some(name) != self.serf_name.as_deref() {
                self.alive.insert(name.to_owned());
            }
        } else if let Some(name) = name_after("serf: EventMemberFailed: ") {
            self.alive.remove(name);
        }
    }
}

/// Returns the seconds from `begun` until one node lists the other as alive in this `percent` of all pairs. They are infinite after
/// `limit`.
pub(crate) async fn wait_for_pairs(
    logs: &mut [MemberLog],
    percent: usize,
    begun: Instant,
    limit: Duration,
) -> f64 {
    let pairs = logs.len() * (logs.len() - 1);
    while begun.elapsed() < limit {
        logs.iter_mut().for_each(MemberLog::update);
        let alive: usize = logs.iter().map(|log| log.alive.len()).sum();
        if 100 * alive >= percent * pairs {
            return begun.elapsed().as_secs_f64();
        }
        sleep(Duration::from_millis(100)).await;
    }
    f64::INFINITY
}
