//! The error of a response body that this node has ended early.

/// Why this node has ended a response early.
#[derive(Debug, thiserror::Error)]
pub enum CutOff {
    /// It has reached a time limit. The text names the setting.
    #[error("{0}")]
    Limit(String),
    /// Its node is given up.
    #[error("the node that sent it no longer responds")]
    SilentNode,
}
