//! The daemon that does the leader's work.
//!
//! The leader of a mesh may be a program that embeds the library, because members with a task of their own are preferred.

use crate::Membership;
use crate::members::identity::ROLE;
use maia::NodeId;
use maia::view::{Member, Status, View};

impl Membership {
    /// Whether this node does the work that only one daemon of the mesh should do.
    pub fn leads_daemons(&self) -> bool {
        let view = self.view();
        leading_daemon(&view).is_some_and(|id| view.me().is_some_and(|me| me.id() == id))
    }
}

/// The leader if it is a daemon, and otherwise the alive daemon with the greatest id. `None` while the mesh has no leader.
fn leading_daemon(view: &View) -> Option<&NodeId> {
    let is_daemon = |member: &&Member| member.metadata().get(ROLE).is_some();
    let is_ready = |member: &&Member| {
        member.confirmed && member.status == Status::Alive && !member.is_draining()
    };
    let leader = view.member(view.leader.as_ref()?).filter(is_daemon);
    let daemons = view.members.iter().filter(is_daemon).filter(is_ready);
    leader.map(Member::id).or(daemons.map(Member::id).max())
}

#[cfg(test)]
mod tests {
    use super::*;
    use maia::{Identity, Metadata};

    fn member(name: &str, key: &str) -> Member {
        let url = "http://10.0.0.1:8000".parse().expect("an address");
        let (id, name) = (name.parse().expect("an id"), name.parse().expect("a name"));
        Member::new(Identity {
            metadata: Metadata::new([(key, "worker")]).expect("a valid pair"),
            ..Identity::new(id, name, url)
        })
    }

    #[test]
    fn a_daemon_stands_in_for_a_leader_that_is_another_program() {
        let members = [
            member("ana", ROLE),
            member("bob", ROLE),
            member("eve", "app"),
        ];
        let mut view: View = members.into_iter().collect();
        assert_eq!(leading_daemon(&view), None);
        for (leader, daemon) in [("ana", "ana"), ("eve", "bob")] {
            view.leader = leader.parse().ok();
            assert_eq!(leading_daemon(&view).map(NodeId::as_str), Some(daemon));
        }
    }
}
