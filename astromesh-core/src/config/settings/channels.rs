//! Channels: HTTP endpoints for chat programs and webhooks. Messages are signed with a shared secret.

use super::address::deserialize_url;
use super::layers::Environment;
use super::secrets::{named_secret, secret_in};
use crate::config::config_file::{ConfigFile, duration, text};
use crate::config::error::ConfigError;
use crate::http::allowed_hosts::AllowList;
use http::Uri;
use maia::Label;
use secrecy::SecretString;
use serde::Deserialize;
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

/// The channels of a node, by name.
pub type ChannelSettings = BTreeMap<Label, Channel>;

/// One channel.
#[derive(Clone, Debug, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct Channel {
    /// slack, github or whatsapp. By default any program that signs its messages can use the channel.
    #[serde(rename = "type")]
    pub service: Option<ChatService>,
    /// The agent that answers the messages.
    #[serde(deserialize_with = "text")]
    #[cfg_attr(feature = "schema", schemars(with = "String"))]
    pub agent: Label,
    /// The key of the signatures, from `secret_env` or `secret_file`.
    #[serde(skip)]
    pub secret: SecretString,
    /// The variable that contains the secret for the signatures. For a variable NAME, NAME_FILE can name a file with the secret instead.
    secret_env: Option<String>,
    // The file itself, instead of a variable.
    secret_file: Option<PathBuf>,
    /// What WhatsApp sends when it checks the address of the channel, from `verify_token_env`.
    #[serde(skip)]
    pub verify_token: Option<SecretString>,
    /// For WhatsApp: the variable that contains the text which you entered there as "Verify token". None by default.
    verify_token_env: Option<String>,
    /// What the signature covers: timestamp (the time and the body), or body alone, which can be sent again by somebody who records it.
    #[serde(default)]
    pub signed: Signed,
    /// The greatest difference between the time of a message and the clock.
    #[serde(default = "five_minutes", deserialize_with = "duration")]
    pub tolerance: Duration,
    /// The JSON pointer to the question in a message.
    #[serde(default = "query")]
    pub query: String,
    /// The JSON pointer to the session.
    #[serde(default = "session")]
    pub session: String,
    /// The JSON pointer to more information for the agent; "" is the whole message.
    #[serde(default = "context")]
    pub context: String,
    /// Where the answer is sent. By default it is the response to the message.
    pub callback: Option<CallbackSettings>,
}

const fn five_minutes() -> Duration {
    Duration::from_secs(300)
}

fn query() -> String {
    "/query".to_owned()
}

fn session() -> String {
    "/session_id".to_owned()
}

fn context() -> String {
    "/context".to_owned()
}

/// A chat service whose messages, signatures and checks this node knows.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "lowercase")]
pub enum ChatService {
    /// The Events API of Slack.
    Slack,
    /// Webhooks of GitHub.
    GitHub,
    /// The Cloud API of WhatsApp.
    WhatsApp,
}

/// The part of a message that is signed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "lowercase")]
pub enum Signed {
    /// The timestamp, a dot and the body. A recorded message cannot be sent again later.
    #[default]
    Timestamp,
    /// The body alone, as some senders do.
    Body,
    /// Version, timestamp and body, as Slack does.
    #[serde(skip)]
    Slack,
}

/// Where answers are sent.
#[derive(Clone, Debug, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct CallbackSettings {
    /// An http or https URL.
    #[serde(deserialize_with = "deserialize_url")]
    #[cfg_attr(feature = "schema", schemars(with = "String"))]
    pub url: Uri,
    /// The private addresses that its host may have. None by default.
    #[serde(default)]
    #[cfg_attr(feature = "schema", schemars(with = "Vec<String>"))]
    pub allow: AllowList,
}

/// Checks the channels of the file and reads their secrets.
pub(super) fn channels(
    sections: BTreeMap<String, Channel>,
    file: &ConfigFile,
    environment: &Environment,
) -> Result<ChannelSettings, ConfigError> {
    let mut channels = ChannelSettings::new();
    for (name, mut channel) in sections {
        let key = format!("spec.channels.{name}");
        let name = file.parse(&key, &name, Label::new)?;
        for pointer in [&channel.query, &channel.session, &channel.context] {
            if !pointer.is_empty() && !pointer.starts_with('/') {
                let reason = "expected JSON pointers, such as /message/text";
                return Err(file.error(&key, reason));
            }
        }
        channel.secret = match (&channel.secret_env, &channel.secret_file) {
            (Some(variable), None) => {
                named_secret(file, &format!("{key}.secret_env"), variable, environment)?
            }
            (None, Some(path)) => secret_in(environment, path, &format!("{key}.secret_file"))?,
            _ => return Err(file.error(&key, "expected either secret_env or secret_file")),
        };
        if let Some(variable) = &channel.verify_token_env {
            let key = format!("{key}.verify_token_env");
            channel.verify_token = Some(named_secret(file, &key, variable, environment)?);
        }
        if let Some(service) = channel.service {
            channel.signed = match service {
                ChatService::Slack => Signed::Slack,
                ChatService::GitHub | ChatService::WhatsApp => Signed::Body,
            };
            check_service(&channel, &key, file)?;
        }
        channels.insert(name, channel);
    }
    Ok(channels)
}

/// Checks the settings of a channel for a chat service.
fn check_service(channel: &Channel, key: &str, file: &ConfigFile) -> Result<(), ConfigError> {
    if channel.callback.is_none() {
        let reason = "a chat service does not read the response: callback.url has to name a program that sends the answer";
        return Err(file.error(key, reason));
    }
    if channel.service == Some(ChatService::WhatsApp) && channel.verify_token.is_none() {
        let reason = "expected verify_token_env, the variable with the text that you enter at WhatsApp beside the address";
        return Err(file.error(key, reason));
    }
    for name in ["query", "session", "signed"] {
        let key = format!("{key}.{name}");
        if file.get(&key).is_some() {
            return Err(file.error(&key, "a channel with a type has its own"));
        }
    }
    Ok(())
}
