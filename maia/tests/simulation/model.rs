//! Model checking: a mesh of three nodes converges after every short sequence of leaves, restarts and network faults.
//!
//! A schedule is a normal run with a few [`Action`]s at chosen steps. The search runs all schedules up to a limit on steps
//! and actions. If two schedules reach the same state, it continues only one of them. Nodes cannot be cloned, so each
//! schedule runs from the start. After its last step, all faults end and the mesh must converge.
//!
//! Without the variable `EXHAUSTIVE`, it runs all schedules with one action, and a seeded sample of the longer ones.
#![allow(
    clippy::print_stderr,
    reason = "the size of each search is shown with --nocapture"
)]

use crate::simulation::three::{Action, World};
use maia::Rng;
use std::collections::{BTreeMap, VecDeque};
use wait::search_size;

/// How many actions of each kind a schedule may contain.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Budget {
    faults: u8,
    leaves: u8,
    restarts: u8,
}

impl Budget {
    /// Whether this budget allows everything that `other` allows.
    fn covers(self, other: Self) -> bool {
        self.faults >= other.faults
            && self.leaves >= other.leaves
            && self.restarts >= other.restarts
    }

    /// The budget that remains after `action`; `None` if `action` exceeds it.
    fn after(self, action: Action) -> Option<Self> {
        let mut rest = self;
        let count = match action {
            Action::Leave(_) => &mut rest.leaves,
            Action::Restart(_) | Action::Kill(_) => &mut rest.restarts,
            _ => &mut rest.faults,
        };
        *count = count.checked_sub(1)?;
        Some(rest)
    }
}

/// The parameters of a search.
#[derive(Clone, Copy, Debug)]
struct Search {
    /// Whether the first step comes after the mesh has converged, or at the start of the nodes.
    converged: bool,
    /// Whether a restarted node keeps its id.
    same_id: bool,
    /// The number of steps at which an action may occur.
    steps: usize,
    budget: Budget,
    /// Of the schedules with two actions, one in so many is run and continued.
    one_in: usize,
    seed: u64,
}

/// The size of a search.
#[derive(Clone, Copy, Debug, Default)]
struct Coverage {
    schedules: u64,
    states: usize,
    inputs: u64,
}

/// The actions of a schedule, each with its step, and the budget that remains.
type Schedule = (Vec<(usize, Action)>, Budget);

/// Prints the current schedule if a test panics.
struct PrintOnPanic<'a>(&'a Search, &'a Schedule);

impl Drop for PrintOnPanic<'_> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("{:?} of {:?}", self.1.0, self.0);
        }
    }
}

/// The states that the search has reached, each with the budgets that remained there.
#[derive(Default)]
struct Visited(BTreeMap<(u64, usize), Vec<Budget>>);

impl Visited {
    /// Adds a state. Returns false if the search has already reached it with at least this budget.
    fn insert(&mut self, fingerprint: u64, step: usize, budget: Budget) -> bool {
        let budgets = self.0.entry((fingerprint, step)).or_default();
        let is_new = !budgets.iter().any(|before| before.covers(budget));
        if is_new {
            budgets.push(budget);
        }
        is_new
    }
}

/// Runs all schedules, those with the fewest actions first.
fn explore(search: Search) -> Coverage {
    let (mut coverage, mut visited) = (Coverage::default(), Visited::default());
    let mut queue = VecDeque::from([(Vec::new(), search.budget)]);
    let mut rng = Rng::from_seed(search.seed);
    while let Some(schedule) = queue.pop_front() {
        if schedule.0.len() == 2 && rng.below(search.one_in) > 0 {
            continue;
        }
        let guard = PrintOnPanic(&search, &schedule);
        coverage.schedules += 1;
        coverage.inputs += run(search, &schedule, &mut visited, &mut queue);
        drop(guard);
    }
    coverage.states = visited.0.len();
    eprintln!("{coverage:?} of {search:?}");
    coverage
}

/// Runs one schedule, and queues all schedules that have one more action. Returns the number of inputs.
fn run(
    search: Search,
    (actions, budget): &Schedule,
    visited: &mut Visited,
    queue: &mut VecDeque<Schedule>,
) -> u64 {
    let mut world = World::new(search.same_id, search.seed);
    if search.converged {
        world.run_until_converged();
    }
    let mut remaining = actions.iter().peekable();
    for step in 0..search.steps {
        while let Some((_, action)) = remaining.next_if(|(at, _)| *at == step) {
            world.apply(*action);
        }
        if remaining.peek().is_none() {
            if !visited.insert(world.fingerprint(), step, *budget) {
                return world.inputs;
            }
            for action in world.possible_actions() {
                if let Some(rest) = budget.after(action) {
                    let actions = actions.iter().copied().chain([(step, action)]).collect();
                    queue.push_back((actions, rest));
                }
            }
        }
        world.step();
    }
    world.assert_converges();
    world.inputs
}

const fn budget(faults: u8, leaves: u8, restarts: u8) -> Budget {
    Budget {
        faults,
        leaves,
        restarts,
    }
}

/// Searches from a converged mesh and from the start of the nodes. Restarted nodes get a new id or keep their old one.
fn explore_all(steps: usize, budget: Budget) {
    let (one_in, at_least) = search_size((36, 20), (1, 1_000));
    for (converged, same_id) in [(true, false), (true, true), (false, false)] {
        if same_id && budget.restarts == 0 {
            continue;
        }
        let coverage = explore(Search {
            converged,
            same_id,
            steps,
            budget,
            one_in,
            seed: 1,
        });
        assert!(coverage.schedules > at_least, "{coverage:?}");
    }
}

#[test]
fn the_mesh_converges_after_one_leave_and_two_restarts() {
    explore_all(4, budget(0, 1, 2));
}

#[test]
#[ignore = "slow"]
fn the_mesh_converges_after_one_leave_and_one_network_fault() {
    explore_all(10, budget(1, 1, 0));
}

#[test]
#[ignore = "slow"]
fn the_mesh_converges_after_one_restart_and_one_network_fault() {
    explore_all(7, budget(1, 0, 1));
}

#[test]
#[ignore = "slow"]
fn the_mesh_converges_after_two_network_faults() {
    explore_all(10, budget(2, 0, 0));
}

/// Runs 1.5 million schedules.
#[test]
#[ignore = "huge"]
fn the_mesh_converges_after_one_leave_two_restarts_and_one_network_fault() {
    explore_all(8, budget(1, 1, 2));
    explore_all(20, budget(1, 1, 0));
    explore_all(20, budget(1, 0, 1));
    explore_all(30, budget(2, 0, 0));
}
