//! Checks that requests are sent only to members that take them.

use crate::load_balancing::selector::{RoutingTable, Trust};
use crate::values::id::{Label, NodeId};
use crate::values::message::Status;
use crate::values::view::{Capability, Member, View};
use std::sync::Arc;

/// The agent that every simulated node hosts.
pub(super) const AGENT: &str = "echo";

/// Returns an error if a node with this view would send a request to a wrong member.
pub(super) fn fault(view: &Arc<View>) -> Option<String> {
    let agent = Label::new(AGENT).expect("plain");
    let table = RoutingTable::default();
    table.update(view);
    let candidates = table.candidates(Capability::Agent(&agent));
    let mut available = candidates.available(|_| true).into_iter();
    available.find_map(|chosen| fault_of(view, chosen.id(), chosen.trust))
}

fn fault_of(view: &View, id: &NodeId, trust: Trust) -> Option<String> {
    let Some(member) = view.member(id) else {
        return Some(format!("to {id}, which is no member"));
    };
    let is_wrong_choice = trust != Trust::Alive && view.members.iter().any(is_fit);
    let what = if accepts_none(member) {
        "which accepts none"
    } else if is_wrong_choice {
        "though others are alive"
    } else {
        return None;
    };
    Some(format!("to {id}, {what}: {member:?}"))
}

fn accepts_none(member: &Member) -> bool {
    let record = &member.record;
    matches!(member.status, Status::Dead | Status::Left)
        || record.has_left()
        || record.is_draining()
}

fn is_fit(member: &Member) -> bool {
    let mut agents = member.record.info.agents.iter();
    let is_known = member.confirmed || member.is_local;
    is_known
        && member.status == Status::Alive
        && member.takes_requests()
        && agents.any(|agent| agent.as_str() == AGENT)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sim::Sim;
    use std::time::Duration;

    fn first_choice(view: View) -> (NodeId, Trust) {
        let (table, agent) = (RoutingTable::default(), Label::new(AGENT));
        table.update(&Arc::new(view));
        let candidates = table.candidates(Capability::Agent(&agent.expect("plain")));
        let chosen = candidates.available(|_| true)[0];
        (chosen.id().clone(), chosen.trust)
    }

    #[test]
    fn a_request_to_a_dead_or_an_unverified_member_is_noticed() {
        let mut mesh = Sim::new(1, &["ana", "bob"]);
        mesh.run_for(Duration::from_secs(10));
        let mut view = View::clone(&mesh.node("ana").expect("it runs").view());
        assert_eq!(fault(&Arc::new(view.clone())), None);

        let mut bob_only = view.clone();
        bob_only.members.remove(0);
        let (bob, trust) = first_choice(bob_only.clone());
        assert_eq!(fault_of(&view, &bob, trust), None);
        bob_only.members[0].confirmed = false;
        let (_, unverified) = first_choice(bob_only);
        let unverified = fault_of(&view, &bob, unverified);
        assert!(unverified.is_some_and(|fault| fault.contains("though others are alive")));
        view.members[1].status = Status::Dead;
        assert!(fault_of(&view, &bob, trust).is_some_and(|fault| fault.contains("accepts none")));
    }
}
