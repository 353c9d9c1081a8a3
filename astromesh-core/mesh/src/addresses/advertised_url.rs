//! The URL under which other nodes call this one.
//!
//! Configured addresses come first: `advertise`, then a specific `api.host`, then a specific host in `mesh.bind` of older
//! files. Without one, the node takes the local address that the system would use to reach a seed. A node without seeds takes
//! the most likely address of the host, and corrects it when the first peer connects. Loopback is used only if the host has
//! nothing else, because other hosts cannot call it. The same is true of an address on a direct cable, which only the host at its other
//! end can call. A node without a key is not called there.
//!
//! Networks come and go: Wi-Fi, a VPN, an address from DHCP. So the node looks again if the host has lost the address, and while no
//! other node reaches it there.

use astromesh_core::config::settings::{MeshSettings, Settings};
use astromesh_core::http::local_address::is_lost;
use astromesh_core::identity::machine::is_physical;
use astromesh_core::ticker::Ticker;
use maia::tokio::dns;
use maia::{Command, Handle, Host, Url, is_cable_address, may_be_called};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::net::UdpSocket;
use tokio::time::timeout;

/// How long resolving a seed's name may take.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(2);

/// How often the node checks that the host still has its address.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// The advertised URL, and whether it may still change.
#[derive(Debug)]
pub(crate) struct Advertised {
    /// The URL that the node starts with.
    pub(crate) url: Url,
    /// Whether the node is reached on loopback, and so may call others there.
    pub(crate) on_loopback: Arc<AtomicBool>,
    /// Whether the first peer that connects shows a better address.
    is_guess: AtomicBool,
    is_configured: bool,
    /// Whether the address may be on a cable.
    uses_cables: bool,
}

impl Advertised {
    /// Determines the URL of a node that listens at `address`.
    pub(crate) async fn find(
        settings: &Settings,
        mesh: &MeshSettings,
        seeds: &[Url],
        address: SocketAddr,
    ) -> Self {
        let configured = configured(settings, mesh, address.port());
        let is_configured = configured.is_some();
        let uses_cables = mesh.config.requires_key;
        let url = match configured {
            Some(url) => url,
            None => {
                let found = local_address(seeds, address, uses_cables).await;
                let ip = found.unwrap_or(Ipv4Addr::LOCALHOST.into());
                Url::from_parts(Host::Ip(ip), address.port())
            }
        };
        Self {
            on_loopback: Arc::new(AtomicBool::new(url.is_loopback())),
            url,
            is_guess: AtomicBool::new(
                !is_configured && (mesh.seeds.is_empty() || seeds.is_empty()),
            ),
            is_configured,
            uses_cables,
        }
    }

    /// Returns the URL to advertise from now on in place of `current`, if there is a better one. `is_reached` says whether other
    /// nodes reach this one there.
    async fn replacement(
        &self,
        current: &Url,
        seeds: &[Url],
        address: SocketAddr,
        is_reached: bool,
    ) -> Option<Url> {
        let &Host::Ip(ip) = current.host() else {
            return None;
        };
        if self.is_configured {
            return None;
        }
        let found = match ip.is_loopback() || is_cable_address(ip) || is_lost(ip) {
            true => local_address(seeds, address, self.uses_cables).await,
            false if !is_reached => address_towards_seeds(seeds, address, is_for_all).await,
            false => None,
        };
        let found = found.filter(|found| *found != ip)?;
        self.on_loopback.store(false, Ordering::Relaxed);
        Some(current.on_host(found))
    }

    /// Records that a peer on another host reached this node at `local`. Returns the URL to advertise from now on if the
    /// present one was a guess, and wrong.
    pub(crate) fn reached_at(&self, local: IpAddr) -> Option<Url> {
        let local = local.to_canonical();
        if !self.is_guess.load(Ordering::Relaxed) || !may_be_called(local, false) {
            return None;
        }
        if !self.is_guess.swap(false, Ordering::Relaxed) {
            return None;
        }
        self.on_loopback.store(false, Ordering::Relaxed);
        let url = self.url.on_host(local);
        (url != self.url).then_some(url)
    }
}

/// Looks for a better address for as long as it is polled: a laptop may change networks, and a container may be connected again.
pub(crate) async fn watch(
    advertised: Arc<Advertised>,
    seeds: Arc<crate::Seeds>,
    address: SocketAddr,
    node: Handle,
    ticker: Ticker,
    is_reached: impl Fn() -> bool,
) {
    loop {
        ticker.tick(CHECK_INTERVAL).await;
        let view = node.view();
        let Some(current) = view.me().map(|member| member.url().clone()) else {
            continue;
        };
        if let Some(url) = advertised
            .replacement(&current, &seeds.with_former(), address, is_reached())
            .await
        {
            log::info!("other nodes cannot reach this one at {current}; advertising {url}");
            node.tell(Command::Url(url));
        }
    }
}

/// Returns the configured URL, if it names a host.
fn configured(settings: &Settings, mesh: &MeshSettings, port: u16) -> Option<Url> {
    if let Some(url) = &mesh.advertise {
        return Some(url.clone());
    }
    let host = settings.api.host;
    if !host.is_unspecified() {
        return Some(Url::from_parts(Host::Ip(host), port));
    }
    let bound = Url::from_parts(mesh.bind_host.clone()?, port);
    (!bound.is_unspecified() && !bound.is_loopback()).then_some(bound)
}

/// Returns the address of this host that others can call, if it can be found out. It may be on a cable if `uses_cables` is true.
async fn local_address(seeds: &[Url], address: SocketAddr, uses_cables: bool) -> Option<IpAddr> {
    // Reserved for documentation (RFC 5737), so no host has it. The route to it is the one to the internet.
    let internet = Url::from_parts(Host::Ip(Ipv4Addr::new(192, 0, 2, 1).into()), 9);
    let is_usable = |ip| is_for_all(ip) || uses_cables && is_cable_address(ip);
    for (places, is_wanted) in [
        (seeds, &is_for_all as &(dyn Fn(IpAddr) -> bool + Sync)),
        (&[internet], &is_for_all),
        (seeds, &is_usable),
    ] {
        let found = address_towards_seeds(places, address, is_wanted).await;
        if found.is_some() {
            return found;
        }
    }
    let mut addresses = addresses().into_iter();
    addresses.find(|ip| (address.is_ipv6() || ip.is_ipv4()) && is_usable(*ip))
}

/// Whether all hosts of a network can call this address of the host.
fn is_for_all(ip: IpAddr) -> bool {
    may_be_called(ip, false)
}

/// Returns the local address that the system would use to reach the first seed that has a route, if it `is_wanted`.
async fn address_towards_seeds(
    seeds: &[Url],
    address: SocketAddr,
    is_wanted: impl Fn(IpAddr) -> bool,
) -> Option<IpAddr> {
    for seed in seeds {
        for ip in addresses_of_host(seed.host()).await {
            let place = SocketAddr::new(ip, seed.port());
            // A listener on IPv4 alone cannot be reached at an IPv6 address.
            if place.is_ipv6() && address.is_ipv4() {
                continue;
            }
            let local = address_towards(place).await;
            if let Some(local) = local.filter(|ip| is_wanted(*ip)) {
                return Some(local);
            }
        }
    }
    None
}

/// Whether `host` is the name of the machine `hostname`. The node may not listen where that name leads: Debian maps it to 127.0.1.1,
/// with and without its domain. In another domain, the same name can be another machine.
pub(crate) async fn is_own_name(host: &Host, hostname: &str) -> bool {
    let Host::Name(name) = host else {
        return false;
    };
    let short = |name: &str| name.split('.').next().map(str::to_ascii_lowercase);
    name.eq_ignore_ascii_case(hostname)
        || short(name) == short(hostname)
            && (addresses_of_host(host).await.iter()).any(IpAddr::is_loopback)
}

/// Returns the addresses of a host. There are none if the lookup fails.
async fn addresses_of_host(host: &Host) -> Vec<IpAddr> {
    match host {
        Host::Ip(ip) => vec![*ip],
        Host::Name(name) => {
            let found = timeout(LOOKUP_TIMEOUT, dns::resolve(name)).await;
            let found = found.ok().and_then(Result::ok);
            found.into_iter().flatten().collect()
        }
    }
}

/// Returns the local address that the system would use to reach `remote`. Connecting a datagram socket sends nothing.
async fn address_towards(remote: SocketAddr) -> Option<IpAddr> {
    let any: IpAddr = match remote {
        SocketAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
        SocketAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
    };
    let socket = UdpSocket::bind((any, 0)).await.ok()?;
    socket.connect(remote).await.ok()?;
    Some(socket.local_addr().ok()?.ip().to_canonical())
}

/// Returns the addresses of this host, the most likely one first: networks with other machines come before those for containers and
/// virtual machines, then addresses that all others can call before those on cables, and then IPv4 before IPv6.
fn addresses() -> Vec<IpAddr> {
    addresses_of(|_| true)
}

/// Returns the IPv4 addresses of this host in networks with other machines, those on cables last.
pub fn physical_addresses() -> Vec<IpAddr> {
    let mut addresses = addresses_of(is_physical);
    addresses.retain(IpAddr::is_ipv4);
    addresses
}

fn addresses_of(is_wanted: impl Fn(&str) -> bool) -> Vec<IpAddr> {
    let networks = sysinfo::Networks::new_with_refreshed_list();
    let networks = networks.iter().flat_map(|networks| networks.iter());
    let networks = networks.filter(|(name, _)| name.to_str().is_none_or(&is_wanted));
    let addresses = networks.flat_map(|(name, network)| {
        let is_virtual = !name.to_str().is_none_or(is_physical);
        let addresses = network.ip_networks().iter().map(|at| at.addr);
        addresses.map(move |ip| (is_virtual, is_cable_address(ip), ip.is_ipv6(), name, ip))
    });
    let mut addresses: Vec<_> = addresses.collect();
    addresses.sort();
    let addresses = addresses.into_iter().map(|(.., ip)| ip);
    let is_usable = |ip: &IpAddr| is_for_all(*ip) || is_cable_address(*ip);
    addresses.filter(is_usable).collect()
}

/// Returns the address to listen on for `host`. On a machine that only has IPv6, nobody reaches 0.0.0.0. On others, `::` would let
/// public IPv6 addresses in.
pub fn listen_host(host: IpAddr) -> IpAddr {
    match host {
        IpAddr::V4(Ipv4Addr::UNSPECIFIED) => any_host(&addresses()),
        _ => host,
    }
}

/// Returns the host that stands for all `addresses`.
fn any_host(addresses: &[IpAddr]) -> IpAddr {
    // A machine in a network with IPv6 only may have given itself a link-local IPv4 address.
    let for_all = addresses.iter().filter(|ip| is_for_all(**ip));
    match for_all.map(IpAddr::is_ipv4).max() {
        Some(false) => Ipv6Addr::UNSPECIFIED.into(),
        _ => Ipv4Addr::UNSPECIFIED.into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use astromesh_core::config::settings::{Environment, Flags};

    async fn found(host: &str, change: impl FnOnce(&mut MeshSettings)) -> Advertised {
        let environment = Environment::empty()
            .with("ASTROMESH_ROLE", "gateway")
            .with("ASTROMESH_MESH_ENABLED", "true");
        let mut settings =
            Settings::load(&Flags::default(), &environment).expect("a profile of ours");
        settings.api.host = host.parse().expect("an address");
        let mut mesh = settings.mesh.clone().expect("a mesh profile");
        mesh.bind_host = None;
        change(&mut mesh);
        let address = SocketAddr::new(settings.api.host, 9_000);
        Advertised::find(&settings, &mesh, &[], address).await
    }

    fn url(text: &str) -> Url {
        Url::new(text).expect(text)
    }

    #[tokio::test]
    async fn what_is_written_wins_in_order() {
        let advertised = found("10.1.1.1", |mesh| mesh.advertise = Some(url("http://me:1"))).await;
        assert_eq!(advertised.url, url("http://me:1"));
        let bind = |text: &str| Some(url(text).host().clone());
        let advertised = found("10.1.1.1", |mesh| {
            mesh.bind_host = bind("http://10.2.2.2:1");
        })
        .await;
        assert_eq!(advertised.url, url("http://10.1.1.1:9000"));
        let advertised = found("0.0.0.0", |mesh| mesh.bind_host = bind("http://10.2.2.2:1")).await;
        assert_eq!(advertised.url, url("http://10.2.2.2:9000"));
        let advertised = found("127.0.0.2", |_| ()).await;
        assert_eq!(advertised.url, url("http://127.0.0.2:9000"));
        assert!(advertised.on_loopback.load(Ordering::Relaxed));
        assert_eq!(
            advertised.reached_at("10.9.9.9".parse().expect("an address")),
            None
        );
    }

    #[test]
    fn only_a_machine_without_ipv4_listens_on_ipv6() {
        for (addresses, expected) in [
            (&[][..], "0.0.0.0"),
            (&["10.0.0.1", "fd00::1"], "0.0.0.0"),
            (&["fd00::1"], "::"),
            (&["fd00::1", "169.254.1.1"], "::"),
            (&["169.254.1.1"], "0.0.0.0"),
        ] {
            let addresses = addresses.iter().map(|ip| ip.parse().expect("an address"));
            let found = any_host(&addresses.collect::<Vec<_>>());
            assert_eq!(found.to_string(), expected);
        }
    }

    #[tokio::test]
    async fn no_machine_is_never_advertised() {
        for host in ["0.0.0.0", "::"] {
            let advertised = found(host, |mesh| {
                mesh.bind_host = Some(url("http://0.0.0.0:1").host().clone());
            })
            .await;
            assert!(!advertised.url.is_unspecified());
        }
    }

    #[tokio::test]
    async fn an_address_that_the_host_no_longer_has_is_found_again() {
        let advertised = found("0.0.0.0", |_| ()).await;
        let address = "0.0.0.0:9000".parse().expect("an address");
        assert_eq!(
            advertised
                .replacement(&advertised.url, &[], address, true)
                .await,
            None
        );
        // One set aside for documents (RFC 5737), which no host has.
        let gone = url("http://192.0.2.7:9000");
        match advertised.replacement(&gone, &[], address, true).await {
            Some(found) => assert_eq!(found, advertised.url),
            None => assert!(advertised.url.is_loopback(), "there was one before"),
        }
        let written = found("0.0.0.0", |mesh| mesh.advertise = Some(gone.clone())).await;
        assert_eq!(written.replacement(&gone, &[], address, false).await, None);
    }

    #[tokio::test]
    async fn a_guess_yields_to_what_the_first_peer_reached() {
        let advertised = found("0.0.0.0", |_| ()).await;
        for useless in ["127.0.0.1", "0.0.0.0", "169.254.1.1"] {
            assert_eq!(advertised.reached_at(useless.parse().expect(useless)), None);
        }
        let reached = "::ffff:10.9.9.9".parse().expect("an address");
        assert_eq!(
            advertised.reached_at(reached),
            Some(url("http://10.9.9.9:9000"))
        );
        assert_eq!(
            advertised.reached_at("10.8.8.8".parse().expect("an address")),
            None
        );
    }
}
