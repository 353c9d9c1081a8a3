//! The address of a daemon as its user names it, by HTTP or by HTTPS. Nodes name each other only as `http://host:port`.

use maia::{Invalid, Url};
use std::fmt;

const HTTPS: &str = "https://";

/// `http://host:port` or `https://host:port`, and the path below which a reverse proxy serves the daemon, if any.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DaemonUrl {
    address: Url,
    /// Empty, or a path without a slash at its end.
    prefix: String,
    text: String,
}

impl DaemonUrl {
    /// Parses a URL as people write it. The scheme is `http` by default, and `https` needs no port.
    ///
    /// # Errors
    /// If it has another scheme, no valid host and port, or a path that is no prefix of the API.
    pub fn parse(text: &str) -> Result<Self, Invalid> {
        let text = text.trim();
        let host_start = text.find("://").map_or(0, |place| place + "://".len());
        let path_start = text[host_start..].find('/');
        let (server, path) = text.split_at(path_start.map_or(text.len(), |it| host_start + it));
        let mut url = Self::parse_server(server)?;
        path.trim_end_matches('/').clone_into(&mut url.prefix);
        let is_plain = |c: char| c.is_ascii_alphanumeric() || "/-._~%".contains(c);
        // Clients of OpenAI's API get a base URL that ends so, and people copy it.
        if url.prefix.ends_with("/v1") || !url.prefix.chars().all(is_plain) {
            let reason = format!(
                "expected no path, or the prefix of a reverse proxy without /v1, found {text:?}"
            );
            return Err(Invalid::new("url", reason));
        }
        url.text += &url.prefix;
        Ok(url)
    }

    fn parse_server(text: &str) -> Result<Self, Invalid> {
        let Some(server) = text.strip_prefix(HTTPS) else {
            return Url::lenient(text).map(Self::from);
        };
        // An IPv6 address has colons between its brackets.
        let after_host = server.rsplit(']').next().unwrap_or(server);
        let port = if after_host.contains(':') { "" } else { ":443" };
        match Url::new(&format!("http://{server}{port}")) {
            Ok(address) => Ok(Self::by_https(address)),
            Err(invalid) => {
                let reason = invalid.reason().replace("http://", HTTPS);
                Err(Invalid::new(invalid.field(), reason))
            }
        }
    }

    fn by_https(address: Url) -> Self {
        let text = format!("{HTTPS}{}:{}", address.host(), address.port());
        Self {
            text,
            ..address.into()
        }
    }

    /// Returns the target of a request for a `path` of the API.
    pub(crate) fn target(&self, path: &str) -> String {
        format!("{}{path}", self.prefix)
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
        Self {
            text: address.to_string(),
            prefix: String::new(),
            address,
        }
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
            ("https://a/maia/", Some("https://a:443/maia")),
            ("a:1/x/y", Some("http://a:1/x/y")),
            ("https://a/v1", None),
            ("https://a/maia?b", None),
            ("https://user@a", None),
            ("ftp://a:1", None),
        ] {
            let url = DaemonUrl::parse(text).ok();
            assert_eq!(url.as_ref().map(DaemonUrl::as_str), expected, "{text}");
        }
    }

    #[test]
    fn an_error_quotes_the_scheme_that_the_user_wrote() {
        for text in ["https://user@a", "https://a/v1"] {
            let invalid = DaemonUrl::parse(text).expect_err("it is wrong");
            assert!(!invalid.reason().contains("http://"), "{invalid}");
        }
    }

    #[test]
    fn other_members_are_called_with_the_same_scheme() {
        let member = Url::new("http://b:2").expect("a URL");
        for (first, expected) in [("https://a/maia", "https://b:2"), ("a:1", "http://b:2")] {
            let first = DaemonUrl::parse(first).expect("a URL");
            assert_eq!(first.of_member(member.clone()).as_str(), expected);
        }
    }
}
