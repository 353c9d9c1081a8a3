//! Direct cables: two machines without a router between them, which call each other at link-local addresses.

#![expect(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "only the system knows its routes"
)]

use crate::runtimes::tokio::Tls;
use crate::values::address::is_cable_address;
use std::net::{IpAddr, Ipv4Addr, UdpSocket};

impl Tls {
    /// Whether a node with this key may call `address` if a peer names it, although it is link-local: this machine has a cable to it.
    /// Nothing but the start of a TLS connection is sent there until the other side proves that it has the key.
    ///
    /// Metadata services of clouds have link-local addresses, too. The machines there call them from other addresses than link-local
    /// ones. For the usual addresses of these services, the answer is always no: see [`is_cable_address`].
    pub fn may_call_by_cable(&self, address: IpAddr) -> bool {
        !self.calls_plain() && is_cable_address(address) && begins_on_cable(address)
    }
}

/// Whether the system calls `address` from a link-local one. Connecting a datagram socket sends nothing.
fn begins_on_cable(address: IpAddr) -> bool {
    let local = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)).and_then(|socket| {
        socket.connect((address.to_canonical(), 9))?;
        socket.local_addr()
    });
    local.is_ok_and(|local| is_cable_address(local.ip()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::key::Key;

    #[test]
    fn a_cable_leads_to_no_service_of_a_cloud_and_needs_the_key() {
        let tls = Tls::new(&Key::generate().into());
        let may_call = |tls: &Tls, address: &str| {
            let address = address.parse().expect("an address");
            tls.may_call_by_cable(address)
        };
        for other in ["169.254.169.254", "169.254.170.2", "127.0.0.1", "fe80::1"] {
            assert!(!may_call(&tls, other), "{other}");
        }
        assert!(!may_call(&tls.calling_plain(), "169.254.15.141"));
    }
}
