//! Recognizes the programs on the machine that runs this node's container.
//!
//! Their requests come from the gateway address of the container's network. A network that is created again may get another subnet, so
//! that address does not identify them.

use crate::identity::machine::is_in_container;
use crate::storage::NodeFolder;
use maia::view::Member;
use std::fs;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

/// The file with the first addresses of the host, in the folder of the node.
const FILE: &str = "host.json";

/// The metadata of a node has little room.
const MAX_PUBLISHED: usize = 4;

/// The addresses of the Docker host. A node outside a container has none.
#[derive(Debug, Default)]
pub struct DockerHost {
    present: Vec<IpAddr>,
    /// The addresses at the first start with this folder. Earlier releases have stored the host's data under them.
    first: Vec<IpAddr>,
}

impl DockerHost {
    /// The key in the metadata of a node. The value is [`DockerHost::metadata`].
    pub const METADATA: &str = "docker_host";

    /// Finds the host of the node that listens at `address`, and has this folder.
    pub fn find(address: IpAddr, folder: &NodeFolder) -> Self {
        if !is_in_container() || address.is_loopback() {
            return Self::default();
        }
        let table = |name| fs::read_to_string(format!("/proc/net/{name}")).unwrap_or_default();
        let mut present = ipv4_gateways(&table("route"));
        present.extend(ipv6_gateway(&table("ipv6_route")));
        Self::remembering(present, folder)
    }

    fn remembering(present: Vec<IpAddr>, folder: &NodeFolder) -> Self {
        let (file, stored) = folder.state_file(FILE, "the address of the Docker host");
        let first: Vec<IpAddr> = stored.ok().unwrap_or_default();
        if first.is_empty() && !present.is_empty() {
            file.set(&present);
        }
        Self { present, first }
    }

    /// Whether requests from `address` come from the host.
    pub fn is_at(&self, address: IpAddr) -> bool {
        self.present.contains(&address)
    }

    /// The addresses under which data of the host may be stored.
    pub fn addresses(&self) -> impl Iterator<Item = IpAddr> {
        let earlier = self.first.iter().filter(|first| !self.is_at(**first));
        self.present.iter().chain(earlier).copied()
    }

    /// These addresses as the node publishes them, for the nodes that store replicas of its data.
    pub fn metadata(&self) -> String {
        let addresses = self.addresses().take(MAX_PUBLISHED);
        Vec::from_iter(addresses.map(|address| address.to_string())).join(",")
    }

    /// The addresses that a member has published.
    pub(super) fn addresses_of(member: &Member) -> impl Iterator<Item = IpAddr> {
        let published = member.metadata().get(Self::METADATA).unwrap_or_default();
        published.split(',').filter_map(|text| text.parse().ok())
    }
}

/// The gateway of the default route in the text of `/proc/net/route`. A container with only internal networks has no such route, and
/// Docker gives the host the first address of each network.
fn ipv4_gateways(table: &str) -> Vec<IpAddr> {
    let address = |hex| {
        Some(Ipv4Addr::from(
            u32::from_str_radix(hex, 16).ok()?.to_ne_bytes(),
        ))
    };
    let mut first_addresses = Vec::new();
    for line in table.lines() {
        let mut columns = line.split_whitespace().skip(1).map(address);
        let (Some(Some(network)), Some(Some(gateway))) = (columns.next(), columns.next()) else {
            continue;
        };
        match (network.is_unspecified(), gateway.is_unspecified()) {
            (true, false) => return vec![gateway.into()],
            (false, true) => first_addresses.push(Ipv4Addr::from(network.to_bits() | 1).into()),
            _ => {}
        }
    }
    first_addresses
}

/// The gateway of the default route in the text of `/proc/net/ipv6_route`.
fn ipv6_gateway(table: &str) -> Option<IpAddr> {
    table.lines().find_map(|line| {
        let mut columns = line.split_whitespace();
        let (prefix_length, gateway) = (columns.nth(1)?, columns.nth(2)?);
        let gateway = Ipv6Addr::from(u128::from_str_radix(gateway, 16).ok()?);
        (prefix_length == "00" && !gateway.is_unspecified()).then_some(gateway.into())
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::simulation::{Fault, Files, SimulatedFolder};

    fn addresses(texts: &[&str]) -> Vec<IpAddr> {
        let parse = |text: &&str| text.parse().expect("an address");
        texts.iter().map(parse).collect()
    }

    fn route(network: [u8; 4], gateway: [u8; 4]) -> String {
        let [network, gateway] = [network, gateway].map(u32::from_ne_bytes);
        format!("eth0\t{network:08X}\t{gateway:08X}\t0001\t0\t0\t0\t0000FFFF\t0\t0\t0\n")
    }

    #[test]
    fn the_host_is_the_gateway_or_the_first_address_of_an_internal_network() {
        let internal = "Iface\tDestination\tGateway\n".to_owned() + &route([172, 18, 0, 0], [0; 4]);
        assert_eq!(ipv4_gateways(&internal), addresses(&["172.18.0.1"]));
        let with_gateway = internal + &route([0; 4], [172, 18, 0, 254]);
        assert_eq!(ipv4_gateways(&with_gateway), addresses(&["172.18.0.254"]));
        assert_eq!(ipv4_gateways(""), addresses(&[]));

        let line = |length: &str, gateway: u128| {
            format!(
                "{0:032x} {length} {0:032x} 00 {gateway:032x} 00000400 eth0\n",
                0
            )
        };
        let table = line("40", 7) + &line("00", 0) + &line("00", 0xfd00 << 112 | 1);
        assert_eq!(ipv6_gateway(&table), "fd00::1".parse().ok());
    }

    #[tokio::test]
    async fn the_first_address_stays_known_but_is_not_the_host_any_more() {
        let disk = SimulatedFolder::new(Files::new(), Fault::None);
        let start = async |at| {
            let folder = NodeFolder::simulated(disk.shared());
            let host = DockerHost::remembering(addresses(&[at]), &folder);
            folder.flush().await;
            host
        };
        start("172.18.0.1").await;
        start("172.19.0.1").await;
        let host = start("172.20.0.1").await;
        let known: Vec<_> = host.addresses().collect();
        assert_eq!(known, addresses(&["172.20.0.1", "172.18.0.1"]));
        assert!(host.is_at(known[0]) && !host.is_at(known[1]));
    }
}
