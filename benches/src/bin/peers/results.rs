//! The figures of one mesh, and the limits that `maia` must hold.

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
    cells: BTreeMap<Figure, String>,
    /// The limits that `maia` must hold and did not.
    pub(crate) missed: Vec<String>,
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

    pub(crate) fn add(&mut self, figure: Figure, text: String) {
        self.cells.insert(figure, text);
    }

    pub(crate) fn add_value(&mut self, figure: Figure, value: f64) {
        self.add(figure, rounded(value));
    }

    /// Records a limit that `maia` must hold with its defaults.
    pub(crate) fn must(&mut self, holds: bool, what: &str) {
        if self.contender == Contender::Maia && !holds {
            self.missed.push(what.to_owned());
        }
    }

    /// Returns a figure, if it was measured.
    pub(crate) fn value(&self, figure: Figure) -> Option<String> {
        self.cells.get(&figure).cloned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_maia_has_limits() {
        for (contender, missed) in [(Contender::Maia, 1), (Contender::Foca, 0)] {
            let mut results = Results::new(contender, 64);
            results.must(false, "a partition did not heal");
            assert_eq!(results.missed.len(), missed);
        }
    }
}
