//! Lists of the hosts that agents and channels may call: an agent's model with its tools, a channel with its answers.
//!
//! An entry with a host name does not allow private addresses, because the owner of the name can point it anywhere. A
//! private address can be called only if the list has it, or a network that contains it.

use ipnet::IpNet;
use maia::{Host, Url};
use serde::Deserialize;
use std::fmt;
use std::net::IpAddr;
use std::sync::LazyLock;

/// The ports that an entry without a port allows.
const DEFAULT_PORTS: [u16; 2] = [80, 443];

/// The hosts that may be called. An empty list allows none.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
pub struct AllowList(Vec<AllowedHost>);

/// One entry: `api.example.com`, `*.example.com`, `10.1.2.3`, `10.0.0.0/8`, `[::1]:9000`, or `*` for all public hosts.
/// Without a port it allows 80 and 443.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(try_from = "String")]
struct AllowedHost {
    host: String,
    /// Set if `host` is an address or a network.
    network: Option<IpNet>,
    port: Option<u16>,
}

impl AllowList {
    /// Whether a request to `url` is allowed. If its host is a name, check also the address that it resolves to.
    pub fn permits(&self, url: &Url) -> bool {
        let has_port = |entry: &&AllowedHost| match entry.port {
            Some(port) => port == url.port(),
            None => DEFAULT_PORTS.contains(&url.port()),
        };
        self.0
            .iter()
            .filter(has_port)
            .any(|entry| entry.matches(url.host()))
    }

    /// Whether an allowed name may be called at `address`: it is public, or the list has it as an address or a network.
    pub fn permits_address(&self, address: IpAddr) -> bool {
        is_public(address) || self.0.iter().any(|entry| entry.contains(address))
    }

    /// Adds the host and port of `url`.
    #[must_use]
    pub fn with(mut self, url: &Url) -> Self {
        self.0.extend(AllowedHost::parse(&format!(
            "{}:{}",
            url.host(),
            url.port()
        )));
        self
    }
}

impl fmt::Display for AllowList {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let port = |port: Option<u16>| port.map_or_else(String::new, |port| format!(":{port}"));
        let entries = self
            .0
            .iter()
            .map(|entry| format!("{}{}", entry.host, port(entry.port)));
        f.write_str(&entries.collect::<Vec<_>>().join(", "))
    }
}

impl TryFrom<String> for AllowedHost {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        Self::parse(&text.trim().to_ascii_lowercase()).ok_or(
            "expected a host, *.domain, an address, a network such as 10.0.0.0/8, or *; with :port unless it is 80 or 443",
        )
    }
}

impl AllowedHost {
    fn parse(text: &str) -> Option<Self> {
        if let Some(entry) = Self::parse_host(text) {
            return Some(entry);
        }
        let (host, port) = text.rsplit_once(':')?;
        let port = Some(port.parse().ok().filter(|port| *port > 0)?);
        let entry = Self::parse_host(host)?;
        Some(Self { port, ..entry })
    }

    fn parse_host(text: &str) -> Option<Self> {
        let in_brackets = text.strip_prefix('[').and_then(|text| text.split_once(']'));
        let address = match in_brackets {
            Some((ip, bits)) if bits.is_empty() || bits.starts_with('/') => format!("{ip}{bits}"),
            _ => text.to_owned(),
        };
        let one = |_| address.parse::<IpAddr>().map(|ip| ip.to_canonical().into());
        let network = address.parse().or_else(one).ok();
        let name = text.trim_prefix("*.");
        let is_name = || {
            let url = Url::new(&format!("http://{name}:80"));
            url.is_ok_and(|url| matches!(url.host(), Host::Name(_)))
        };
        (network.is_some() || text == "*" || is_name()).then(|| Self {
            host: text.to_owned(),
            network,
            port: None,
        })
    }

    fn matches(&self, host: &Host) -> bool {
        match host {
            // A dot at the end does not change a name.
            Host::Name(name) => match self.host.strip_prefix('*') {
                Some(end) => name.trim_end_matches('.').ends_with(end),
                None => name.trim_end_matches('.') == self.host,
            },
            Host::Ip(ip) => self.contains(*ip) || self.host == "*" && is_public(*ip),
        }
    }

    fn contains(&self, address: IpAddr) -> bool {
        let network = self.network.as_ref();
        network.is_some_and(|network| network.contains(&address.to_canonical()))
    }
}

/// Networks that are not public, from IANA's registries of special-purpose addresses (RFC 6890).
const SPECIAL: &str = "\
    0.0.0.0/8 10.0.0.0/8 100.64.0.0/10 127.0.0.0/8 169.254.0.0/16 172.16.0.0/12 192.0.0.0/24 192.0.2.0/24 \
    192.88.99.0/24 192.168.0.0/16 198.18.0.0/15 198.51.100.0/24 203.0.113.0/24 224.0.0.0/3 \
    ::/3 2001::/23 2001:db8::/32 2002::/16 3fff::/20 4000::/2 8000::/1";

/// Whether `address` is public.
pub fn is_public(address: IpAddr) -> bool {
    static NETWORKS: LazyLock<Vec<IpNet>> = LazyLock::new(|| {
        let networks = SPECIAL.split_whitespace().map(str::parse);
        networks.collect::<Result<_, _>>().expect("valid networks")
    });
    let address = address.to_canonical();
    !NETWORKS.iter().any(|network| network.contains(&address))
}

/// Whether `address` is in 198.18.0.0/15, from which VPN clients such as Clash and Surge give an address to each name.
pub fn is_fake_address(address: IpAddr) -> bool {
    matches!(address.to_canonical(), IpAddr::V4(v4) if matches!(v4.octets(), [198, 18 | 19, ..]))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn list(entries: &[&str]) -> AllowList {
        let read = |entry: &&str| AllowedHost::parse(&entry.to_lowercase()).expect(entry);
        AllowList(entries.iter().map(read).collect())
    }

    fn permits(entries: &[&str], url: &str) -> bool {
        list(entries).permits(&Url::new(url).expect(url))
    }

    #[test]
    fn only_listed_hosts_are_allowed() {
        for (entries, url, permitted) in [
            (&["api.example.com"][..], "http://api.example.com:443", true),
            (&["api.example.com"], "http://API.example.com:80", true),
            (&["api.example.com"], "http://api.example.com.:80", true),
            (&["api.example.com"], "http://api.example.com:8080", false),
            (
                &["api.example.com:8080"],
                "http://api.example.com:8080",
                true,
            ),
            (
                &["api.example.com:8080"],
                "http://api.example.com:80",
                false,
            ),
            (
                &["api.example.com"],
                "http://evil.api.example.com:80",
                false,
            ),
            (&["*.example.com"], "http://a.b.example.com:80", true),
            (&["*.example.com"], "http://example.com:80", false),
            (&["*.example.com"], "http://evilexample.com:80", false),
            (&["*"], "http://anything.example:443", true),
            (&["*"], "http://93.184.216.34:80", true),
            (&["*"], "http://127.0.0.1:80", false),
            (&["*"], "http://169.254.169.254:80", false),
            (&["*"], "http://[::1]:80", false),
            (&["*"], "http://[::ffff:10.0.0.1]:80", false),
            (&["*", "127.0.0.1:9000"], "http://127.0.0.1:9000", true),
            (&["*", "127.0.0.1:9000"], "http://127.0.0.1:9001", false),
            (&["10.0.0.0/8"], "http://10.200.0.1:80", true),
            (&["10.0.0.0/8"], "http://11.0.0.1:80", false),
            (&["0.0.0.0/0"], "http://127.0.0.1:80", true),
            (&["[fd00::]/8"], "http://[fd12::1]:443", true),
            (&["[::1]:9000"], "http://[::1]:9000", true),
            (&["::/0"], "http://10.0.0.1:80", false),
            (&[], "http://example.com:80", false),
        ] {
            assert_eq!(permits(entries, url), permitted, "{entries:?} {url}");
        }
    }

    #[test]
    fn a_name_resolves_to_private_addresses_only_if_they_are_listed() {
        let at = |text: &str| text.parse().expect(text);
        let named = list(&["*", "files.corp", "10.1.0.0/16"]);
        assert!(named.permits_address(at("10.1.2.3")));
        assert!(named.permits_address(at("::ffff:10.1.2.3")));
        assert!(named.permits_address(at("93.184.216.34")));
        assert!(!named.permits_address(at("10.2.0.1")));
        assert!(!named.permits_address(at("127.0.0.1")));
    }

    #[test]
    fn special_addresses_are_not_public() {
        for address in [
            "0.0.0.0",
            "10.1.1.1",
            "100.64.0.1",
            "127.0.0.1",
            "169.254.169.254",
            "172.31.255.255",
            "192.0.0.1",
            "192.0.2.1",
            "192.168.1.1",
            "198.18.0.1",
            "198.51.100.1",
            "203.0.113.1",
            "224.0.0.1",
            "255.255.255.255",
            "::",
            "::1",
            "::ffff:127.0.0.1",
            "::127.0.0.1",
            "64:ff9b::7f00:1",
            "64:ff9b:1::1",
            "100::1",
            "2001::1",
            "2001:db8::1",
            "2002:7f00:1::",
            "3fff::1",
            "fc00::1",
            "fd00:ec2::254",
            "fe80::1",
            "ff02::1",
        ] {
            assert!(!is_public(address.parse().expect(address)), "{address}");
        }
        for address in [
            "1.1.1.1",
            "93.184.216.34",
            "100.128.0.1",
            "172.32.0.1",
            "192.0.1.1",
            "198.20.0.1",
            "2606:4700::1111",
            "2001:4860:4860::8888",
            "2a00:1450:4001::1",
        ] {
            assert!(is_public(address.parse().expect(address)), "{address}");
        }
    }

    #[test]
    fn an_entry_has_one_of_the_documented_forms() {
        for text in [
            "*",
            "*:8080",
            "a.b",
            "*.a.b:1",
            "10.0.0.0/8",
            "10.0.0.1",
            "[::1]:9000",
            "[fd00::]/8",
        ] {
            assert!(AllowedHost::parse(text).is_some(), "{text}");
        }
        for wrong in [
            "",
            "http://a",
            "a:0",
            "a:99999",
            "a b",
            "10.0.0.0/33",
            "*.",
            "*.*",
            "127.1",
            "a/8",
            "*a.b",
        ] {
            assert!(AllowedHost::parse(wrong).is_none(), "{wrong}");
        }
    }
}
