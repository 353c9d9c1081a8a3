//! Checks that all nodes agree, as they must after some time without faults.

use super::Sim;
use super::world::Machine;
use crate::state_machine::node::Node;
use crate::values::message::Status;
use std::time::Duration;

impl Sim {
    /// Whether the mesh has converged: all running nodes see exactly each other as alive, and have the same leader.
    pub fn is_whole(&self) -> bool {
        let leader = self.nodes().next().and_then(Node::leader);
        leader.is_some()
            && self.nodes().all(|node| node.leader() == leader)
            && self.agrees_on_members()
    }

    /// Whether all running nodes see exactly each other as alive.
    pub fn agrees_on_members(&self) -> bool {
        let running: Vec<&Machine> = self.running_machines().collect();
        self.nodes().all(|node| {
            running.iter().all(|machine| {
                let id = machine.last_id.as_ref();
                id.is_some_and(|id| node.status(id) == Some(Status::Alive))
            }) && count_alive(node) == running.len()
        })
    }

    /// Runs the simulation until [`Sim::is_whole`], and the leader may act. If that takes longer than `most`, a violation is
    /// recorded.
    pub fn must_become_whole(&mut self, most: Duration) {
        let has_recovered = |sim: &Self| sim.acting_leaders().len() == 1 && sim.is_whole();
        if self.run_until(most, has_recovered).is_none() {
            let text = format!(
                "not converged after {most:?} without faults; acting leaders {:?}:{}",
                self.acting_leaders(),
                self.describe_differences()
            );
            if let Some(watch) = &mut self.world.watch {
                watch.note(text);
            }
        }
    }

    fn running_machines(&self) -> impl Iterator<Item = &Machine> {
        let machines = self.world.machines.iter();
        machines.filter(|machine| {
            let process = machine.process.as_ref();
            process.is_some_and(|process| process.has_key())
        })
    }

    fn nodes(&self) -> impl Iterator<Item = &Node> {
        let processes = self
            .world
            .machines
            .iter()
            .filter_map(|m| m.process.as_ref());
        processes.filter_map(|process| process.as_node())
    }

    fn describe_differences(&self) -> String {
        let mut text = String::new();
        for machine in self.running_machines() {
            let by = &machine.name;
            let missing: Vec<String> = self
                .running_machines()
                .map(|of| (&of.name, self.belief(by, &of.name)))
                .filter(|(_, belief)| *belief != Some(Status::Alive))
                .map(|(of, belief)| format!("{of} {belief:?}"))
                .collect();
            let (leader, missing) = (self.leader(by), missing.join(", "));
            text += &format!(" {by} (leader {leader:?}) misses [{missing}]");
            if let Some(node) = self.node(by) {
                text += &format!(" and sees {} alive;", count_alive(node));
            }
        }
        text
    }
}

fn count_alive(node: &Node) -> usize {
    let view = node.view();
    let alive = view.members.iter();
    alive
        .filter(|seen| seen.status == Status::Alive && seen.confirmed)
        .count()
}
