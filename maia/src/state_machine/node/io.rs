//! The inputs and outputs of a node.

use crate::values::address::Url;
use crate::values::event::Event;
use crate::values::identity::Command;
use crate::values::message::{Caller, MeshRequest, ReceivedReply, Reply, RequestError, Sender};
use crate::values::time::UnixTime;

/// The number of a request. The event loop counts the requests that reach a node, and the node counts those that it sends.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RequestId(u64);

impl RequestId {
    /// The request of the program to leave. Counting never reaches this number.
    pub(crate) const LEAVE: Self = Self(u64::MAX);

    /// The next number.
    #[must_use]
    pub const fn next(self) -> Self {
        Self(self.0 + 1)
    }
}

/// An input of a node.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum Input {
    /// The time of [`Node::deadline`](crate::node::Node::deadline) has come.
    Tick {
        /// The time of day. The node writes it into its own record, and detects by it that the machine was suspended.
        wall: UnixTime,
    },
    /// A request has arrived.
    Receive {
        /// The number that [`Output::Reply`] will have.
        call: RequestId,
        /// The sender.
        caller: Caller,
        /// The request.
        request: MeshRequest,
    },
    /// A request of this node was answered, or failed.
    Answer {
        /// The number that [`Output::Send`] had.
        exchange: RequestId,
        /// The answer.
        answer: Result<ReceivedReply, RequestError>,
    },
    /// A command of the program that embeds the node.
    Command(Command),
}

/// An action for the driver.
#[derive(Clone, Debug)]
pub enum Output {
    /// Send `request` to `to`, and return the answer as [`Input::Answer`].
    Send {
        /// The number that [`Input::Answer`] must have.
        exchange: RequestId,
        /// This node.
        from: Sender,
        /// The address to call.
        to: Url,
        /// The request.
        request: MeshRequest,
    },
    /// Cancel this request: the node does not need the answer any more.
    Abandon {
        /// The number that [`Output::Send`] had.
        exchange: RequestId,
    },
    /// Answer a request that came as [`Input::Receive`].
    Reply {
        /// The number that [`Input::Receive`] had.
        call: RequestId,
        /// The answer.
        reply: Reply,
    },
    /// An event for logs and for the program that embeds the node.
    Report(Event),
    /// The view has changed: see [`Node::view`](crate::node::Node::view).
    Changed,
}
