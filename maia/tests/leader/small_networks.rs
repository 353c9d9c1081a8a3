//! Every network of three or four members in which firewalls block some of the one-way links.
//!
//! Without the variable `EXHAUSTIVE`, only a sample of the 4,096 networks of four members runs.

use maia::sim::Sim;
use maia::{Config, Status};
use std::time::Duration;

/// In the order of their ids.
const NAMES: [&str; 4] = ["ana", "bob", "cat", "dan"];

/// The time after a change in which the mesh may have no leader.
const SETTLING: Duration = Duration::from_secs(50);
/// The time after that in which it must have one without a gap.
const OBSERVED: Duration = Duration::from_secs(40);
const STEP: Duration = Duration::from_millis(50);

#[derive(Clone, Copy, Debug, PartialEq)]
enum Onset {
    FromTheStart,
    AfterForming,
}

#[derive(Debug)]
struct Scene<'a> {
    names: &'a [&'a str],
    seeds: &'a [&'a str],
    /// The first of each pair cannot call the second.
    blocked: Vec<(&'a str, &'a str)>,
    onset: Onset,
    expected_nodes: Option<usize>,
    random_seed: u64,
}

impl Scene<'_> {
    fn run(&self) -> Result<(), String> {
        let config = Config {
            expected_nodes: self.expected_nodes,
            ..Config::default()
        };
        let mut mesh = Sim::empty(self.random_seed, config);
        for name in self.names {
            mesh.start(name, self.seeds);
        }
        if self.onset == Onset::AfterForming {
            self.become_whole(&mut mesh)?;
        }
        for (from, to) in &self.blocked {
            mesh.block(from, to);
        }
        let settled = mesh.now() + SETTLING;
        while mesh.now() < settled {
            self.step(&mut mesh)?;
        }
        let must_lead = self.expected_nodes.is_none() || self.has_connected_majority(&mesh);
        while mesh.now() < settled + OBSERVED {
            if self.step(&mut mesh)? == 0 && must_lead {
                return Err(format!("no lease at {:?}", mesh.now()));
            }
        }
        mesh.heal();
        self.become_whole(&mut mesh)
    }

    /// Lets a moment pass, and returns the number of leases.
    fn step(&self, mesh: &mut Sim) -> Result<usize, String> {
        mesh.run_for(STEP);
        let leaders = mesh.acting_leaders();
        if self.expected_nodes.is_some() && leaders.len() > 1 {
            return Err(format!("{leaders:?} lead at {:?}", mesh.now()));
        }
        Ok(leaders.len())
    }

    fn become_whole(&self, mesh: &mut Sim) -> Result<(), String> {
        let deadline = mesh.now() + SETTLING;
        while mesh.now() < deadline {
            if self.step(mesh)? == 1 && mesh.is_whole() {
                return Ok(());
            }
        }
        Err(format!("not whole with one leader at {deadline:?}"))
    }

    /// Whether the members of a majority know of each other, and reach each other both ways.
    fn has_connected_majority(&self, mesh: &Sim) -> bool {
        let knows = |one: &str, other: &str| {
            self.onset == Onset::AfterForming
                || self.seeds.contains(&other)
                || mesh.belief(one, other) == Some(Status::Alive)
        };
        subsets(self.names).any(|group| {
            let links = links(&group);
            // The others learn of each other from a seed in the group.
            let has_seed = group.iter().any(|name| self.seeds.contains(name));
            let is_known = |(from, to): &(&str, &str)| knows(from, to) || knows(to, from);
            group.len() > self.names.len() / 2
                && !links.iter().any(|link| self.blocked.contains(link))
                && (has_seed || links.iter().all(is_known))
        })
    }
}

fn links<'a>(names: &[&'a str]) -> Vec<(&'a str, &'a str)> {
    let mut links = Vec::new();
    for from in names {
        links.extend(names.iter().filter(|to| *to != from).map(|to| (*from, *to)));
    }
    links
}

fn subsets<T: Copy>(items: &[T]) -> impl Iterator<Item = Vec<T>> {
    (0..1_u32 << items.len()).map(move |bits| {
        let places = (0..items.len()).filter(|place| bits & (1 << place) != 0);
        places.map(|place| items[place]).collect()
    })
}

/// Runs the networks of `size` members, with all members as seeds and with only the first.
fn sweep(size: usize, onset: Onset, expected_nodes: Option<usize>) {
    let names = &NAMES[..size];
    let (links, one_in) = (links(names), if size == 3 { 1 } else { 181 });
    let mut failures = Vec::new();
    for (random_seed, blocked) in wait::sample((0..).zip(subsets(&links)), one_in) {
        for seeds in [names, &names[..1]] {
            let scene = Scene {
                names,
                seeds,
                blocked: blocked.clone(),
                onset,
                expected_nodes,
                random_seed,
            };
            if let Err(failure) = scene.run() {
                failures.push(format!("{failure}: {scene:?}"));
            }
        }
    }
    let count = failures.len();
    failures.truncate(20);
    assert!(count == 0, "{count} fail:\n{}", failures.join("\n"));
}

#[test]
fn three_members_from_the_start() {
    sweep(3, Onset::FromTheStart, None);
}

#[test]
#[ignore = "slow"]
fn three_members_from_the_start_with_a_quorum() {
    sweep(3, Onset::FromTheStart, Some(3));
}

#[test]
fn three_members_after_forming() {
    sweep(3, Onset::AfterForming, None);
}

#[test]
#[ignore = "slow"]
fn three_members_after_forming_with_a_quorum() {
    sweep(3, Onset::AfterForming, Some(3));
}

#[test]
fn four_members_from_the_start() {
    sweep(4, Onset::FromTheStart, None);
}

#[test]
fn four_members_from_the_start_with_a_quorum() {
    sweep(4, Onset::FromTheStart, Some(4));
}

#[test]
fn four_members_after_forming() {
    sweep(4, Onset::AfterForming, None);
}

#[test]
#[ignore = "slow"]
fn four_members_after_forming_with_a_quorum() {
    sweep(4, Onset::AfterForming, Some(4));
}
