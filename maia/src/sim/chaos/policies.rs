//! Merge policies that change and disagree.

use super::{Chaos, RECOVERY};
use crate::sim::Sim;
use std::time::Duration;

impl Chaos {
    pub(super) fn deny_one(&mut self) -> String {
        let by = self.random_node();
        let name = self.random_node();
        self.sim.deny(&by, &name);
        format!("{name} at {by}")
    }

    /// Gives one node after the other a list with the same name, and returns that name.
    pub(super) fn ban(&mut self) -> String {
        let name = self.random_node();
        for by in self.rng.sample(self.names.clone(), self.names.len()) {
            self.sim.deny(&by, &name);
            self.sim
                .run_for(Duration::from_secs_f64(self.rng.fraction()));
        }
        name
    }

    /// Gives one node a list with all names, and returns that node.
    pub(super) fn deny_all(&mut self) -> String {
        let by = self.random_node();
        for name in &self.names {
            self.sim.deny(&by, name);
        }
        by
    }

    pub(super) fn repair_list(&mut self) -> String {
        let by = self.random_node();
        self.sim.admit_all(&by);
        by
    }

    /// Checks that a ban stops only the banned node, and that a wrong list stops no node.
    pub(super) fn change_policies_in_healthy_mesh(&mut self) -> String {
        self.end_faults();
        let is_ban = self.rng.chance(0.5);
        let target = if is_ban { self.ban() } else { self.deny_all() };
        let dead_timeout = self.sim.config().dead_timeout;
        self.sim.run_for(dead_timeout);
        let has_settled = |sim: &Sim| {
            let leaders = sim.acting_leaders();
            let is_right = |name: &String| {
                let is_rejected = sim
                    .node(name)
                    .is_some_and(|node| node.parts().rejections.is_unanimous);
                if is_ban && *name == target {
                    is_rejected && leaders.iter().all(|(leader, _)| leader != name)
                } else {
                    !is_rejected
                }
            };
            !leaders.is_empty() && self.names.iter().all(is_right)
        };
        let change = if is_ban { "ban" } else { "wrong list" };
        if self.sim.run_until(RECOVERY, has_settled).is_none() {
            let leaders = self.sim.acting_leaders();
            let text = format!(
                "the {change} of {target} stops the wrong nodes; acting leaders {leaders:?}"
            );
            self.sim.world.violated(text);
        }
        format!("{change} of {target}")
    }
}
