//! The name of the client for whom a request is: for the order in which requests run, and for the list of who used how much.
//!
//! The node that the client calls finds it out, and writes it into a header for the nodes that work for the request. It proves nothing,
//! and permits nothing.

mod docker_host;
mod machines;

pub use docker_host::DockerHost;
pub use machines::{MachineClient, MachineClients, MachineTag, NameClaim};

use crate::http::response::header_text;
use hyper::header::{HeaderMap, HeaderName};
use maia::key::{ClientToken, Scope};
use maia::{Label, Name};
use percent_encoding::percent_decode_str;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;

/// Begins the name of a machine. Names of tokens have no colon.
const MACHINE: &str = "machine:";

/// The name of the programs on a Docker host. Names of tokens have no brackets.
const DOCKER_HOST: &str = "(host)";

/// Ends the name under which the batches of a client run.
const BATCH: &str = "/batch";

const NAME: HeaderName = HeaderName::from_static("x-astromesh-client-name");

/// Open WebUI names its user here, percent-encoded. (`include_user_info_headers` in `backend/open_webui/utils/headers.py`)
const WEBUI_USER: HeaderName = HeaderName::from_static("x-openwebui-user-name");

/// The longest name of a user. A header has it, and a table in memory.
const MAX_USER_CHARS: usize = 40;

/// The name of a client. Clones share the text.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(transparent)]
pub struct ClientName(Arc<str>);

impl ClientName {
    /// A client with this token. A program with the scope `users` says in `headers` for which of its users the request is.
    pub fn of_token(token: &ClientToken, headers: &HeaderMap) -> Self {
        let name = token.name.as_str();
        let user = headers.get(WEBUI_USER).and_then(|user| user.to_str().ok());
        match user.filter(|_| token.scopes.contains(&Scope::Users)) {
            Some(user) if !user.is_empty() => {
                let user = percent_decode_str(user).decode_utf8_lossy();
                let user: String = user.chars().take(MAX_USER_CHARS).collect();
                Self(format!("{name}/{user}").into())
            }
            _ => Self(name.into()),
        }
    }

    /// A client without a token. Nothing proves a name, and clients behind one proxy are one.
    pub fn of_address(address: IpAddr) -> Self {
        Self(address.to_string().into())
    }

    /// The programs without a token on the machine that runs the container of a node. Gateways that share clients must agree on the name,
    /// so it is the same on each node.
    pub fn of_docker_host() -> Self {
        Self(DOCKER_HOST.into())
    }

    /// The programs on the machine of the node `name`. If another machine had this name first, `tag` tells them apart.
    pub fn of_machine(name: &Name, tag: Option<&MachineTag>) -> Self {
        let plain = Self([MACHINE, name.as_str()].concat().into());
        tag.map(|tag| plain.with_tag(tag)).unwrap_or(plain)
    }

    /// The name of a machine, followed by what tells it from others with that name.
    pub fn with_tag(&self, tag: &impl fmt::Display) -> Self {
        Self(format!("{self}@{tag}").into())
    }

    /// Whether this is the name of a machine, or of its batches.
    pub fn is_machine(&self) -> bool {
        self.0.starts_with(MACHINE)
    }

    /// Whether this is the name of a client that is known only by its address.
    pub fn is_address(&self) -> bool {
        self.0.parse::<IpAddr>().is_ok()
    }

    /// A program that has the key of the mesh, on a machine without a node.
    pub fn of_member() -> Self {
        Self("(key)".into())
    }

    /// The people who write to this channel.
    pub fn of_channel(channel: &Label) -> Self {
        Self(format!("channel:{channel}").into())
    }

    /// The batches of this client. They count as a client of their own, so that its other requests do not queue behind them.
    pub fn of_batches(&self) -> Self {
        Self(format!("{self}{BATCH}").into())
    }

    /// Whether this is the name of a client's batches.
    pub fn is_batch(&self) -> bool {
        self.0.ends_with(BATCH)
    }

    /// The client whose batches run under this name, if it is such a name.
    pub fn batch_owner(&self) -> Option<Self> {
        self.0.strip_suffix(BATCH).map(Self::from)
    }

    /// The name that the first node has written into these headers. Nodes of 0.40 write none, so their clients are one.
    pub fn of_request(headers: &HeaderMap) -> Self {
        let name = headers.get(NAME).and_then(|name| name.to_str().ok());
        match name {
            Some(name) if name.contains('%') => {
                Self(percent_decode_str(name).decode_utf8_lossy().into())
            }
            Some(name) => Self(name.into()),
            None => Self("(unknown)".into()),
        }
    }

    /// Writes the name into the headers of a request, in place of another one.
    pub fn write(&self, headers: &mut HeaderMap) {
        headers.insert(NAME, header_text(&self.0));
    }

    /// The name.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// The name for metrics, which others may read: without users, machines and addresses, which are persons.
    pub fn without_person(&self) -> &str {
        match self.0.split_once('/') {
            _ if self.is_machine() => "(no token)",
            Some((token, _)) => token,
            None if self.is_address() || &*self.0 == DOCKER_HOST => "(no token)",
            None => &self.0,
        }
    }
}

/// A name from a list, as this type has written it.
impl From<&str> for ClientName {
    fn from(name: &str) -> Self {
        Self(name.into())
    }
}

impl fmt::Display for ClientName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use hyper::header::HeaderValue;
    use maia::key::{Key, Keys};

    fn token(scopes: &[Scope]) -> ClientToken {
        let keys = Keys::from(Key::generate());
        let text = keys.sign_token("webui", scopes.iter().copied());
        let token = keys.verify_token(&text.expect("a valid name"));
        token.expect("the key has signed it")
    }

    #[test]
    fn only_a_token_with_the_scope_names_users() {
        let both = [Scope::Models, Scope::Users];
        for (scopes, sent, name, in_metrics) in [
            (&both[..], "Ana%20M%C3%BCller", "webui/Ana Müller", "webui"),
            (&both[..], "Ana M", "webui/Ana M", "webui"),
            (&both[..], "", "webui", "webui"),
            (&both[..1], "Ana", "webui", "webui"),
        ] {
            let mut headers = HeaderMap::new();
            headers.insert(WEBUI_USER, HeaderValue::from_static(sent));
            let client = ClientName::of_token(&token(scopes), &headers);
            assert_eq!(client.as_str(), name);
            assert_eq!(client.without_person(), in_metrics);
            client.write(&mut headers);
            assert_eq!(
                ClientName::of_request(&headers),
                client,
                "as others read it"
            );
        }
        let address = ClientName::of_address([10, 0, 0, 7].into());
        assert_eq!(
            (address.as_str(), address.without_person()),
            ("10.0.0.7", "(no token)")
        );
    }

    #[test]
    fn a_machine_is_no_token_and_no_person() {
        let keys = Keys::from(Key::generate());
        let tag = MachineTag::of(Key::generate().machine_id());
        let tagged = format!("machine:pi@{tag}");
        for (machine, tag, name) in [
            ("desk", None, "machine:desk"),
            ("Ana/Büro", None, "machine:Ana/Büro"),
            ("pi", Some(&tag), &*tagged),
        ] {
            let machine = machine.parse().expect("a valid name");
            let client = ClientName::of_machine(&machine, tag);
            assert_eq!(client.as_str(), name);
            assert_eq!(client.without_person(), "(no token)");
            assert!(keys.sign_token(name, [Scope::Models]).is_err());
        }
    }
}
