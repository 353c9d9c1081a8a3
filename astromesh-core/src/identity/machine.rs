//! Recognizes a machine whose host name has changed.
//!
//! The id that the system has given it tells it from other machines. Clones of one disk often have the same id, so the network cards must
//! agree too. A container has neither for longer than it exists, so all containers count as one machine.

use crate::config::settings::Environment;
use crate::identity::session_owner::hmac_digits;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

/// Docker and Podman put one of these files into each container.
const CONTAINER_MARKS: [&str; 2] = ["/.dockerenv", "/run/.containerenv"];

/// The digits of a hash that are kept.
const DIGITS: usize = 16;

/// What identifies a machine. It has only hashes, because systemd asks programs to keep the id secret.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Machine {
    Container,
    Host {
        id: Option<String>,
        cards: BTreeSet<String>,
    },
}

impl Machine {
    /// The machine of this process.
    pub(crate) fn this(environment: &Environment) -> Self {
        let id = system_id();
        let is_container =
            is_in_container() || environment.get("KUBERNETES_SERVICE_HOST").is_some();
        // A container with an id of its own has a whole system, as a virtual machine does.
        if environment.is_image() || is_container && id.is_none() {
            return Self::Container;
        }
        Self::Host {
            id: id.map(|id| hash(id.as_bytes())),
            cards: cards(),
        }
    }

    pub(crate) fn is_same(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Container, Self::Container) => true,
            (
                Self::Host { id, cards },
                Self::Host {
                    id: other_id,
                    cards: other_cards,
                },
            ) => {
                // The only card of a laptop may be in its dock.
                let lacks_cards = cards.is_empty() || other_cards.is_empty();
                id == other_id && (!cards.is_disjoint(other_cards) || lacks_cards && id.is_some())
            }
            _ => false,
        }
    }
}

/// Whether Docker or Podman runs this process.
pub(crate) fn is_in_container() -> bool {
    CONTAINER_MARKS.iter().any(|mark| Path::new(mark).exists())
}

/// Whether a network interface is not for containers and virtual machines.
pub fn is_physical(name: &str) -> bool {
    // On macOS, `bridge0` is for Thunderbolt cables, and those of virtual machines begin with `bridge100`.
    const VIRTUAL: [&str; 6] = ["docker", "br-", "veth", "virbr", "vEthernet", "bridge1"];
    !VIRTUAL.iter().any(|start| name.starts_with(start))
}

fn system_id() -> Option<String> {
    let id = match cfg!(target_os = "linux") {
        // Only root may read the id of the hardware there.
        true => fs::read_to_string("/etc/machine-id").ok(),
        false => sysinfo::Product::uuid().ok(),
    };
    Some(id?.trim().to_owned()).filter(|id| !id.is_empty())
}

fn cards() -> BTreeSet<String> {
    let networks = sysinfo::Networks::new_with_refreshed_list();
    let networks = networks.iter().flat_map(|networks| networks.iter());
    let cards = networks.filter_map(|(name, network)| {
        let (name, address) = (name.to_string_lossy(), network.mac_address().0);
        // Linux may give a wireless card another address in each network, which is also where the host name changes.
        let is_lasting = is_physical(&name) && !name.starts_with("wl");
        (is_lasting && address != [0; 6]).then(|| hash(&address))
    });
    cards.collect()
}

fn hash(bytes: &[u8]) -> String {
    hmac_digits(b"machine", bytes)[..DIGITS].to_owned()
}
