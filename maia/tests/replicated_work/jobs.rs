//! Lists of jobs on simulated machines, with random faults. A failure prints the seed that reproduces it.

mod admission;
mod crashes;
mod house;
mod machine;
mod many;
mod messages;
mod reading;
mod repeats;
mod replaced;
mod sharing;

use house::House;
use machine::Disk;
use maia::Rng;
use maia::jobs::{End, ListId};
use std::time::Duration;
use wait::search_size;

const fn secs(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

/// The faults of a run, each with the probability of 1 to this number in each second.
fn strike(house: &mut House) {
    let place = house.rng.below(house.machines.len());
    let other = house.rng.below(house.machines.len());
    match house.rng.below(60) {
        0..3 => house.kill(place),
        3..10 if house.machines[place].jobs.is_none() => house.start(place),
        10 | 11 if !house.disks_forget => {}
        10 if house.machines[place].jobs.is_none() => house.replace_disk(place, Disk::default()),
        11 if house.machines[place].jobs.is_none() => {
            let backup = house.machines[place].backup.clone();
            house.replace_disk(place, backup);
        }
        12 => house.machines[place].backup = house.machines[place].disk.clone(),
        13 => house.machines[place].has_room ^= true,
        // One clock at a time: of several wrong ones, nobody can know the right one.
        14 if house.now.since(house.clock_change) > secs(6) => {
            house.clock_change = house.now;
            let is_wrong = house
                .machines
                .iter()
                .any(|machine| machine.clock_error != 0);
            let years = if is_wrong {
                0
            } else {
                house.rng.below(20) as i64 - 10
            };
            house
                .machines
                .iter_mut()
                .for_each(|machine| machine.clock_error = 0);
            house.machines[place].clock_error = years * 31_536_000_000;
        }
        15..18 if place != other => drop(house.cuts.insert((place, other))),
        18..20 => house.cuts.clear(),
        20 => house.loss = house.rng.fraction() / 2.0,
        21 => (0..house.machines.len()).for_each(|place| house.kill(place)),
        22 if house.rng.below(4) == 0 => end(house, place, End::Cancelled),
        23 if house.rng.below(4) == 0 => end(house, place, End::Deleted),
        24 => {
            house.leave(&[place]);
        }
        25 if house.machines[place].jobs.is_none() => house.replace(place),
        _ => {}
    }
}

fn end(house: &mut House, place: usize, end: End) {
    let lists: Vec<ListId> = house.lists.keys().copied().collect();
    let list = house.rng.sample(lists, 1);
    list.into_iter()
        .for_each(|list| house.end(place, list, end));
}

/// Ends all faults.
fn heal(house: &mut House) {
    house.cuts.clear();
    house.loss = 0.0;
    house.clock_change = house.now;
    for place in 0..house.machines.len() {
        house.machines[place].has_room = true;
        house.machines[place].clock_error = 0;
        if house.machines[place].jobs.is_none() {
            house.start(place);
        }
    }
}

/// Each list is finished, ended or over, and its three replicas are the same. Only a list that was on no disk any more may be lost.
fn check(house: &mut House) {
    for (id, expected) in &house.lists {
        if expected.is_lost || !expected.is_accepted {
            continue;
        }
        let holders = house.holders(*id).into_iter();
        let disks: Vec<_> = holders.map(|it| &house.machines[it].disk).collect();
        let results = disks.first().map_or(Vec::new(), |it| it.results_of(*id));
        let is_over = house.is_over(&expected.terms);
        let replicas = if is_over {
            0
        } else {
            house.machines.len().min(3)
        };
        let complaints = [
            (
                disks.iter().any(|disk| disk.results_of(*id) != results),
                "copies differ",
            ),
            (disks.len() != replicas, "has a wrong number of replicas"),
            (
                !is_over
                    && disks
                        .iter()
                        .any(|disk| disk.ends.get(id).copied() != expected.end),
                "its end is not known everywhere",
            ),
            (
                !is_over && expected.end.is_none() && results.len() < expected.terms.lines as usize,
                "is not finished",
            ),
            (
                (is_over || expected.end == Some(End::Deleted)) && !results.is_empty(),
                "still has results",
            ),
        ];
        let complaints = complaints.iter().filter(|(is_true, _)| *is_true);
        house
            .violations
            .extend(complaints.map(|(_, what)| format!("{id:?}: {what}")));
    }
}

fn assert_complete(house: &mut House, seed: u64) {
    check(house);
    let mut lists = house.lists.values();
    assert!(lists.all(|it| it.is_accepted && !it.is_lost), "seed {seed}");
    let violations = &house.violations;
    assert!(violations.is_empty(), "seed {seed}: {violations:#?}");
}

/// Hands in some lists, and has faults happen for a while.
fn run(seed: u64) -> House {
    let mut house = House::new(seed, 2 + seed % 5);
    house.run_for(secs(seed % 8));
    for _ in 0..1 + house.rng.below(3) {
        let (place, lines) = (house.rng.below(house.machines.len()), house.rng.below(60));
        let time = secs([100, 1_000, 1_000][house.rng.below(3)]);
        house.submit(place, lines as u32, house.ends_in(time));
    }
    for _ in 0..house.rng.below(120) {
        strike(&mut house);
        house.run_for(secs(1));
    }
    heal(&mut house);
    // A machine that is gone counts for five minutes.
    house.run_for(secs(400));
    check(&mut house);
    house.run_for(secs(700));
    check(&mut house);
    house
}

fn run_all(seeds: std::ops::Range<u64>) {
    for seed in seeds {
        let house = run(seed);
        assert!(
            house.violations.is_empty(),
            "seed {seed}: {:#?}",
            house.violations
        );
    }
}

#[test]
fn lists_are_finished_in_spite_of_random_faults() {
    run_all(0..search_size(15, 100));
}

#[test]
#[ignore = "huge"]
fn ten_thousand_runs_with_lists_have_no_fault() {
    run_all(0..10_000);
}

#[test]
fn without_faults_each_line_runs_once() {
    let mut house = House::new(1, 3);
    house.submit(0, 500, house.ends_in(secs(10_000)));
    house.run_for(secs(400));
    check(&mut house);
    assert!(house.violations.is_empty(), "{:#?}", house.violations);
    assert!(house.runs.values().all(|runs| *runs == 1));
}

#[test]
fn only_the_first_replica_runs_a_batch() {
    let mut house = House::new(1, 3);
    house.submit(0, 500, house.ends_in(secs(10_000)));
    house.request_time = Some(secs(60));
    house.run_for(secs(30));
    assert_eq!(house.runs.len(), house.slots);
}

#[test]
fn a_list_runs_at_once_although_its_machine_has_just_started() {
    for machines in 1..=3 {
        let mut house = House::new(1, machines);
        house.run_for(Duration::from_millis(100));
        house.submit(0, 1, house.ends_in(secs(1_000)));
        house.run_for(Duration::from_millis(900));
        assert_eq!(house.runs.len(), 1, "{machines} machines");
    }
}

#[test]
#[ignore = "slow"]
fn results_stay_when_the_first_machine_comes_back() {
    for seed in 0..200 {
        let mut house = House::new(seed, 3);
        let list = house.submit(0, 30, house.ends_in(secs(10_000)));
        let keepers = house.lists[&list].terms.keepers.clone();
        let [first, second] = [0, 1].map(|place: usize| keepers[place].0 as usize);
        house.run_for(secs(1) + Duration::from_millis(seed * 40));
        house.kill(first);
        house.run_for(secs(60));
        let read = house.machines[second].disk.results_of(list);
        assert_eq!(read.len(), 30, "seed {seed}: it is finished");
        house.start(first);
        house.run_for(secs(10));
        let later = house.machines[second].disk.results_of(list);
        // A good answer replaces a failure.
        let mut good = read.iter().filter(|(_, result, _)| !result.is_failure);
        assert!(good.all(|result| later.contains(result)), "seed {seed}");
    }
}

#[test]
fn after_crashes_few_lines_run_again() {
    let mut rng = Rng::from_seed(7);
    let mut house = House::new(2, 3);
    house.submit(0, 1_000, house.ends_in(secs(10_000)));
    for place in [0, 1, 2] {
        house.run_for(secs(60) + secs(1).mul_f64(rng.fraction()));
        house.kill(place);
        house.run_for(secs(10));
        house.start(place);
    }
    house.run_for(secs(600));
    check(&mut house);
    assert!(house.violations.is_empty(), "{:#?}", house.violations);
    let again = house.repeated();
    assert!((1..=15).contains(&again), "{again} lines ran again");
}

#[test]
fn a_machine_that_was_off_for_months_neither_runs_nor_removes_its_lists_at_once() {
    let mut house = House::new(3, 3);
    let list = house.submit(0, 60, house.ends_in(secs(1_000)));
    house.run_for(secs(10));
    (0..3).for_each(|place| house.kill(place));
    house.run_for(secs(5_000_000));
    let runs = house.runs.clone();
    house.start(1);
    house.run_for(secs(3_500));
    assert!(!runs.is_empty() && house.runs == runs);
    assert!(house.machines[1].disk.lists.contains_key(&list));
    // By then, its clock is set.
    house.run_for(secs(200));
    assert!(!house.machines[1].disk.lists.contains_key(&list));
}
