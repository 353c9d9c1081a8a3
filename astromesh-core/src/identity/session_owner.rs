//! The owner of a session: the channel whose message opened it, or the client. Clients without a token count as one owner.
//!
//! Sessions of different owners are separate, also if they have the same name. A run for a channel carries the channel's
//! owner key in a header, from the node that received the message to the node that runs the agent. The key is derived from
//! the channel's secret. A client does not know it, so no header and no `session_id` of a client leads to such a session:
//! any other text in the header is just another owner.

use data_encoding::HEXLOWER;
use hyper::header::{HeaderMap, HeaderName, HeaderValue};
use maia::Label;
use ring::hmac;
use secrecy::{ExposeSecret, SecretString};

const OWNER_KEY: HeaderName = HeaderName::from_static("x-astromesh-session-owner");

/// The owner of a run's session. `None` stands for the clients.
#[derive(Clone, Debug)]
pub struct SessionOwner(Option<HeaderValue>);

impl SessionOwner {
    /// Makes the channel `name` the owner of the session of the run with these headers. The owner is the same on every node
    /// that has a channel with this name and secret.
    pub fn set_channel(headers: &mut HeaderMap, name: &Label, secret: &SecretString) {
        // This text is not JSON: the key cannot serve as the signature of a message to the channel.
        let text = format!("sessions of channel {name}");
        let key = hmac_digits(secret.expose_secret().as_bytes(), text.as_bytes());
        let mut key = HeaderValue::from_str(&key).expect("digits are visible ASCII");
        key.set_sensitive(true);
        headers.insert(OWNER_KEY, key);
    }

    /// Makes the client `name` the owner of the session of the run with these headers; `None` is a client without a token. If
    /// the mesh has a key, call this for each request from outside: only members may name another owner.
    pub fn set_client(headers: &mut HeaderMap, name: Option<&Label>) {
        headers.remove(OWNER_KEY);
        if let Some(name) = name {
            let key = HeaderValue::from_str(&format!("client {name}"));
            headers.insert(OWNER_KEY, key.expect("a label is visible ASCII"));
        }
    }

    /// The owner of the session of the run with these headers.
    pub fn of_run(headers: &HeaderMap) -> Self {
        Self(headers.get(OWNER_KEY).cloned())
    }

    /// The text that names the owner in [`write`](Self::write), for a run that begins later.
    pub fn text(&self) -> Option<&str> {
        self.0.as_ref()?.to_str().ok()
    }

    /// Makes the owner with this text the owner of the session of the run with these headers.
    pub fn write(text: &str, headers: &mut HeaderMap) {
        if let Ok(key) = HeaderValue::from_str(text) {
            headers.insert(OWNER_KEY, key);
        }
    }

    /// The key under which the owner's `session` is stored: the name itself for clients, and for a channel a text that only
    /// a holder of the owner key can compute.
    pub fn session_key(&self, session: &str) -> String {
        match &self.0 {
            Some(key) => hmac_digits(key.as_bytes(), session.as_bytes()),
            None => session.to_owned(),
        }
    }
}

/// The HMAC-SHA256 of `message`, in hexadecimal.
pub fn hmac_digits(key: &[u8], message: &[u8]) -> String {
    let tag = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, key), message);
    HEXLOWER.encode(tag.as_ref())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn owners_do_not_share_sessions() {
        let key = |channel: Option<(&str, &str)>| {
            let mut headers = HeaderMap::new();
            if let Some((name, secret)) = channel {
                headers.insert(OWNER_KEY, HeaderValue::from_static("forged"));
                let name = Label::new(name).expect("a plain name");
                SessionOwner::set_channel(&mut headers, &name, &secret.into());
            }
            SessionOwner::of_run(&headers).session_key("7")
        };
        let owners = [
            None,
            Some(("a", "secret")),
            Some(("b", "secret")),
            Some(("a", "other")),
        ];
        assert_eq!(key(None), "7");
        let client = |name: &str| {
            let (mut headers, name) = (HeaderMap::new(), Label::new(name).expect("a plain name"));
            SessionOwner::set_client(&mut headers, Some(&name));
            SessionOwner::of_run(&headers).session_key("7")
        };
        let mut keys: BTreeSet<_> = owners.map(key).into();
        keys.extend(["a", "b"].map(client));
        assert_eq!(keys.len(), 6);
        assert_eq!(key(owners[1]), key(owners[1]));
    }
}
