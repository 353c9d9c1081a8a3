//! Carries out the faults of a random run.

use super::Chaos;
use super::fault::Fault;
use crate::sim::Lie;
use crate::values::identity::Command;
use crate::values::identity::Load;
use crate::values::rng::Rng;
use std::collections::BTreeSet;
use std::time::Duration;

impl Chaos {
    /// Causes `fault`. Returns a description of its target, or `None` if there is no suitable one.
    pub(super) fn apply(&mut self, fault: Fault) -> Option<String> {
        match fault {
            Fault::Crash => self.crash(),
            Fault::Restart => self.restart_one().or_else(|| self.replace_duplicate()),
            Fault::Pause => self.pause(),
            Fault::Suspend => self.suspend(),
            Fault::Resume => self.resume_one(),
            Fault::Isolate => {
                let name = self.random_node();
                self.sim.isolate(&name);
                Some(name)
            }
            Fault::Split => Some(self.split_into(2)),
            Fault::Shatter => {
                let parts = 3 + self.rng.below(2);
                Some(self.split_into(parts))
            }
            Fault::CutOneWay => {
                let (from, to) = (self.random_node(), self.random_node());
                self.sim.cut_one_way(&from, &to);
                Some(format!("{from} to {to}"))
            }
            Fault::CutLink => self.cut_link(),
            Fault::MendLink => self.mend_link(),
            Fault::Heal => {
                self.sim.heal();
                self.cuts.clear();
                Some(String::new())
            }
            Fault::Loss | Fault::Delay | Fault::Duplication | Fault::Replay | Fault::Damage => {
                Some(self.change_network(fault))
            }
            Fault::Leave => self.leave(),
            Fault::Drain => self.drain(),
            Fault::Rejoin => self.rejoin_one(),
            Fault::Clock => {
                let (name, off) = (
                    self.random_node(),
                    [-86_400_000, -7_000, 0, 7_000, 86_400_000],
                );
                let off = off[self.rng.below(off.len())];
                if self.has_clock_jumped(&name) {
                    return None;
                }
                self.sim.set_wall_off(&name, off);
                Some(format!("{name} by {off} ms"))
            }
            Fault::Starve => self.starve(),
            Fault::Feed => {
                let name = self.starved.pop_first()?;
                self.sim.starve(&name, None);
                Some(name)
            }
            Fault::Lie => self.lie(),
            Fault::Unmask => self.replace_liar(),
            Fault::Work => self.work(),
            Fault::LateNetwork => self.resume_with_late_network(),
            Fault::Deployment => Some(self.deploy()),
            Fault::WrongClockAtStart => self.restart_with_wrong_clock(),
            Fault::OtherTimeouts => self.restart_with_other_timeouts(),
            Fault::PauseSome => self.pause_together(0.5),
            Fault::PauseAll => self.pause_together(1.0),
            Fault::SlowNames => Some(self.slow_down_names()),
            Fault::LongRoundTrips => Some(self.lengthen_round_trips()),
            Fault::RestartWithMembers => self.restart_with_former_members(),
            Fault::KeptId => self.restart_with_same_id(),
            Fault::DuplicateId => self.start_duplicate(),
            Fault::DenyOne => Some(self.deny_one()),
            Fault::Ban => Some(self.ban()),
            Fault::WrongList => Some(self.deny_all()),
            Fault::RepairList => Some(self.repair_list()),
            Fault::PolicyAlone => Some(self.change_policies_in_healthy_mesh()),
            Fault::Peace => {
                self.end_faults();
                Some(String::new())
            }
        }
    }

    pub(super) fn random_node(&mut self) -> String {
        self.names[self.rng.below(self.names.len())].clone()
    }

    /// A random node without such a fault. At least two nodes always stay without one.
    pub(super) fn random_running(&mut self) -> Option<String> {
        let name = self.random_node();
        let down = self.crashed.len() + self.left.len() + self.draining.len() + self.liars.len();
        let is_up = !self.crashed.contains(&name)
            && !self.left.contains(&name)
            && !self.draining.contains(&name)
            && !self.liars.contains(&name);
        (is_up && down + 2 < self.names.len()).then_some(name)
    }

    /// Whether the node has not yet noticed that its machine was suspended or its clock was set. No node can notice a
    /// suspension if its clock is set back at the same moment, so a run does not do both.
    pub(super) fn has_clock_jumped(&self, name: &str) -> bool {
        self.sim.world.machines[self.sim.world.place_of(name)].has_clock_jumped
    }

    fn crash(&mut self) -> Option<String> {
        let name = self.random_running()?;
        self.sim.crash(&name);
        self.paused.remove(&name);
        self.suspended.remove(&name);
        self.crashed.insert(name.clone());
        Some(name)
    }

    pub(super) fn restart_one(&mut self) -> Option<String> {
        let name = take_one(&mut self.crashed, &mut self.rng)?;
        self.sim.restart(&name);
        Some(name)
    }

    fn pause(&mut self) -> Option<String> {
        let name = self
            .random_running()
            .filter(|name| !self.paused.contains(name))?;
        self.sim.pause(&name);
        self.paused.insert(name.clone());
        Some(name)
    }

    fn suspend(&mut self) -> Option<String> {
        let name = self
            .random_running()
            .filter(|name| !self.paused.contains(name) && !self.has_clock_jumped(name))?;
        self.sim.suspend(&name);
        self.suspended.insert(name.clone(), self.sim.now());
        self.paused.insert(name.clone());
        Some(name)
    }

    pub(super) fn resume_one(&mut self) -> Option<String> {
        let names: Vec<String> = self.paused.iter().cloned().collect();
        let name = names.get(self.rng.below(names.len()))?.clone();
        self.paused.remove(&name);
        self.suspended.remove(&name);
        self.sim.resume(&name);
        Some(name)
    }

    fn leave(&mut self) -> Option<String> {
        let name = self.random_running()?;
        self.sim.leave(&name);
        self.left.insert(name.clone());
        Some(name)
    }

    fn drain(&mut self) -> Option<String> {
        let name = self
            .random_running()
            .filter(|name| !self.paused.contains(name))?;
        self.sim.command(&name, Command::Drain);
        self.draining.insert(name.clone());
        Some(name)
    }

    /// Makes a node that left or drains take part again. A draining node has to leave and rejoin for that.
    pub(super) fn rejoin_one(&mut self) -> Option<String> {
        let away = self.left.union(&self.draining);
        // A suspended machine would lose the request.
        let names: Vec<String> = away
            .filter(|n| !self.paused.contains(*n))
            .cloned()
            .collect();
        let name = names.get(self.rng.below(names.len()))?.clone();
        if self.draining.remove(&name) {
            self.sim.leave(&name);
        }
        self.left.remove(&name);
        self.sim.rejoin(&name);
        Some(name)
    }

    fn split_into(&mut self, parts: usize) -> String {
        let drawn = self.names.iter().map(|_| self.rng.below(parts));
        let part_of: Vec<usize> = drawn.collect();
        let names = self.names.clone();
        let part = |name: &str| {
            names
                .iter()
                .position(|n| n == name)
                .map_or(0, |at| part_of[at])
        };
        self.sim.shatter(&part);
        let part_of: Vec<String> = part_of.iter().map(ToString::to_string).collect();
        part_of.concat()
    }

    fn cut_link(&mut self) -> Option<String> {
        let (from, to) = (self.random_node(), self.random_node());
        let ways = 1 + self.rng.below(2);
        let both = [(from.clone(), to.clone()), (to.clone(), from.clone())];
        for (from, to) in both.into_iter().take(ways) {
            self.sim.cut_one_way(&from, &to);
            self.cuts.push((from, to));
        }
        (from != to).then(|| format!("{from} to {to}, {ways} ways"))
    }

    /// Restores a random link.
    fn mend_link(&mut self) -> Option<String> {
        let place = self.rng.below(self.cuts.len());
        let way = (place < self.cuts.len()).then(|| self.cuts.swap_remove(place))?;
        self.sim.mend_one_way(&way.0, &way.1);
        Some(format!("{} to {}", way.0, way.1))
    }

    fn change_network(&mut self, what: Fault) -> String {
        let part = [0.0, 0.02, 0.2][self.rng.below(3)];
        let delay = Duration::from_millis([2, 50, 700][self.rng.below(3)]);
        let may_forge = self.may_forge();
        let network = self.sim.network();
        match what {
            Fault::Loss => network.loss = part * 1.5,
            Fault::Delay => network.delay_at_most = delay,
            Fault::Duplication => network.duplication = part,
            Fault::Replay => network.replay = part,
            _ => (network.damage, network.forging) = (part / 2.0, may_forge),
        }
        match what {
            Fault::Delay => format!("{delay:?}"),
            _ => part.to_string(),
        }
    }

    fn starve(&mut self) -> Option<String> {
        let name = self.random_running()?;
        let most = Duration::from_millis([20, 100, 400][self.rng.below(3)]);
        self.sim.starve(&name, Some(most));
        self.starved.insert(name.clone());
        Some(format!("{name} by {most:?}"))
    }

    /// Forged messages can cause a second leader, so runs that check for one have none.
    fn may_forge(&mut self) -> bool {
        self.sim.config().expected_nodes.is_none()
    }

    /// There is one liar at a time: the protocol does not protect against several that agree.
    fn lie(&mut self) -> Option<String> {
        let is_possible = self.liars.is_empty() && self.may_forge();
        let name = self.random_running().filter(|_| is_possible)?;
        self.sim.restart_as_liar(&name, Lie::Everything);
        self.paused.remove(&name);
        self.suspended.remove(&name);
        self.liars.insert(name.clone());
        Some(name)
    }

    pub(super) fn replace_liar(&mut self) -> Option<String> {
        let name = self.liars.pop_first()?;
        self.sim.restart(&name);
        Some(name)
    }

    /// Changes the load of a node.
    fn work(&mut self) -> Option<String> {
        let name = self
            .random_running()
            .filter(|name| !self.paused.contains(name))?;
        let requests = u32::try_from(self.rng.below(50)).unwrap_or(0);
        let load = Load::new(self.rng.fraction() * 100.0, 50.0, requests).expect("percentages");
        self.sim.command(&name, Command::Load(load));
        Some(format!("{name} at {requests} requests"))
    }
}

/// Removes and returns a random name.
fn take_one(names: &mut BTreeSet<String>, rng: &mut Rng) -> Option<String> {
    let name = names.iter().nth(rng.below(names.len()))?.clone();
    names.remove(&name);
    Some(name)
}
