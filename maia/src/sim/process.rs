//! Processes that can run on a simulated machine.

use crate::state_machine::node::{Input, Node, Output};
use crate::values::id::NodeId;
use crate::values::message::{Sender, Status};
use crate::values::time::Instant;
use std::fmt::Debug;

/// A process on a simulated machine: a [`Node`], an [`OlderNode`](super::OlderNode), or one of a test.
pub trait Process: Debug {
    /// As [`Node::handle`].
    fn handle(&mut self, now: Instant, input: Input) -> Vec<Output>;

    /// As [`Node::deadline`].
    fn deadline(&self) -> Instant;

    /// The sender that its answers name. 0.40 nodes name none.
    fn speaks_as(&self) -> Option<Sender>;

    /// Its id.
    fn id(&self) -> NodeId;

    /// The node, if this is one.
    fn as_node(&self) -> Option<&Node> {
        None
    }

    /// Whether its messages may be forged. Then other nodes may believe them without violating an invariant, because
    /// the protocol does not prevent this.
    fn lies(&self) -> bool {
        false
    }

    /// Whether it has the key of the mesh. This has an effect if [`Config::requires_key`](crate::Config::requires_key)
    /// is set.
    fn has_key(&self) -> bool {
        true
    }

    /// The status that it gives the member with this id; `None` if it does not know it.
    fn belief(&self, id: &NodeId) -> Option<Status>;
}

impl Process for Node {
    fn handle(&mut self, now: Instant, input: Input) -> Vec<Output> {
        Self::handle(self, now, input)
    }

    fn deadline(&self) -> Instant {
        Self::deadline(self)
    }

    fn speaks_as(&self) -> Option<Sender> {
        Some(self.sender())
    }

    fn id(&self) -> NodeId {
        Self::id(self).clone()
    }

    fn as_node(&self) -> Option<&Node> {
        Some(self)
    }

    fn belief(&self, id: &NodeId) -> Option<Status> {
        self.status(id)
    }
}
