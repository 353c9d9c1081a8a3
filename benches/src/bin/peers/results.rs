//! The figures of one mesh, with the aims for `maia` and the limits that must hold.

use crate::contender::Contender;
use benches::grouped;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// What is measured.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum Figure {
    JoinTime,
    JoinBytes,
    HealTime,
    HealBytes,
    Crash,
    CrashWithLoss,
    IdleBytes,
    LoadBytes,
    ProcessorTime,
    Memory,
    FalseReports,
    FalseReportsWithHeavyLoss,
}

impl Figure {
    pub(crate) fn title(self) -> &'static str {
        match self {
            Self::JoinTime => "time until all nodes have joined, s",
            Self::JoinBytes => "sent by a node for joining, kB",
            Self::HealTime => "time until a partition has healed, s",
            Self::HealBytes => "sent by a node for healing, kB",
            Self::Crash => "time until a crash is detected, s",
            Self::CrashWithLoss => "time until a crash is detected at 5 % loss, s",
            Self::IdleBytes => "traffic of an idle node, B/s",
            Self::LoadBytes => "traffic of a node with changing load, B/s",
            Self::ProcessorTime => "processor time of an idle node, µs/s",
            Self::Memory => "memory of a node for each member, B",
            Self::FalseReports => "false reports at 5 % loss",
            Self::FalseReportsWithHeavyLoss => "false reports at 30 % loss",
        }
    }

    fn aim(self) -> Option<Aim> {
        match self {
            Self::JoinTime => Some(JOIN),
            Self::HealTime => Some(HEAL),
            Self::CrashWithLoss => Some(DEAD),
            Self::IdleBytes => Some(IDLE),
            Self::LoadBytes => Some(MOVING),
            Self::JoinBytes
            | Self::HealBytes
            | Self::Crash
            | Self::ProcessorTime
            | Self::Memory
            | Self::FalseReports
            | Self::FalseReportsWithHeavyLoss => None,
        }
    }
}

/// An aim for several sizes of the mesh.
type Aim = &'static [(f64, f64)];

/// Bytes that a node sends a second.
const IDLE: Aim = &[(100.0, 800.0), (1_000.0, 1_500.0), (10_000.0, 9_000.0)];
/// The same if the load of every tenth node changes every five seconds.
const MOVING: Aim = &[(100.0, 900.0), (1_000.0, 2_000.0), (10_000.0, 12_000.0)];
/// Seconds from the last heartbeat of a dead node until all others call it dead, at 5 % packet loss.
const DEAD: Aim = &[(100.0, 31.0), (1_000.0, 32.0), (10_000.0, 33.0)];
/// Seconds until all nodes see each other: three rounds, or four in a large mesh.
const JOIN: Aim = &[(1_024.0, 6.0), (4_096.0, 8.0)];
/// Seconds until a partition has healed: three rounds.
const HEAL: Aim = &[(1_000.0, 6.0)];

/// Returns the aim for this number of nodes. Between two sizes it is interpolated on a logarithmic scale.
fn aim_for(aim: Aim, nodes: usize) -> f64 {
    let nodes = nodes as f64;
    let (first, last) = (aim[0], aim[aim.len() - 1]);
    match aim.windows(2).find(|pair| nodes <= pair[1].0) {
        _ if nodes <= first.0 => first.1,
        Some(&[(low, from), (high, to)]) => {
            let way = (nodes / low).ln() / (high / low).ln();
            from * (to / from).powf(way)
        }
        _ => last.1,
    }
}

/// Formats a number with one decimal, or with none from 100 on.
pub(crate) fn rounded(value: f64) -> String {
    if value < 100.0 {
        format!("{value:.1}")
    } else {
        grouped(value.round() as u64)
    }
}

#[derive(Serialize, Deserialize)]
pub(crate) struct Results {
    pub(crate) contender: Contender,
    pub(crate) nodes: usize,
    cells: BTreeMap<Figure, Cell>,
    /// The limits that `maia` must hold and did not.
    pub(crate) missed: Vec<String>,
}

#[derive(Serialize, Deserialize)]
struct Cell {
    text: String,
    /// The number that is compared with the aim.
    number: Option<f64>,
}

impl Results {
    pub(crate) fn new(contender: Contender, nodes: usize) -> Self {
        Self {
            contender,
            nodes,
            cells: BTreeMap::new(),
            missed: Vec::new(),
        }
    }

    /// Records a figure as a text, with the number that is compared with its aim.
    pub(crate) fn add(&mut self, figure: Figure, text: String, number: Option<f64>) {
        self.cells.insert(figure, Cell { text, number });
    }

    pub(crate) fn add_value(&mut self, figure: Figure, value: f64) {
        self.add(figure, rounded(value), Some(value));
    }

    /// Records a limit that `maia` must hold with its defaults.
    pub(crate) fn must(&mut self, holds: bool, what: &str) {
        if self.contender == Contender::Maia && !holds {
            self.missed.push(what.to_owned());
        }
    }

    /// Returns a figure, if it was measured.
    pub(crate) fn value(&self, figure: Figure) -> Option<String> {
        Some(self.cells.get(&figure)?.text.clone())
    }

    /// Returns a figure, and for `maia` with its defaults whether it meets the aim.
    pub(crate) fn judged_value(&self, figure: Figure) -> Option<String> {
        let Cell { text, number } = self.cells.get(&figure)?;
        let (Contender::Maia, Some(number), Some(aim)) = (self.contender, number, figure.aim())
        else {
            return Some(text.clone());
        };
        let aim = aim_for(aim, self.nodes);
        let is_met = if *number <= aim { "met" } else { "**missed**" };
        Some(format!("{text} (≤ {}: {is_met})", rounded(aim)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn aims_are_interpolated_between_the_given_sizes() {
        assert_eq!(aim_for(IDLE, 16).round(), 800.0);
        assert_eq!(aim_for(IDLE, 1_000).round(), 1_500.0);
        assert_eq!(aim_for(IDLE, 20_000).round(), 9_000.0);
        assert!((1_090.0..1_100.0).contains(&aim_for(IDLE, 316)));
    }

    #[test]
    fn only_maia_has_limits_and_aims() {
        for (contender, text, missed) in [
            (Contender::Maia, "1.9 (≤ 6.0: met)", 1),
            (Contender::Foca, "1.9", 0),
        ] {
            let mut results = Results::new(contender, 64);
            results.add_value(Figure::HealTime, 1.9);
            results.must(false, "a partition did not heal");
            let judged = results.judged_value(Figure::HealTime);
            assert_eq!(
                (judged.as_deref(), results.missed.len()),
                (Some(text), missed)
            );
        }
    }
}
