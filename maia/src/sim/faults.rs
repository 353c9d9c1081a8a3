//! The faults of a simulated mesh: crashes, pauses, broken links, starvation, forged records.

use super::Sim;
use super::liar::{Liar, Lie};
use super::world::MachineEvent;
use std::time::Duration;

impl Sim {
    /// Kills the process on this machine and starts a node, with a new id and the same seeds.
    pub fn restart(&mut self, name: &str) {
        let machine = self.world.place_of(name);
        self.world.boot(machine, None);
    }

    /// Makes the next node on this machine remember the members of the present one, as a daemon does in its folder. If the present
    /// node has left, they are those of a mesh that it has left for good.
    pub fn store_members(&mut self, name: &str) {
        let Some(node) = self.node(name) else {
            return;
        };
        let mut members = node.present_as_former();
        members.extend(node.parts().join.former.members().cloned());
        let stored = if node.parts().local.has_left() {
            (Vec::new(), members)
        } else {
            (members, Vec::new())
        };
        let machine = self.world.place_of(name);
        self.world.machines[machine].stored = stored;
    }

    /// As [`Sim::restart`], but the new node has other timeouts than [`Sim::config`], as if they were changed node by node.
    pub fn restart_with_timeouts(&mut self, name: &str, failure: Duration, dead: Duration) {
        let usual = self.world.config.clone();
        (
            self.world.config.failure_timeout,
            self.world.config.dead_timeout,
        ) = (failure, dead);
        self.restart(name);
        let own = std::mem::replace(&mut self.world.config, usual);
        let process = self.node(name).map(|node| node.parts().local.process());
        if let (Some(id), Some(watch)) = (process, &mut self.world.watch) {
            watch.note_config(id, own);
        }
    }

    /// As [`Sim::restart`], but the new node forges some of its messages: see [`Liar`].
    pub fn restart_as_liar(&mut self, name: &str, lie: Lie) {
        let machine = self.world.place_of(name);
        let node = self.world.fresh_node(machine, None);
        let rng = self.world.rng.split();
        self.world.put(machine, Box::new(Liar::new(node, lie, rng)));
    }

    /// Kills the process on this machine. Connections to it are refused.
    pub fn crash(&mut self, name: &str) {
        let machine = self.world.place_of(name);
        self.world.kill(machine);
    }

    /// Pauses the process on this machine, as SIGSTOP does. Messages for it wait.
    pub fn pause(&mut self, name: &str) {
        let machine = self.world.place_of(name);
        self.world.machines[machine]
            .held_back
            .get_or_insert_default();
    }

    /// Suspends the whole machine, as a hypervisor does. Its monotonic clock stops too, and messages for it are lost.
    pub fn suspend(&mut self, name: &str) {
        let now = self.world.now;
        let machine = self.world.place_of(name);
        let machine = &mut self.world.machines[machine];
        machine.held_back.get_or_insert_default();
        machine.suspended.get_or_insert(now);
        machine.has_clock_jumped = true;
    }

    /// Resumes a paused process or a suspended machine.
    pub fn resume(&mut self, name: &str) {
        let now = self.world.now;
        let place = self.world.place_of(name);
        let machine = &mut self.world.machines[place];
        // While all processes are paused, no input makes the checks note the fault.
        if machine.held_back.is_some() {
            self.world.history.last_fault = Some(now);
        }
        let held_back = machine.held_back.take().unwrap_or_default();
        if let Some(since) = machine.suspended.take() {
            machine.behind += now.since(since);
        }
        // A clock that was stopped delays every deadline.
        let deadline = machine.process.as_ref().map(|process| process.deadline());
        let wake = deadline.map_or(now, |deadline| now.max(deadline + machine.behind));
        self.world.plan(wake, place, MachineEvent::Wake);
        for what in held_back {
            self.world.plan(now, place, what);
        }
    }

    /// Gives the process on this machine so little processor time that each input takes it up to `most`. Other inputs
    /// and ticks wait. `None` ends this.
    pub fn starve(&mut self, name: &str, most: Option<Duration>) {
        let machine = self.world.place_of(name);
        self.world.machines[machine].starved = most;
    }

    /// Makes the time of day of a machine wrong by `millis`.
    pub fn set_wall_off(&mut self, name: &str, millis: i64) {
        let machine = self.world.machine(name);
        self.world.machines[machine].wall_off = millis;
        self.world.machines[machine].has_clock_jumped = true;
    }

    /// Makes the merge policy on the machine `by` reject the node `name`, also after restarts. This
    /// has no effect on a policy of [`Sim::set_rules`].
    pub fn deny(&mut self, by: &str, name: &str) {
        self.world.deny_lists.add(by, name);
    }

    /// Ends each [`Sim::deny`] on the machine `by`.
    pub fn admit_all(&mut self, by: &str) {
        self.world.deny_lists.clear(by);
    }

    /// Cuts all links of `name`, in both directions.
    pub fn isolate(&mut self, name: &str) {
        self.split(&[name]);
    }

    /// Cuts the link from one machine to another in this direction only.
    pub fn cut_one_way(&mut self, from: &str, to: &str) {
        let (from, to) = (self.world.place_of(from), self.world.place_of(to));
        self.world.network.cut(from, to);
    }

    /// Drops the requests of one machine to another, as a firewall does. Unlike with
    /// [`Sim::cut_one_way`], `to` can still call `from`, and gets its answers.
    pub fn block(&mut self, from: &str, to: &str) {
        let link = (self.world.machine(from), self.world.machine(to));
        self.world.network.blocked.insert(link);
    }

    /// Restores the link from one machine to another in this direction.
    pub fn mend_one_way(&mut self, from: &str, to: &str) {
        let (from, to) = (self.world.place_of(from), self.world.place_of(to));
        self.world.network.mend_one(from, to);
    }

    /// Cuts all links between the machines of `side` and the others.
    pub fn split(&mut self, side: &[&str]) {
        let mut parts = vec![0; self.world.machines.len()];
        side.iter()
            .for_each(|name| parts[self.world.place_of(name)] = 1);
        self.part(|machine| parts[machine]);
    }

    /// Cuts all links between machines for which `part_of` returns different numbers.
    pub fn shatter(&mut self, part_of: &dyn Fn(&str) -> usize) {
        let names = self.world.machines.iter();
        let parts: Vec<usize> = names.map(|machine| part_of(&machine.name)).collect();
        self.part(|machine| parts[machine]);
    }

    fn part(&mut self, part_of: impl Fn(usize) -> usize) {
        for one in 0..self.world.machines.len() {
            for other in 0..self.world.machines.len() {
                if part_of(one) != part_of(other) {
                    self.world.network.cut(one, other);
                }
            }
        }
    }

    /// Restores all links.
    pub fn heal(&mut self) {
        self.world.network.mend();
    }
}
