//! The choices for failure detection in `spec.mesh`.

use maia::Config;
use serde::Deserialize;

/// `spec.mesh.failure_detector`: the rule that says when a silent member is dead.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum FailureDetectorKind {
    /// [`maia::failure_detector::FixedTimeouts`]
    #[default]
    Fixed,
    /// [`maia::failure_detector::FastFail`]
    FastFail,
}

/// `spec.mesh.preset`: the defaults of the timeouts.
#[derive(Clone, Copy, Debug, Default, Deserialize)]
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
