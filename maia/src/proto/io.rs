//! The inputs and outputs of the state machine.

use super::exchange::{Request, Response};
use crate::state_machine::node::RequestId;
use crate::values::address::Url;
use crate::values::error::Invalid;
use crate::values::event::Event;
use crate::values::identity::Command;
use crate::values::message::{Caller, MeshRequest, ReceivedReply, Reply, Sender};
use crate::values::time::UnixTime;
use std::io;

/// Something that has happened to a [`Node`](super::Node).
#[derive(Debug)]
#[non_exhaustive]
pub enum Input {
    /// The [deadline](super::Node::deadline) of the node has come.
    Tick {
        /// The time of day. The node detects by it that the machine was suspended.
        wall: UnixTime,
    },
    /// A request has arrived. The node returns one [`Output::Respond`] for it, at once or after a later input.
    Request {
        /// A number that no other unanswered incoming request has. Count up with [`RequestId::next`].
        id: RequestId,
        /// The request.
        request: IncomingRequest,
    },
    /// A request of this node was answered, or has failed.
    Response {
        /// The number that [`Output::Send`] had.
        id: RequestId,
        /// The response. [`Transport::send`](crate::Transport::send) says what each kind of error means.
        response: io::Result<Response>,
    },
    /// The program changes what the node publishes.
    Command(Command),
    /// The node is to leave the mesh gracefully. Keep the loop running until [`Output::Left`].
    Leave,
}

/// Something that the event loop must do, or may want to know.
#[derive(Debug)]
#[non_exhaustive]
pub enum Output {
    /// Send a request, and return the result as [`Input::Response`]. You need no timer for it: the node has its own.
    Send {
        /// The number that [`Input::Response`] must have.
        id: RequestId,
        /// The address to call.
        to: Url,
        /// The request.
        request: Request,
    },
    /// Close the connection of a request. It has timed out or is no longer needed, and the node ignores its response.
    Cancel {
        /// The number that [`Output::Send`] had.
        id: RequestId,
    },
    /// Send the response to an incoming request.
    Respond {
        /// The number that [`Input::Request`] had.
        id: RequestId,
        /// The response.
        response: OutgoingResponse,
    },
    /// An event, for logs and for the program.
    Event(Event),
    /// The node has a new [view](super::Node::view).
    ViewChanged,
    /// The other members have been notified after [`Input::Leave`], or the notifications have timed out.
    Left,
}

/// A request that has reached this node. Make it from the [`Request`] of a node in the same process, or with `from_http` (feature `wire`).
#[derive(Clone, Debug)]
pub struct IncomingRequest {
    pub(crate) caller: Caller,
    /// An invalid request is kept, so that the response to it names this node like any other.
    pub(crate) message: Result<MeshRequest, Invalid>,
}

/// The response of this node to an [`IncomingRequest`]. Convert it into the [`Response`] for a node in the same process, or with `to_http`
/// (feature `wire`).
#[derive(Clone, Debug)]
pub struct OutgoingResponse {
    pub(crate) from: Sender,
    pub(crate) reply: Reply,
}

impl From<Request> for IncomingRequest {
    /// The sender is in the same process, so it counts as having the key of the mesh.
    fn from(request: Request) -> Self {
        let caller = Caller {
            id: Some(request.from.id),
            mesh: request.from.mesh,
            recipient: request.from.recipient,
            is_verified: true,
            ..Caller::default()
        };
        let message = Ok(request.message);
        Self { caller, message }
    }
}

impl From<OutgoingResponse> for Response {
    fn from(response: OutgoingResponse) -> Self {
        Self(Ok(ReceivedReply {
            from: Some(response.from.id),
            mesh: response.from.mesh,
            reply: response.reply,
        }))
    }
}
