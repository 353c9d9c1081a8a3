//! Batches outlive the machines that had them.

use super::house::House;
use super::{assert_complete, secs};
use maia::jobs::{End, KeeperId, ListId};
use std::time::Duration;
use wait::search_size;

const MONTH: Duration = secs(31 * 24 * 60 * 60);

/// A mesh with one to four batches, of which some are finished.
fn with_batches(seed: u64, machines: u64) -> House {
    let mut house = House::new(seed, machines);
    house.run_for(secs(1));
    for _ in 0..=house.rng.below(4) {
        let (place, lines) = (house.rng.below(house.machines.len()), house.rng.below(200));
        house.submit(place, lines as u32, house.ends_in(MONTH));
    }
    house.run_for(secs(10));
    house
}

/// A mesh with one finished batch.
fn with_finished_batch(seed: u64, machines: u64) -> (House, ListId) {
    let mut house = House::new(seed, machines);
    house.run_for(secs(1));
    let batch = house.submit(0, 10, house.ends_in(MONTH));
    house.run_for(secs(30));
    house.copies = 0;
    (house, batch)
}

/// Replaces each machine, as a rolling update does.
fn deploy(house: &mut House, pause: Duration) {
    for place in 0..house.machines.len() {
        house.leave(&[place]);
        house.replace(place);
        house.run_for(pause);
    }
}

fn survive_deployments(seeds: std::ops::Range<u64>) {
    for seed in seeds {
        let mut house = with_batches(seed, 2 + seed % 7);
        for _ in 0..2 {
            deploy(&mut house, secs(4));
        }
        house.run_for(secs(700));
        assert_complete(&mut house, seed);
        assert!(house.failed.is_empty(), "seed {seed}: a stop is no crash");
    }
}

#[test]
fn batches_survive_the_replacement_of_all_machines() {
    survive_deployments(0..search_size(4, 14));
}

#[test]
#[ignore = "huge"]
fn batches_survive_two_thousand_deployments() {
    survive_deployments(0..1_000);
}

#[test]
#[ignore = "slow"]
fn a_deployment_repeats_at_most_one_percent_of_ten_thousand_requests() {
    let mut house = House::new(1, 3);
    (house.slots, house.failures) = (16, 0.001);
    house.submit(0, 10_000, house.ends_in(MONTH));
    house.run_for(secs(100));
    deploy(&mut house, secs(100));
    house.run_for(secs(800));
    assert_complete(&mut house, 1);
    assert!(house.repeated() <= 100, "{} ran again", house.repeated());
}

#[test]
fn batches_survive_machines_that_die_for_ever_one_after_the_other() {
    for seed in 0..search_size(2, 10) {
        let mut house = with_batches(seed, 3 + seed % 5);
        for place in 0..house.machines.len() {
            house.kill(place);
            house.replace(place);
            house.run_for(secs(20));
        }
        house.run_for(secs(700));
        assert_complete(&mut house, seed);
    }
}

#[test]
fn all_replicas_can_leave_at_once_if_one_machine_stays() {
    for seed in 0..30 {
        let mut house = with_batches(seed, 6);
        house.leave(&[0, 1, 2, 3, 4]);
        house.machines.swap(0, 5);
        house.machines.truncate(1);
        let all = house.lists.keys().all(|it| house.holders(*it) == [0]);
        assert!(all, "seed {seed}");
    }
}

#[test]
fn a_stop_is_quick_if_no_machine_can_take_anything() {
    for machines in 1..=5 {
        let mut house = with_batches(machines, machines);
        let all: Vec<_> = (0..machines as usize).collect();
        let time = house.leave(&all);
        assert!(time < Duration::from_millis(500), "{machines}: {time:?}");
    }
}

#[test]
fn a_restart_copies_nothing() {
    let (mut house, batch) = with_finished_batch(1, 6);
    let holders = house.holders(batch);
    for &place in &holders {
        assert!(house.leave(&[place]) < Duration::from_millis(500));
        house.run_for(secs(240));
        house.start(place);
        house.run_for(secs(10));
    }
    assert_eq!((house.copies, house.holders(batch)), (0, holders));
}

#[test]
fn a_machine_stands_in_until_the_absent_one_is_back() {
    let (mut house, batch) = with_finished_batch(2, 6);
    let holders = house.holders(batch);
    house.kill(holders[0]);
    house.run_for(secs(330));
    assert_eq!(house.holders(batch).len(), 4);
    house.start(holders[0]);
    house.run_for(secs(10));
    assert_eq!((house.copies, house.holders(batch)), (1, holders));
}

#[test]
fn a_spare_copy_goes_although_the_last_messages_of_another_one_are_lost() {
    for (seed, seconds) in (0..2).flat_map(|seed| (1..=8).map(move |seconds| (seed, seconds))) {
        let (mut house, batch) = with_finished_batch(seed, 6);
        let chosen = house.holders(batch);
        house.kill(chosen[1]);
        house.kill(chosen[2]);
        house.run_for(secs(330));
        let mut spare = house.holders(batch);
        spare.retain(|place| !chosen.contains(place));
        // One stand-in sees the others return later, and offers the batch until then.
        for &place in &chosen[1..] {
            house.cuts.extend([(spare[0], place), (place, spare[0])]);
            house.start(place);
        }
        house.run_for(secs(10));
        house.cuts = [(spare[0], spare[1])].into();
        house.run_for(secs(seconds));
        house.cuts.clear();
        house.run_for(secs(20));
        assert_eq!(house.holders(batch), chosen, "seed {seed}, {seconds} s");
    }
}

#[test]
fn a_machine_that_was_off_does_not_bring_back_a_batch_that_has_moved_and_was_deleted() {
    let (mut house, batch) = with_finished_batch(3, 5);
    let off = house.holders(batch)[0];
    house.kill(off);
    for place in (0..5).filter(|place| *place != off) {
        house.leave(&[place]);
        house.replace(place);
        house.run_for(secs(5));
    }
    let other = house.holders(batch).into_iter().find(|it| *it != off);
    house.end(other.expect("it has moved"), batch, End::Deleted);
    house.run_for(secs(400));
    house.start(off);
    house.run_for(secs(20));
    assert_complete(&mut house, 3);
    assert!(house.machines.iter().all(|it| it.disk.results.is_empty()));
}

#[test]
fn a_full_machine_is_passed_over() {
    for seed in 0..10 {
        let (mut house, batch) = with_finished_batch(seed, 6);
        let holders = house.holders(batch);
        let others: Vec<_> = (0..6).filter(|it| !holders.contains(it)).collect();
        house.machines[others[0]].has_room = false;
        assert!(house.leave(&holders) < secs(3), "seed {seed}");
        let mut now = house.holders(batch);
        now.retain(|it| others.contains(it));
        assert_eq!(now, others[1..], "seed {seed}");
    }
}

#[test]
fn replicas_move_slowly_unless_a_machine_waits_for_them() {
    let start = || {
        let mut house = House::new(1, 3);
        house.request_bytes = 20 << 20;
        for _ in 0..5 {
            house.submit(0, 10, house.ends_in(MONTH));
        }
        house.run_for(secs(60));
        assert_eq!(house.copies, 10, "a new batch is copied at once");
        house.kill(0);
        house.replace(0);
        house
    };
    // A gigabyte takes 100 s.
    let mut house = start();
    house.kill(1);
    house.run_for(secs(60));
    assert_eq!(house.machines[0].disk.lists.len(), 2);
    house.run_for(secs(60));
    assert_eq!(house.machines[0].disk.lists.len(), 5);

    let mut house = start();
    house.run_for(secs(20));
    assert!(house.leave(&[1]) < secs(3));
    assert_eq!(house.machines[0].disk.lists.len(), 5);
}

#[test]
fn both_sides_of_a_long_partition_end_with_three_equal_replicas() {
    for seed in 0..search_size(1, 6) {
        let mut house = with_batches(seed, 7);
        let pairs = (0..3).flat_map(|one| (3..7).map(move |other| (one, other)));
        house.cuts = pairs.flat_map(|(a, b)| [(a, b), (b, a)]).collect();
        house.run_for(secs(600));
        house.cuts.clear();
        house.run_for(secs(60));
        assert_complete(&mut house, seed);
    }
}

#[test]
fn copies_of_one_disk_become_three_replicas() {
    let mut house = House::new(1, 3);
    (0..3).for_each(|place| house.kill(place));
    house.start(0);
    let batch = house.submit(0, 100, house.ends_in(MONTH));
    house.run_for(secs(10));
    for place in [1, 2] {
        house.machines[place].disk = house.machines[0].disk.clone();
        house.machines[place].id = house.machines[0].id;
        house.start(place);
        house.run_for(secs(1));
        let (machine, id) = (&mut house.machines[place], KeeperId(place as u64));
        machine.id = id;
        machine.jobs.as_mut().expect("it runs").rename(id);
    }
    house.run_for(secs(100));
    assert_complete(&mut house, 1);
    assert!(house.failed.is_empty() && house.holders(batch).len() == 3);
}

#[test]
fn a_machine_knows_what_only_it_has() {
    let (mut house, batch) = with_finished_batch(1, 2);
    let unreplicated = |house: &House| -> Vec<ListId> {
        let jobs = house.machines[0].jobs.as_ref().expect("it runs");
        jobs.unreplicated().collect()
    };
    assert_eq!(unreplicated(&house), []);
    house.leave(&[1]);
    house.run_for(secs(2));
    assert_eq!(unreplicated(&house), [batch]);
    house.replace(1);
    house.run_for(secs(5));
    assert_eq!(unreplicated(&house), []);
}

#[test]
fn a_finished_batch_can_be_read_whole_at_each_moment_of_a_move() {
    let mut house = House::new(1, 3);
    (house.slots, house.failures) = (128, 0.001);
    let batch = house.submit(0, 3_000, house.ends_in(MONTH));
    house.run_for(secs(60));
    house.kill(0);
    house.replace(0);
    house.kill(1);
    let mut was_behind = false;
    for _ in 0..2_000 {
        house.run_for(Duration::from_millis(10));
        let all = house.machines.iter().flat_map(|machine| &machine.jobs);
        for jobs in all.filter(|jobs| jobs.get(batch).is_some()) {
            was_behind |= jobs.is_behind(batch);
            assert!(jobs.is_behind(batch) || jobs.open_lines(batch) == 0 && jobs.is_copied(batch));
        }
    }
    assert!(was_behind);
}

#[test]
fn a_machine_that_starts_again_hears_the_others_before_clients_read_its_results() {
    let (mut house, batch) = with_finished_batch(1, 3);
    let is_copied = |house: &House| house.machines[0].jobs.iter().all(|it| it.is_copied(batch));
    house.kill(0);
    house.start(0);
    assert!(!is_copied(&house));
    house.run_for(secs(1));
    assert!(is_copied(&house));
}
