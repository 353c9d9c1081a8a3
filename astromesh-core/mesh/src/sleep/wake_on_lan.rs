//! Wake-on-LAN: a machine that is asleep or off starts when its network card gets a packet with the address of the card.
//!
//! Only a machine in the same network can send it. The addresses of cards are texts of 12 hexadecimal digits, several with commas
//! between.

use crate::LOG;
use crate::addresses::own_networks::own_networks;
use astromesh_core::identity::machine::is_physical;
use data_encoding::HEXLOWER_PERMISSIVE as HEX;
use std::io;
use std::net::{IpAddr, UdpSocket};

/// The most cards of a machine that are named.
const MAX_CARDS: usize = 4;

/// Nobody listens there. The card looks for the packet in all that arrives.
const PORT: u16 = 9;

/// The addresses of the cards with which this machine is in networks now.
pub(crate) fn own_cards() -> String {
    let networks = sysinfo::Networks::new_with_refreshed_list();
    let networks = networks.iter().flat_map(|networks| networks.iter());
    let cards = networks.filter_map(|(name, network)| {
        let is_used = network.ip_networks().iter().any(|at| match at.addr {
            IpAddr::V4(ip) => !ip.is_loopback(),
            IpAddr::V6(_) => false,
        });
        let address = network.mac_address().0;
        let is_card = address != [0; 6] && name.to_str().is_none_or(is_physical);
        (is_used && is_card).then(|| HEX.encode(&address))
    });
    let mut cards: Vec<String> = cards.collect();
    cards.sort();
    cards.truncate(MAX_CARDS);
    cards.join(",")
}

/// The packets for these cards: 6 bytes `ff`, and 16 times the address. Texts that are no addresses have none.
fn packets(cards: &str) -> impl Iterator<Item = Vec<u8>> {
    let addresses = cards.split(',').take(MAX_CARDS);
    let addresses = addresses.filter_map(|card| HEX.decode(card.as_bytes()).ok());
    let addresses = addresses.filter(|address| address.len() == 6);
    addresses.map(|address| [&[0xff; 6][..], &address.repeat(16)].concat())
}

/// Sends the packets for these cards into all private networks of this machine. Returns into how many.
pub fn send(cards: &str) -> usize {
    let networks = own_networks().into_iter();
    let sent = networks.filter(|network| {
        let sent = broadcast(network.addr().into(), network.broadcast().into(), cards);
        sent.inspect_err(|error| {
            log::warn!(target: LOG, "cannot wake a machine in {network}: {error}");
        })
        .is_ok()
    });
    sent.count()
}

fn broadcast(from: IpAddr, to: IpAddr, cards: &str) -> io::Result<()> {
    let socket = UdpSocket::bind((from, 0))?;
    socket.set_broadcast(true)?;
    for packet in packets(cards) {
        socket.send_to(&packet, (to, PORT))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_packet_repeats_the_address_and_nothing_else_makes_one() {
        let sent: Vec<_> = packets("d8bbc1001122,,D8BBC1,d8bbc1001133").collect();
        assert_eq!(sent.len(), 2);
        assert_eq!(sent[0].len(), 102);
        assert_eq!(sent[0][..6], [0xff; 6]);
        for copy in sent[0][6..].chunks(6) {
            assert_eq!(copy, [0xd8, 0xbb, 0xc1, 0, 0x11, 0x22]);
        }
        let many = vec!["d8bbc1001122"; 99].join(",");
        assert_eq!(packets(&many).count(), MAX_CARDS);
    }
}
