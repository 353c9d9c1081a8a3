//! The identity of this node in the mesh: its name, URL, services and agents.

use astromesh_core::config::settings::Settings;
use maia::key::{self, Key, MachineId};
use maia::view::Member;
use maia::{Config, Host, Identity, Invalid, Label, Metadata, Name, NodeId, Url};
use std::fmt;
use std::net::Ipv6Addr;
use std::time::Duration;
use uuid::Uuid;

/// The key of the metadata that names the role of a node.
pub(crate) const ROLE: &str = "role";

/// The key of the metadata with the times of a node, unless they are the usual ones.
pub(crate) const TIMES: &str = "times";

/// Checks that a node with these settings and agents can be a member of a mesh.
///
/// # Errors
/// If a setting is not valid for a mesh, or the node's record would be too large.
pub fn check(settings: &Settings, agents: Vec<Label>) -> Result<(), Invalid> {
    let Some(mesh) = &settings.mesh else {
        return Ok(());
    };
    let id = NodeId::new(&Uuid::new_v4().to_string())?;
    // The longest possible address: the real one is known only once the node listens.
    let url = Url::from_parts(Host::Ip(Ipv6Addr::from([u8::MAX; 16]).into()), u16::MAX);
    let machine = Key::generate().machine_id();
    let identity = identity(settings, agents, &id, &url, Some(&machine))?;
    identity.check(&mesh.config)
}

pub(crate) fn identity(
    settings: &Settings,
    agents: Vec<Label>,
    id: &NodeId,
    url: &Url,
    machine: Option<&MachineId>,
) -> Result<Identity, Invalid> {
    Ok(Identity {
        services: settings
            .services
            .iter()
            .map(|service| service.label())
            .collect(),
        agents,
        version: Some(Name::new(env!("CARGO_PKG_VERSION"))?),
        metadata: metadata(settings, machine)?,
        ..Identity::new(id.clone(), settings.node_name.clone(), url.clone())
    })
}

/// The metadata of this node: its role, the ids of its keys and of its machine, and its gossip times.
fn metadata(settings: &Settings, machine: Option<&MachineId>) -> Result<Metadata, Invalid> {
    let ids = settings.key.as_ref().map(|key| key.keys.id_list());
    let ids = ids.as_deref().map(|ids| (key::METADATA, ids));
    let times = settings
        .mesh
        .as_ref()
        .map(|mesh| Times::of(&mesh.config))
        .filter(|times| *times != Times::default())
        .map(|times| times.to_string());
    let times = times.as_deref().map(|times| (TIMES, times));
    let machine = machine.map(ToString::to_string);
    let machine = machine.as_deref().map(|machine| (key::MACHINE, machine));
    let role = [(ROLE, settings.role.as_str())];
    Metadata::new(role.into_iter().chain(ids).chain(machine).chain(times))
}

/// How often a node is heard, and how long it waits for others before it suspects them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Times {
    gossip_interval: Duration,
    failure_timeout: Duration,
}

impl Times {
    pub(crate) fn of(config: &Config) -> Self {
        Self {
            gossip_interval: config.gossip_interval,
            failure_timeout: config.failure_timeout,
        }
    }

    /// The times of another node. Only daemons publish them.
    pub(crate) fn of_member(member: &Member) -> Self {
        let times = member.metadata().get(TIMES).and_then(|text| {
            let (round, silence) = text.split_once('/')?;
            let time = |text: &str| Some(Duration::from_millis(text.parse().ok()?));
            Some(Self {
                gossip_interval: time(round)?,
                failure_timeout: time(silence)?,
            })
        });
        times.unwrap_or_default()
    }

    /// Whether a node with these times suspects a healthy one with the `other` times. The library gives a member three of its intervals,
    /// but at most ten times the timeout.
    pub(crate) fn suspects(&self, other: &Self) -> bool {
        self.failure_timeout.saturating_mul(10) < other.gossip_interval.saturating_mul(3)
    }
}

impl Default for Times {
    fn default() -> Self {
        Self::of(&Config::default())
    }
}

/// In the metadata: milliseconds.
impl fmt::Display for Times {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (round, silence) = (self.gossip_interval, self.failure_timeout);
        write!(f, "{}/{}", round.as_millis(), silence.as_millis())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_suspects_those_that_gossip_too_rarely_for_it() {
        let times = |round, silence| Times {
            gossip_interval: Duration::from_secs(round),
            failure_timeout: Duration::from_secs(silence),
        };
        let (usual, slow) = (Times::default(), times(51, 160));
        assert_eq!(usual, times(2, 15));
        assert!(usual.suspects(&slow) && !slow.suspects(&usual));
        assert!(!usual.suspects(&times(50, 150)));
        assert_eq!(slow.to_string(), "51000/160000");
    }
}
