//! Machines that sleep. Their nodes say it before, in their metadata, so the others expect their silence.

pub mod known_machines;
pub mod wake_on_lan;

use crate::Membership;
use crate::events::unix_seconds;
use crate::members::announced::{ASLEEP, CARDS, is_alive, is_asleep, is_drained, machine_of};
use astromesh_core::api::{DepartedNode, MemberState, NodeServers};
use maia::view::View;
use maia::{Command, Event, Metadata, NodeId};

impl Membership {
    /// Tells the other nodes that this machine is about to sleep.
    pub fn announce_sleep(&self) {
        self.node.tell(Command::Drain);
        let since = (unix_seconds() as u64).to_string();
        self.update_metadata(ASLEEP, &since);
    }

    /// Whether this node has said that its machine is about to sleep.
    pub fn has_announced_sleep(&self) -> bool {
        let view = self.view();
        view.me()
            .is_some_and(|me| me.metadata().get(ASLEEP).is_some())
    }

    /// Tells the other nodes that this machine is awake. Returns whether the node accepts requests again: not if somebody has drained it.
    pub fn announce_awake(&self) -> bool {
        let view = self.view();
        let is_drained = view.me().is_some_and(is_drained);
        if !is_drained {
            self.node.tell(Command::Undrain);
        }
        self.update_metadata(ASLEEP, "");
        !is_drained
    }

    /// Tells the other nodes how they can wake this machine, if they do not know it.
    pub fn announce_cards(&self) {
        let (view, cards) = (self.view(), wake_on_lan::own_cards());
        let known = view.me().map(|me| me.metadata().get(CARDS));
        if known.is_some_and(|known| known.unwrap_or_default() != cards) {
            self.update_metadata(CARDS, &cards);
        }
    }

    /// The network cards of this machine, as the other nodes know them.
    pub fn own_cards(&self) -> String {
        let view = self.view();
        let cards = view.me().and_then(|me| me.metadata().get(CARDS));
        cards.unwrap_or_default().to_owned()
    }

    fn update_metadata(&self, key: &str, value: &str) {
        let metadata = Metadata::new([(key, value)]).expect("digits and commas are valid");
        self.node.tell(Command::UpdateMetadata(metadata));
    }

    /// Whether a node answers on the machine with this id.
    pub fn is_awake(&self, machine: &str) -> bool {
        let view = self.view();
        let mut awake = view
            .members
            .iter()
            .filter(|it| is_alive(it) && !is_asleep(it));
        awake.any(|member| machine_of(member).is_some_and(|id| id.to_string() == machine))
    }

    /// Whether another member can wake this machine.
    pub fn has_awake_neighbour(&self) -> bool {
        let view = self.view();
        let mut others = view.members.iter().filter(|member| !member.is_local);
        others.any(|member| is_alive(member) && !is_asleep(member))
    }

    /// Whether the machine of another node is asleep.
    pub fn is_asleep(&self, id: &NodeId) -> bool {
        self.view().member(id).is_some_and(is_asleep)
    }

    /// The model servers of machines that are asleep, and that a request may wake.
    pub fn sleeping_servers(&self) -> Vec<NodeServers> {
        self.meet_machines(&self.view(), |_| None);
        let asleep = self.machines.asleep().into_iter();
        asleep
            .filter_map(|(_, machine)| machine.asleep?.servers)
            .collect()
    }

    /// The nodes whose machines are asleep.
    pub(crate) fn sleeping_nodes(&self) -> impl Iterator<Item = DepartedNode> {
        self.meet_machines(&self.view(), |_| None);
        self.machines
            .asleep()
            .into_iter()
            .filter_map(|(_, machine)| {
                let asleep = machine.asleep?;
                Some(DepartedNode {
                    since_seconds: asleep.seconds() as f64,
                    node_id: asleep.node_id,
                    url: asleep.url,
                    role: None,
                    version: None,
                    status: MemberState::Asleep,
                    reason: None,
                    name: machine.name,
                })
            })
    }
}

/// Whether an event only says that the node of a sleeping machine is silent.
pub(crate) fn is_expected_silence(event: &Event, view: &View) -> bool {
    let (Event::Suspected(member) | Event::Dead(member) | Event::Forgotten(member)) = event else {
        return false;
    };
    view.member(&member.id).is_some_and(is_asleep)
}
