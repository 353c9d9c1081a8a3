//! [`Answer`]: what the callback of a channel gets for a message.

use crate::channels::message::Message;
use crate::run::outcome::RunOutcome;
use astromesh_core::api::ChannelAnswer;
use astromesh_core::json_tree;
use hyper::body::Bytes;
use serde::de::IgnoredAny;
use serde_json::Value;

/// A [`ChannelAnswer`] as JSON, which takes far less memory than its tree. This is the format of its file.
#[derive(Clone, Debug)]
pub(crate) struct Answer(Bytes);

impl Answer {
    pub(crate) fn new(message: &Message, outcome: &RunOutcome) -> Self {
        let body = json_tree::parse_lossy(&outcome.body)
            .unwrap_or_else(|_| Value::from(String::from_utf8_lossy(&outcome.body)));
        let json = serde_json::to_vec(&ChannelAnswer {
            channel: message.channel.clone(),
            message_id: message.id.clone(),
            reply_to: message.reply_to.clone(),
            status: outcome.status.as_u16(),
            body,
        });
        Self(
            json.expect("text keys and finite numbers always make JSON")
                .into(),
        )
    }

    pub(super) fn parse(json: &[u8]) -> serde_json::Result<Self> {
        serde_json::from_slice::<IgnoredAny>(json)?;
        Ok(Self(Bytes::copy_from_slice(json)))
    }

    pub(crate) fn json(&self) -> Bytes {
        self.0.clone()
    }
}
