//! What a gateway keeps from one round of quotes to the next.

use crate::ranking::cost::RecentPrompts;
use crate::ranking::remembered::Remembered;
use maia::{Name, NodeId};
use std::sync::OnceLock;
use std::sync::atomic::AtomicBool;

#[derive(Debug, Default)]
pub(crate) struct QuoteMemory {
    pub(crate) models: Remembered<String, ModelMemory>,
    /// A node has a new id after a restart, and the same name.
    pub(crate) names: Remembered<NodeId, OnceLock<Name>>,
}

#[derive(Debug, Default)]
pub(crate) struct ModelMemory {
    pub(crate) prompts: RecentPrompts,
    /// Whether the last quotes were [uneven](crate::ranking::cost::Cost::is_uneven).
    pub(crate) is_uneven: AtomicBool,
    /// Whether they showed a slow node. The few fast ones may then be anywhere, so all are asked.
    pub(crate) has_slow_node: AtomicBool,
}
