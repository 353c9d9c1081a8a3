//! The libraries that are compared, each with two sets of settings.

use crate::foca_mesh::{self, FocaMesh};
use crate::maia_mesh::{self, MaiaMesh};
use crate::simulated_mesh::{Settings, SimulatedMesh};
use serde::{Deserialize, Serialize};
use std::str::FromStr;

/// A library with its settings.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Contender {
    Maia,
    MaiaQuick,
    Foca,
    FocaSameBudget,
}

/// The contenders of each library.
pub(crate) const LIBRARIES: [[Contender; 2]; 2] = [
    [Contender::Maia, Contender::MaiaQuick],
    [Contender::Foca, Contender::FocaSameBudget],
];

impl Contender {
    /// Returns the name for `--only`.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Maia => "maia",
            Self::MaiaQuick => "maia-quick",
            Self::Foca => "foca",
            Self::FocaSameBudget => "foca-same-budget",
        }
    }

    /// Returns the heading of its column.
    pub(crate) fn title(self) -> &'static str {
        match self {
            Self::Maia => "`maia`, defaults",
            Self::MaiaQuick => "`maia`, `quick`",
            Self::Foca => "foca, `new_lan`",
            Self::FocaSameBudget => "foca, same budget",
        }
    }

    /// Returns a mesh for this number of nodes, none of which is started.
    pub(crate) fn mesh(self, nodes: usize, seed: u64) -> Box<dyn SimulatedMesh> {
        match self.config(nodes) {
            Config::Maia(config) => Box::new(MaiaMesh::new(config, nodes, seed)),
            Config::Foca(config) => Box::new(FocaMesh::new(config, nodes, seed)),
        }
    }

    /// Returns the settings of a mesh with this number of nodes.
    pub(crate) fn settings(self, nodes: usize) -> Settings {
        match self.config(nodes) {
            Config::Maia(config) => maia_mesh::settings(&config),
            Config::Foca(config) => foca_mesh::settings(&config),
        }
    }

    fn config(self, nodes: usize) -> Config {
        match self {
            Self::Maia => Config::Maia(maia::Config::default()),
            Self::MaiaQuick => Config::Maia(maia::Config::default().quick()),
            Self::Foca => Config::Foca(foca_mesh::lan_config(nodes)),
            Self::FocaSameBudget => Config::Foca(foca_mesh::same_budget_config(nodes)),
        }
    }
}

enum Config {
    Maia(maia::Config),
    Foca(foca::Config),
}

impl FromStr for Contender {
    type Err = String;

    fn from_str(name: &str) -> Result<Self, String> {
        let all = LIBRARIES.as_flattened();
        let found = all.iter().find(|contender| contender.name() == name);
        found.copied().ok_or_else(|| {
            let names: Vec<_> = all.iter().map(|contender| contender.name()).collect();
            format!("expected one of {}", names.join(", "))
        })
    }
}
