//! The address of a daemon as its user names it, by HTTP or by HTTPS. Nodes name each other only as `http://host:port`.

use maia::{Invalid, Url};
use std::fmt;

const HTTPS: &str = "https://";

/// `http://host:port` or `https://host:port`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DaemonUrl {
    address: Url,
    text: String,
}

impl DaemonUrl {
    /// Parses a URL as people write it. The scheme is `http` by default, and `https` needs no port.
    ///
    /// # Errors
    /// If it has another scheme, a path, or no valid host and port.
    pub fn parse(text: &str) -> Result<Self, Invalid> {
        let Some(server) = text.trim().strip_prefix(HTTPS) else {
            return Url::lenient(text).map(Self::from);
        };
        let server = server.strip_suffix('/').unwrap_or(server);
        // An IPv6 address has colons between its brackets.
        let after_host = server.rsplit(']').next().unwrap_or(server);
        let port = if after_host.contains(':') { "" } else { ":443" };
        Url::new(&format!("http://{server}{port}")).map(Self::by_https)
    }

    fn by_https(address: Url) -> Self {
        let text = format!("{HTTPS}{}:{}", address.host(), address.port());
        Self { address, text }
    }

    /// Returns the URL of another node with the same scheme. A token that travels by HTTPS is never sent in plain text.
    pub(crate) fn of_member(&self, address: Url) -> Self {
        match self.is_https() {
            true => Self::by_https(address),
            false => address.into(),
        }
    }

    /// Whether the daemon is called by HTTPS.
    pub fn is_https(&self) -> bool {
        self.text.starts_with(HTTPS)
    }

    /// Returns the whole URL.
    pub fn as_str(&self) -> &str {
        &self.text
    }

    /// Returns the host and the port.
    pub(crate) fn address(&self) -> &Url {
        &self.address
    }
}

impl From<Url> for DaemonUrl {
    fn from(address: Url) -> Self {
        let text = address.to_string();
        Self { address, text }
    }
}

impl fmt::Display for DaemonUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn https_has_a_default_port() {
        for (text, expected) in [
            ("a:1", Some("http://a:1")),
            ("https://Mesh.example/", Some("https://mesh.example:443")),
            ("https://a:8443", Some("https://a:8443")),
            ("https://[::1]", Some("https://[::1]:443")),
            ("https://[::1]:9", Some("https://[::1]:9")),
            ("https://", None),
            ("https://a/path", None),
            ("https://user@a", None),
            ("ftp://a:1", None),
        ] {
            let url = DaemonUrl::parse(text).ok();
            assert_eq!(url.as_ref().map(DaemonUrl::as_str), expected, "{text}");
        }
    }

    #[test]
    fn other_members_are_called_with_the_same_scheme() {
        let member = Url::new("http://b:2").expect("a URL");
        for (first, expected) in [("https://a", "https://b:2"), ("a:1", "http://b:2")] {
            let first = DaemonUrl::parse(first).expect("a URL");
            assert_eq!(first.of_member(member.clone()).as_str(), expected);
        }
    }
}
