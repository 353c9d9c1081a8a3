//! The networks of this machine.

use astromesh_core::identity::machine::is_physical;
use ipnet::Ipv4Net;
use maia::is_cable_address;
use std::net::IpAddr;

/// The private networks of this machine in which other machines can be.
pub(crate) fn own_networks() -> Vec<Ipv4Net> {
    let networks = sysinfo::Networks::new_with_refreshed_list();
    let networks = networks.iter().flat_map(|networks| networks.iter());
    let networks = networks.filter(|(name, _)| name.to_str().is_none_or(is_physical));
    let networks = networks.flat_map(|(_, network)| network.ip_networks());
    let networks = networks.filter_map(|network| match network.addr {
        IpAddr::V4(ip) if ip.is_private() || is_cable_address(ip.into()) => {
            Ipv4Net::new(ip, network.prefix).ok()
        }
        _ => None,
    });
    let mut networks: Vec<_> = networks.collect();
    networks.sort();
    networks
}
