//! Requests that crash the process which runs them.

use super::house::House;
use super::{assert_complete, secs};
use maia::jobs::{KeeperId, ListId};
use std::collections::BTreeSet;
use wait::search_size;

/// A mesh with these batches, and so many poison requests among them.
fn with_poison(seed: u64, machines: u64, batches: &[u32], poison: usize) -> House {
    let mut house = House::new(seed, machines);
    house.slots = 0;
    house.run_for(secs(1));
    let mut requests = Vec::new();
    for &lines in batches {
        let batch = house.submit(0, lines, house.ends_in(secs(100_000)));
        requests.extend((0..lines).map(|line| (batch, line)));
    }
    let poison = house.rng.sample(requests, poison).into_iter();
    house.poison = poison.map(|request| (request, 0)).collect();
    // The clients have their ids before the first crash.
    house.run_for(secs(1));
    house.slots = 16;
    house
}

/// Runs a mesh whose supervisor calls `restart` for each crashed process, within a few seconds.
fn supervise(house: &mut House, seconds: u64, restart: fn(&mut House, usize)) {
    for _ in 0..seconds {
        house.run_for(secs(1));
        for place in 0..house.machines.len() {
            if house.machines[place].jobs.is_none() && house.rng.below(3) == 0 {
                restart(house, place);
            }
        }
    }
}

fn assert_only_poison_failed(house: &House, seed: u64) {
    let poison: BTreeSet<_> = house.poison.keys().copied().collect();
    assert_eq!(house.failed, poison, "seed {seed}");
    let crashes = &house.poison;
    // While other poison requests crash machines too, a crash can go uncounted.
    let most = 3 + (crashes.len() as u32 - 1);
    assert!(
        crashes.values().all(|it| *it <= most),
        "seed {seed}: {crashes:?}"
    );
}

fn survivors(house: &House) -> Vec<usize> {
    let places = 0..house.machines.len();
    places
        .filter(|it| house.machines[*it].jobs.is_some())
        .collect()
}

/// The requests that have no result on a machine.
fn open_requests(house: &House, place: usize) -> BTreeSet<(ListId, u32)> {
    let lists = house.lists.iter();
    let all = lists.flat_map(|(id, it)| (0..it.terms.lines).map(|line| (*id, line)));
    let results = &house.machines[place].disk.results;
    all.filter(|it| !results.contains_key(it)).collect()
}

#[test]
fn each_poison_request_fails_after_a_few_crashes_and_no_other_does() {
    for seed in 0..search_size(6, 30) {
        let batches: &[u32] = if seed % 2 == 0 { &[300] } else { &[1; 13] };
        let mut house = with_poison(seed, 1 + seed % 5, batches, 1 + seed as usize % 3);
        supervise(&mut house, 500, House::start);
        assert_complete(&mut house, seed);
        assert_only_poison_failed(&house, seed);
    }
}

#[test]
fn crashes_are_counted_although_each_restart_has_an_empty_disk() {
    for seed in 0..search_size(4, 20) {
        let mut house = with_poison(seed, 3 + seed % 3, &[200], 0);
        house.run_for(secs(1));
        let batch = *house.lists.keys().next().expect("there is one");
        house.poison.insert((batch, 100), 0);
        supervise(&mut house, 500, House::replace);
        assert_complete(&mut house, seed);
        assert_only_poison_failed(&house, seed);
    }
}

#[test]
fn a_poison_job_leaves_one_of_three_members_without_a_supervisor() {
    for seed in 0..30 {
        let mut house = with_poison(seed, 3, &[1], 0);
        let job = *house.lists.keys().next().expect("there is one");
        house.poison.insert((job, 0), 0);
        house.run_for(secs(25));
        assert!(!survivors(&house).is_empty(), "seed {seed}");
        supervise(&mut house, 60, House::start);
        assert_complete(&mut house, seed);
        assert_only_poison_failed(&house, seed);
    }
}

#[test]
fn the_last_member_finishes_the_other_requests_and_waits_with_the_suspects() {
    let mut waits = 0;
    for seed in 0..search_size(8, 30) {
        let mut house = with_poison(seed, 3, &[300], 0);
        let batch = *house.lists.keys().next().expect("there is one");
        house.poison.insert((batch, 40), 0);
        house.run_for(secs(200));
        let [last] = survivors(&house)[..] else {
            panic!("seed {seed}: {:?} survive", survivors(&house));
        };
        let jobs = house.machines[last].jobs.as_ref().expect("it runs");
        let open = open_requests(&house, last).len();
        assert!(
            open == jobs.held_requests() && open <= 2,
            "seed {seed}: {open}"
        );
        waits += open;
        supervise(&mut house, 60, House::start);
        assert_complete(&mut house, seed);
        assert_only_poison_failed(&house, seed);
    }
    assert!(waits > 0);
}

#[test]
fn a_poison_request_takes_three_members_of_a_larger_mesh_without_a_supervisor() {
    for seed in 0..search_size(4, 20) {
        let mut house = with_poison(seed, 6, &[200], 0);
        let batch = *house.lists.keys().next().expect("there is one");
        house.poison.insert((batch, 40), 0);
        house.run_for(secs(200));
        assert_only_poison_failed(&house, seed);
        let survivors = survivors(&house);
        let is_finished = |place: &usize| open_requests(&house, *place).is_empty();
        assert!(
            survivors.len() == 3 && survivors.iter().any(is_finished),
            "seed {seed}"
        );
    }
}

#[test]
fn repeated_power_cuts_fail_no_request() {
    for seed in 0..search_size(3, 20) {
        let mut house = with_poison(seed, 3, &[300], 0);
        for _ in 0..2 {
            house.run_for(secs(4));
            (0..3).for_each(|place| house.kill(place));
            (0..3).for_each(|place| house.start(place));
        }
        house.run_for(secs(200));
        assert_complete(&mut house, seed);
        assert!(house.failed.is_empty(), "seed {seed}");
    }
}

#[test]
fn a_machine_that_was_only_cut_off_has_not_crashed() {
    let mut house = with_poison(1, 3, &[1], 0);
    (house.request_time, house.failures) = (Some(secs(600)), 0.0);
    house.run_for(secs(2));
    let cut_off = |house: &mut House, place| {
        house.cuts = (0..3).flat_map(|it| [(it, place), (place, it)]).collect();
        house.run_for(secs(8));
        let disks = house.machines.iter().map(|machine| &machine.disk);
        let mut attempts = disks.flat_map(|disk| disk.attempts.values());
        let was_counted = attempts.any(|it| !it.crashes.is_empty());
        house.cuts.clear();
        house.run_for(secs(8));
        was_counted
    };
    assert!(cut_off(&mut house, 0));
    let disks = house.machines.iter().map(|machine| &machine.disk);
    let mut attempts = disks.flat_map(|disk| disk.attempts.values());
    assert!(attempts.all(|it| it.crashes.is_empty()));

    // A machine that is cut off from two attempts fails the job. The attempts go on, and their answer replaces the failure.
    for place in [1, 2, 0] {
        cut_off(&mut house, place);
    }
    let failures = |house: &House| {
        let results = house
            .machines
            .iter()
            .flat_map(|it| it.disk.results.values());
        results.filter(|(result, _)| result.is_failure).count()
    };
    assert_eq!(failures(&house), 1);
    house.run_for(secs(700));
    assert_complete(&mut house, 1);
    assert_eq!(failures(&house), 0);
}

#[test]
fn other_machines_run_the_batches_while_a_suspect_runs_alone() {
    let mut house = with_poison(1, 3, &[], 0);
    house.request_time = Some(secs(3_600));
    let job = house.submit(0, 1, house.ends_in(secs(100_000)));
    for _ in 0..2 {
        house.run_for(secs(10));
        (0..3).for_each(|place| house.kill(place));
        (0..3).for_each(|place| house.start(place));
    }
    house.run_for(secs(10));
    house.request_time = None;
    // Some of them have the machine of the suspect as their first replica.
    for place in (0..3).cycle().take(12) {
        house.submit(place, 5, house.ends_in(secs(100_000)));
    }
    house.run_for(secs(60));
    assert_eq!(open_requests(&house, 0), [(job, 0)].into());
    assert_eq!(house.runs[&(job, 0)], 3);
}

/// A machine that is silent for 5 s shares its jobs with the next one. If both die then, each job was running at two crashes.
#[test]
fn a_job_of_a_stalled_machine_waits_for_a_second_member_if_its_next_machine_dies_too() {
    let mut house = House::new(1, 3);
    house.request_time = Some(secs(20));
    house.run_for(secs(1));
    for id in [1, 2].map(ListId) {
        let keepers = [0, 1, 2].map(KeeperId).into();
        house.submit_with(id, 0, 1, house.ends_in(secs(10_000)), keepers);
    }
    house.run_for(secs(1));
    house.isolate(0);
    house.run_for(secs(13));
    [0, 1].into_iter().for_each(|place| house.kill(place));
    house.run_for(secs(100));
    assert_eq!(house.jobs(2).held_requests(), 2);
    house.replace(1);
    house.run_for(secs(100));
    assert!(open_requests(&house, 2).is_empty() && house.failed.is_empty());
}
