//! The choices for failure detection in `spec.mesh`.

use maia::Config;
use serde::Deserialize;

/// `spec.mesh.failure_detector`: the rule that says when a silent member is dead.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub enum FailureDetectorKind {
    /// Each silent member gets the whole `dead_timeout`: `FixedTimeouts` of the library.
    #[default]
    Fixed,
    /// A member whose port refuses connections is dead sooner: `FastFail` of the library.
    FastFail,
}

/// `spec.mesh.preset`: the defaults of the timeouts.
#[derive(Clone, Copy, Debug, Default, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub(super) enum Preset {
    #[default]
    Standard,
    Quick,
}

impl Preset {
    pub(super) fn config(self) -> Config {
        match self {
            Self::Standard => Config::default(),
            Self::Quick => Config::default().quick(),
        }
    }
}
