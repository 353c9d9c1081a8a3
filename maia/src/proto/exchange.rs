//! The request that one node sends to another, and its response.

use crate::values::message::{MeshRequest as Message, ReceivedReply, Reply, RequestError, Sender};
use std::io;

/// A request from one node to another.
#[derive(Clone, Debug)]
pub struct Request {
    pub(crate) from: Sender,
    pub(crate) message: Message,
}

impl Request {
    /// Whether it looks for a node: at the address of a seed, or at the last address of a lost member. To a lost member, only the
    /// record of the sender is sent.
    #[cfg(feature = "tokio")]
    pub(crate) fn is_search(&self) -> bool {
        let is_greeting =
            matches!(&self.message, Message::Gossip(records) if records.entries.len() == 1);
        self.from.recipient.is_none() || is_greeting
    }
}

/// The response to a [`Request`].
#[derive(Clone, Debug)]
pub struct Response(pub(crate) Result<ReceivedReply, RequestError>);

impl Response {
    /// Converts the result of a transport for the node.
    pub(crate) fn answer(sent: io::Result<Self>) -> Result<ReceivedReply, RequestError> {
        match sent.map_err(RequestError::from)?.0? {
            ReceivedReply {
                reply: Reply::Refused(rejection),
                ..
            } => Err(rejection.into()),
            answer => Ok(answer),
        }
    }
}
