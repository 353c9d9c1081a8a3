//! The client names of machines. Many machines have the host name with which they were sold, and addresses change, so neither identifies one.
//!
//! The machine that has used a host name first keeps `machine:NAME`. Each other one takes `machine:NAME@TAG` for good when it meets that
//! machine, with a tag from its own key. So a machine that joins changes nothing for those that are there, and a container that replaces
//! another one under the same name finds what that one has stored.
//!
//! A machine whose host name changes keeps its client name, and publishes it.
//!
//! Two machines may have stored data under the same name before they were in one mesh. The tags show which machine owns the data. Only the
//! renamed machine announces the new name for its tag. So while that machine is off, the other machine also sees its older batches.

use super::{ClientName, DockerHost};
use maia::Name;
use maia::key::MachineId;
use maia::view::{Member, View};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt;
use std::net::IpAddr;

/// How many characters of a machine's id its tag has: 40 bits.
const TAG_CHARS: usize = 8;

/// The beginning of the id of a machine.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize, Serialize)]
#[serde(transparent)]
pub struct MachineTag(String);

/// The claim of a machine to the client name without a tag. The smallest claim wins.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum NameClaim {
    /// Programs on the machine have used the name since this time, in unix seconds.
    Since(u64),
    /// No program on the machine has sent a request yet.
    Unused,
    /// Another machine has the name, and this one uses its tag.
    Tagged,
}

/// A machine as a client, as its node publishes it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MachineClient {
    /// The name that its node had first, if it has another one now.
    pub first_name: Option<Name>,
    /// The tag of its key.
    pub tag: MachineTag,
    /// Its claim to the name without a tag.
    pub claim: NameClaim,
    /// When its node has started, in unix milliseconds. Of two machines with one key, the earlier one keeps it.
    pub started: u64,
}

/// The present client names of the machines in a mesh.
#[derive(Debug, Default)]
pub struct MachineClients {
    by_tag: BTreeMap<MachineTag, ClientName>,
    /// By the names with an address, which earlier releases gave to Docker hosts and to machines with the same host name.
    by_address: BTreeMap<ClientName, ClientName>,
}

impl MachineTag {
    /// The tag of a machine.
    pub fn of(machine: MachineId) -> Self {
        Self(machine.to_string().chars().take(TAG_CHARS).collect())
    }
}

impl fmt::Display for MachineTag {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl MachineClient {
    /// The key in the metadata of a node. The value is what [`Display`](fmt::Display) writes.
    pub const METADATA: &str = "client";

    /// What a member has published. `None` for other programs.
    pub fn of_member(member: &Member) -> Option<Self> {
        let mut parts = member.metadata().get(Self::METADATA)?.splitn(4, '/');
        let tag = parts.next().filter(|tag| tag.len() == TAG_CHARS)?;
        let claim = match parts.next()? {
            "unused" => NameClaim::Unused,
            "tagged" => NameClaim::Tagged,
            since => NameClaim::Since(since.parse().ok()?),
        };
        Some(Self {
            tag: MachineTag(tag.to_owned()),
            claim,
            started: parts.next()?.parse().ok()?,
            first_name: parts.next().and_then(|name| Name::new(name).ok()),
        })
    }

    /// The `NAME` in the client name of the machine, whose node has this name.
    pub fn host_name<'a>(&'a self, node: &'a Name) -> &'a Name {
        self.first_name.as_ref().unwrap_or(node)
    }

    /// The client name of the machine, whose node has this name.
    pub fn name(&self, node: &Name) -> ClientName {
        let tag = (self.claim == NameClaim::Tagged).then_some(&self.tag);
        ClientName::of_machine(self.host_name(node), tag)
    }

    /// Whether this machine leaves the name without a tag to another one with the same host name. `None` is a machine that publishes no claim.
    pub fn yields_to(&self, other: Option<&Self>) -> bool {
        match other {
            _ if self.claim == NameClaim::Tagged => false,
            Some(other) => {
                other.tag != self.tag && (other.claim, &other.tag) < (self.claim, &self.tag)
            }
            None => self.claim == NameClaim::Unused,
        }
    }
}

impl fmt::Display for MachineClient {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { tag, started, .. } = self;
        match self.claim {
            NameClaim::Since(since) => write!(f, "{tag}/{since}/{started}"),
            NameClaim::Unused => write!(f, "{tag}/unused/{started}"),
            NameClaim::Tagged => write!(f, "{tag}/tagged/{started}"),
        }?;
        (self.first_name.iter()).try_for_each(|name| write!(f, "/{name}"))
    }
}

impl MachineClients {
    /// The machines in this member list.
    pub fn of(view: &View) -> Self {
        let members = view.members.iter().filter(|it| it.confirmed || it.is_local);
        let mut machines: Vec<_> = members
            .filter_map(|member| Some((MachineClient::of_member(member)?, member)))
            .collect();
        // The list may still have the earlier process of a machine.
        machines.sort_by_key(|(machine, _)| machine.started);
        let mut clients = Self::default();
        for (machine, member) in machines {
            let name = machine.name(member.name());
            let plain = ClientName::of_machine(machine.host_name(member.name()), None);
            let with_address = plain.with_tag(member.url().host());
            clients
                .by_address
                .insert(with_address.of_batches(), name.of_batches());
            clients.by_address.insert(with_address, name.clone());
            clients.by_tag.insert(machine.tag, name);
            clients.add_docker_host(DockerHost::addresses_of(member));
        }
        clients
    }

    /// Adds addresses under which data of a Docker host may be stored.
    pub fn add_docker_host(&mut self, addresses: impl Iterator<Item = IpAddr>) {
        for earlier in addresses.map(ClientName::of_address) {
            let host = ClientName::of_docker_host();
            self.by_address
                .insert(earlier.of_batches(), host.of_batches());
            self.by_address.insert(earlier, host);
        }
    }

    /// The present name of the client for which something was stored under the name `stored`, on the machine `tag` if that is known.
    pub fn present_name(&self, stored: &ClientName, tag: Option<&MachineTag>) -> ClientName {
        let by_tag = tag.and_then(|tag| self.by_tag.get(tag));
        let name = by_tag.or_else(|| self.by_address.get(stored));
        name.unwrap_or(stored).clone()
    }

    /// The names that earlier releases may have given to a client.
    pub fn earlier_names(&self, client: &ClientName) -> impl Iterator<Item = &ClientName> {
        let names = self.by_address.iter();
        names.filter_map(move |(earlier, present)| (present == client).then_some(earlier))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use maia::{Identity, Metadata};

    fn machine(tag: &str, claim: NameClaim) -> MachineClient {
        MachineClient {
            tag: MachineTag(tag.repeat(TAG_CHARS)),
            claim,
            started: 7,
            first_name: None,
        }
    }

    #[test]
    fn of_two_machines_with_one_name_the_later_user_yields() {
        let in_order = [
            machine("d", NameClaim::Since(1)),
            machine("c", NameClaim::Since(2)),
            machine("a", NameClaim::Unused),
            machine("b", NameClaim::Unused),
        ];
        let tagged = machine("e", NameClaim::Tagged);
        for (position, one) in in_order.iter().enumerate() {
            for (other_position, other) in in_order.iter().enumerate() {
                assert_eq!(one.yields_to(Some(other)), position > other_position);
            }
            assert!(!one.yields_to(Some(&tagged)) && !tagged.yields_to(Some(one)));
        }
    }

    #[test]
    fn what_was_stored_under_a_name_or_an_address_follows_the_machine() {
        let (first, second) = (
            machine("a", NameClaim::Since(1)),
            machine("b", NameClaim::Tagged),
        );
        let mut view = View::default();
        for (id, host, machine) in [("one", "10.0.0.1", &first), ("two", "10.0.0.2", &second)] {
            let url = format!("http://{host}:8000").parse().expect("a URL");
            let (id, name) = (id.parse().expect("an id"), "pi".parse().expect("a name"));
            let metadata = Metadata::new([
                (MachineClient::METADATA, &*machine.to_string()),
                (DockerHost::METADATA, "172.19.0.1,172.18.0.1"),
            ]);
            view.members.push(Member::new(Identity {
                metadata: metadata.expect("it is short"),
                ..Identity::new(id, name, url)
            }));
        }
        let (clients, gone) = (MachineClients::of(&view), machine("c", NameClaim::Unused));
        for (stored, machine, present) in [
            ("machine:pi", None, "machine:pi"),
            ("machine:pi", Some(&first), "machine:pi"),
            ("machine:pi", Some(&second), "machine:pi@bbbbbbbb"),
            ("machine:pi", Some(&gone), "machine:pi"),
            ("machine:pi@10.0.0.1", None, "machine:pi"),
            (
                "machine:pi@10.0.0.2/batch",
                None,
                "machine:pi@bbbbbbbb/batch",
            ),
            ("machine:pi@10.0.0.3", None, "machine:pi@10.0.0.3"),
            ("172.18.0.1", None, "(host)"),
            ("172.19.0.1/batch", None, "(host)/batch"),
            ("172.18.0.2", None, "172.18.0.2"),
        ] {
            let found = clients.present_name(&stored.into(), machine.map(|it| &it.tag));
            assert_eq!(found.as_str(), present, "{stored}");
        }
        let plain = "machine:pi".into();
        let earlier: Vec<_> = clients
            .earlier_names(&plain)
            .map(ClientName::as_str)
            .collect();
        assert_eq!(earlier, ["machine:pi@10.0.0.1"]);
    }
}
