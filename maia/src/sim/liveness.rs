//! Checks that the leader's task runs somewhere: while a majority is connected, the mesh is not long without a lease.
//!
//! A connected majority is a group of more than half of `expected_nodes`, whose members run, may vote, and have good links to each
//! other in both directions. The other nodes may have any fault. The time begins when the members of the group have found each
//! other, which [`Sim::must_become_whole`](super::Sim::must_become_whole) checks.

use super::world::World;
use crate::state_machine::election::leadership::Mode;
use crate::state_machine::node::Node;
use crate::values::message::Status;
use crate::values::process_id::ProcessId;
use std::time::Duration;

/// The time between two searches for a connected majority.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// The leases that may pass without a leader: the votes for the last one expire, and so do those for a candidate outside the group.
const LEASES: u32 = 3;

impl World {
    /// Checks the liveness after an input of the process on this machine.
    pub(super) fn check_liveness(&mut self, place: usize) {
        let lease = self.machines[place].node().map(Node::lease_duration);
        let acts = self.acting_term(place).is_some();
        let liveness = &mut self.history.liveness;
        liveness.longest_lease = liveness.longest_lease.max(lease.unwrap_or_default());
        if acts {
            liveness.waiting = None;
        }
        if self.now < liveness.next_check {
            return;
        }
        liveness.next_check = self.now + CHECK_INTERVAL;
        let waiting = liveness.waiting.take();
        let has_leader = (0..self.machines.len()).any(|place| self.acting_term(place).is_some());
        if has_leader || self.history.may_be_forged || self.network.has_bad_links() {
            return;
        }
        let waiting = waiting.filter(|(group, _)| self.is_connected_majority(group));
        let waiting = waiting.or_else(|| Some((self.find_connected_majority()?, self.now)));
        let Some((group, since)) = waiting else {
            return;
        };
        let (now, limit) = (self.now, self.longest_vacancy(&group));
        if now.since(since) <= limit {
            self.history.liveness.waiting = Some((group, since));
            return;
        }
        let names: Vec<&String> = group.iter().map(|at| &self.machines[*at].name).collect();
        self.violated(format!(
            "{now:?}: no node has had a lease for {limit:?}, although {names:?} are a connected majority"
        ));
    }

    /// Three leases, and the turn of each member.
    fn longest_vacancy(&self, group: &[usize]) -> Duration {
        let nodes = group.iter().filter_map(|at| self.machines[*at].node());
        let members = nodes.map(Node::rows).max().unwrap_or(0);
        let lease = self.history.liveness.longest_lease;
        LEASES * lease + lease / 10 * u32::try_from(members).unwrap_or(u32::MAX)
    }

    /// Grows a group from each machine in turn. This can miss a majority, but what it finds is one.
    fn find_connected_majority(&self) -> Option<Vec<usize>> {
        let places = 0..self.machines.len();
        let voters: Vec<usize> = places.filter(|at| self.voter_at(*at).is_some()).collect();
        let grown_from = |first: &usize| {
            let mut group = vec![*first];
            for next in voters.iter().filter(|next| *next != first) {
                if group.iter().all(|at| self.are_connected(*at, *next)) {
                    group.push(*next);
                }
            }
            group
        };
        let mut groups = voters.iter().map(grown_from);
        groups.find(|group| self.is_connected_majority(group))
    }

    /// Whether `group` is a connected majority, and has a member that may lead.
    fn is_connected_majority(&self, group: &[usize]) -> bool {
        let nodes: Vec<&Node> = group.iter().filter_map(|at| self.voter_at(*at)).collect();
        let is_majority = |node: &&Node| node.quorum().is_some_and(|votes| group.len() >= votes);
        let reaches_all = |one: &usize| {
            let mut others = group.iter().filter(|other| *other < one);
            others.all(|other| self.are_connected(*one, *other))
        };
        nodes.len() == group.len()
            && nodes.iter().all(is_majority)
            && group.iter().all(reaches_all)
            && nodes.iter().any(|node| node.may_lead())
    }

    /// The node on this machine, if it runs without a fault and may vote. Beside a member without the field `election`, no time is promised.
    fn voter_at(&self, place: usize) -> Option<&Node> {
        let machine = &self.machines[place];
        // A process that was starved stays behind until it has worked off its queue.
        let is_held_up = machine.held_back.is_some()
            || machine.starved.is_some()
            || machine.busy_until > self.now;
        machine.node().filter(|node| {
            !is_held_up
                && !node.parts().local.has_left()
                && !node.parts().voter.abstains(self.local(place))
                && node.parts().leadership.mode == Mode::ByVotes
        })
    }

    fn are_connected(&self, one: usize, other: usize) -> bool {
        let sees = |by: usize, of: usize| {
            let (by, of) = (self.machines[by].node()?, self.machines[of].node()?);
            let listed = ProcessId::of(by.parts().table.get(of.id())?.stated());
            by.status(of.id())
                .filter(|_| listed == of.parts().local.process())
        };
        self.network.connects(one, other)
            && [sees(one, other), sees(other, one)] == [Some(Status::Alive); 2]
    }
}
