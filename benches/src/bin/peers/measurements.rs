//! The measurements, which are the same for both libraries.

use crate::contender::Contender;
use crate::results::{Figure, Results, rounded};
use crate::simulated_mesh::{SimulatedMesh, StatusReport};
use benches::machine::own_processor_time;
use lab::memory_bytes;
use maia::Rng;
use std::time::Duration;

/// How often the simulation checks whether all nodes see each other.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// How much later all nodes must still see each other. Bytes are counted until then, because a node repeats updates that all
/// others already have.
const CONFIRMATION: Duration = Duration::from_secs(10);

/// The duration of each measurement in seconds of virtual time. Zero skips it.
#[derive(Clone, Copy, Debug)]
struct Durations {
    /// The most time until all nodes see each other.
    join: u64,
    /// From the start of the last node until bytes are counted, or longer if joining takes longer.
    settle: u64,
    count: u64,
    crash: u64,
    loss: u64,
    /// At 30 % packet loss.
    heavy_loss: u64,
    cut: u64,
    /// The most time until all nodes see each other again.
    heal: u64,
}

impl Durations {
    fn of(contender: Contender, nodes: usize) -> Self {
        let (join, settle, count, crash) = if nodes > 2_048 {
            (120, 20, 10, 35)
        } else {
            (600, 120, 60, 60)
        };
        let is_maia = matches!(contender, Contender::Maia | Contender::MaiaQuick);
        let (loss, heavy_loss, cut, heal) = match (is_maia, nodes > 2_048) {
            (true, false) => (300, 300, 120, 300),
            (true, true) => (20, 20, 35, 60),
            (false, false) => (300, 0, 120, 300),
            // Joining takes ten minutes of processor time, because foca searches its member list for each update. Healing a
            // partition would take as long again.
            (false, true) => (20, 0, 0, 0),
        };
        Self {
            join,
            settle,
            count,
            crash,
            loss,
            heavy_loss,
            cut,
            heal,
        }
    }
}

struct Measurement {
    mesh: Box<dyn SimulatedMesh>,
    nodes: usize,
    crashed: Vec<usize>,
    rng: Rng,
}

/// Which figures are measured.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Scope {
    /// Joining, idle traffic, a crash and a partition.
    Comparison,
    /// Also changing load and packet loss, which take most of the time.
    All,
}

/// Runs the measurements one after the other in the same mesh.
pub(crate) fn measure(contender: Contender, nodes: usize, seed: u64, scope: Scope) -> Results {
    let mut measurement = Measurement::new(contender, nodes, seed);
    let durations = &Durations::of(contender, nodes);
    let mut results = Results::new(contender, nodes);
    let own = std::process::id();
    let memory_before = memory_bytes(own, "VmRSS");
    measurement.join(durations, &mut results);

    let used_before = own_processor_time();
    let bytes = measurement.count_bytes(durations.count, |_, _| {});
    results.add_value(Figure::IdleBytes, bytes);
    let micros = (own_processor_time() - used_before).as_secs_f64() * 1e6;
    let node_seconds = nodes as f64 * durations.count as f64;
    results.add_value(Figure::ProcessorTime, micros / node_seconds);
    // In a small mesh, most of the memory belongs to the simulator.
    if nodes >= 1_000 {
        let grown = memory_bytes(own, "VmRSS").saturating_sub(memory_before) as f64;
        results.add_value(Figure::Memory, grown / (nodes * nodes) as f64);
    }
    if scope == Scope::All {
        measurement.count_bytes_with_load(durations.count, &mut results);
    }
    measurement.crash(1, durations.crash, Figure::Crash, &mut results);
    if scope == Scope::All {
        measurement.lose(0.05, durations.loss, Figure::FalseReports, &mut results);
        measurement.crash(2, durations.crash, Figure::CrashWithLoss, &mut results);
        let figure = Figure::FalseReportsWithHeavyLoss;
        measurement.lose(0.30, durations.heavy_loss, figure, &mut results);
    }
    measurement.partition(durations, &mut results);
    results
}

fn seconds(count: u64) -> Duration {
    Duration::from_secs(count)
}

impl Measurement {
    fn new(contender: Contender, nodes: usize, seed: u64) -> Self {
        Self {
            mesh: contender.mesh(nodes, seed),
            nodes,
            crashed: Vec::new(),
            rng: Rng::from_seed(seed ^ 0xc057),
        }
    }

    /// Starts all nodes within a second, and waits until all see each other.
    fn join(&mut self, durations: &Durations, results: &mut Results) {
        let bytes_before = self.mesh.bytes();
        self.mesh.start(0);
        let pause = Duration::from_secs_f64(1.0 / self.nodes as f64);
        for node in 1..self.nodes {
            self.mesh.run_for(pause.mul_f64(2.0 * self.rng.fraction()));
            self.mesh.start(node);
        }
        let start = self.mesh.now();
        let figures = (Figure::JoinTime, Figure::JoinBytes);
        let has_joined = self.converge(durations.join, bytes_before, figures, results);
        results.must(has_joined, "not all nodes see each other after joining");
        let settled = start + seconds(durations.settle);
        self.mesh.run_for(settled.saturating_sub(self.mesh.now()));
    }

    /// Waits at most `most` seconds until all nodes see each other, and returns whether they do. Records the time, and the bytes
    /// that a node has sent since the count was `bytes_before`.
    fn converge(
        &mut self,
        most: u64,
        bytes_before: u64,
        (time_figure, bytes_figure): (Figure, Figure),
        results: &mut Results,
    ) -> bool {
        let time = self.run_until_whole(seconds(most));
        let running = self.nodes - self.crashed.len();
        let kilobytes = (self.mesh.bytes() - bytes_before) as f64 / running as f64 / 1e3;
        if let Some(time) = time {
            results.add_value(time_figure, time.as_secs_f64());
            results.add_value(bytes_figure, kilobytes);
        } else {
            results.add(time_figure, format!("more than {most}"), None);
            let text = format!("more than {}", rounded(kilobytes));
            results.add(bytes_figure, text, None);
        }
        time.is_some()
    }

    /// Returns the time after which all nodes see each other, and still do after [`CONFIRMATION`].
    fn run_until_whole(&mut self, most: Duration) -> Option<Duration> {
        let start = self.mesh.now();
        loop {
            let elapsed = self.mesh.now() - start;
            if self.mesh.is_whole() {
                self.mesh.run_for(CONFIRMATION);
                if self.mesh.is_whole() {
                    return Some(elapsed);
                }
            }
            if elapsed >= most {
                return None;
            }
            self.mesh.run_for(CHECK_INTERVAL);
        }
    }

    /// Measures the bytes that a node sends a second, while `each_second` is called.
    fn count_bytes(&mut self, count: u64, mut each_second: impl FnMut(&mut Self, u64)) -> f64 {
        let before = self.mesh.bytes();
        for second in 0..count {
            each_second(self, second);
            self.mesh.run_for(seconds(1));
        }
        (self.mesh.bytes() - before) as f64 / self.nodes as f64 / count as f64
    }

    /// Measures the bytes that a node sends a second while loads change, if nodes report a load.
    fn count_bytes_with_load(&mut self, count: u64, results: &mut Results) {
        let mut reports_load = true;
        let bytes = self.count_bytes(count, |measurement, second| {
            reports_load &= second % 5 != 0 || measurement.change_loads();
        });
        if reports_load {
            results.add_value(Figure::LoadBytes, bytes);
        }
    }

    /// Changes the load of every tenth node.
    fn change_loads(&mut self) -> bool {
        let all = (0..self.nodes).collect();
        let some = self.rng.sample(all, self.nodes.div_ceil(10));
        some.into_iter()
            .all(|node| self.mesh.change_load(node, &mut self.rng))
    }

    /// Measures how soon the others detect that `node` has crashed.
    fn crash(&mut self, node: usize, time: u64, figure: Figure, results: &mut Results) {
        let since = self.mesh.crash(node);
        self.crashed.push(node);
        self.mesh.take_reports();
        self.mesh.run_for(seconds(time));
        let reports = self.mesh.take_reports().into_iter();
        let dead = reports.filter(|report| report.about == node && report.is_dead);
        let after = dead.map(|report| report.at.saturating_sub(since).as_secs_f64());
        let after: Vec<f64> = after.collect();
        let missing = (self.nodes - self.crashed.len()).saturating_sub(after.len());
        results.must(missing == 0, "not all nodes detected a crash");
        let first = after.iter().copied().fold(f64::INFINITY, f64::min);
        let last = after.iter().copied().fold(0.0, f64::max);
        let text = match missing {
            0 => format!("{first:.1} to {last:.1}"),
            _ if after.is_empty() => "by none".to_owned(),
            missing => format!("{first:.1} to {last:.1}; not within {time} by {missing}"),
        };
        results.add(figure, text, (missing == 0).then_some(last));
    }

    /// Counts false reports at this packet loss, which stays.
    fn lose(&mut self, part: f64, time: u64, figure: Figure, results: &mut Results) {
        if time == 0 {
            return;
        }
        self.mesh.lose(part);
        self.mesh.take_reports();
        self.mesh.run_for(seconds(time));
        let reports = self.mesh.take_reports().into_iter();
        let is_false = |report: &StatusReport| !self.crashed.contains(&report.about);
        let (dead, others): (Vec<_>, Vec<_>) =
            reports.filter(is_false).partition(|one| one.is_dead);
        let is_right = dead.is_empty() && others.is_empty();
        results.must(
            is_right,
            &format!("false reports at {} % loss", 100.0 * part),
        );
        let text = format!("{} dead, {} others in {time} s", dead.len(), others.len());
        results.add(figure, text, None);
    }

    /// Measures how long two halves take to merge.
    fn partition(&mut self, durations: &Durations, results: &mut Results) {
        if durations.cut == 0 {
            return;
        }
        self.mesh.lose(0.0);
        self.mesh.run_for(seconds(durations.cut.min(60)));
        self.mesh.cut(Some(self.nodes / 2));
        self.mesh.run_for(seconds(durations.cut));
        self.mesh.cut(None);
        let bytes_before = self.mesh.bytes();
        let figures = (Figure::HealTime, Figure::HealBytes);
        let has_healed = self.converge(durations.heal, bytes_before, figures, results);
        results.must(has_healed, "a partition did not heal");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn idle_bytes(contender: Contender, nodes: usize) -> f64 {
        let mut measurement = Measurement::new(contender, nodes, 1);
        let durations = Durations {
            settle: 30,
            ..Durations::of(contender, nodes)
        };
        measurement.join(&durations, &mut Results::new(contender, nodes));
        measurement.count_bytes(20, |_, _| {})
    }

    #[test]
    fn foca_with_the_same_budget_has_the_idle_traffic_of_maia() {
        for nodes in lab::search_size(vec![16], vec![16, 128]) {
            let ratio =
                idle_bytes(Contender::FocaSameBudget, nodes) / idle_bytes(Contender::Maia, nodes);
            assert!((0.9..1.1).contains(&ratio), "{ratio} with {nodes} nodes");
        }
    }

    #[test]
    fn the_bytes_of_joining_and_healing_are_counted_for_both_libraries() {
        for contender in [Contender::Maia, Contender::FocaSameBudget] {
            let results = measure(contender, 8, 1, Scope::Comparison);
            for figure in [Figure::JoinBytes, Figure::HealBytes] {
                let text = results.value(figure).expect("it was measured");
                let kilobytes: f64 = text.parse().expect("the mesh became whole");
                assert!(kilobytes > 1.0, "{contender:?}, {figure:?}: {text}");
            }
        }
    }
}
