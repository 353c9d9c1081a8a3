//! A machine knows whether a request may have begun before.

use super::house::House;
use super::{secs, strike};
use maia::jobs::{End, KeeperId, ListId};
use std::time::Duration;

const JOB: ListId = ListId(1);

/// Three machines, of which the first has just got a request that takes a minute.
fn with_request(seed: u64, prepare: impl FnOnce(&mut House)) -> House {
    let mut house = House::new(seed, 3);
    house.request_time = Some(secs(60));
    prepare(&mut house);
    house.run_for(secs(1));
    let keepers = [0, 1, 2].map(KeeperId).into();
    house.submit_with(JOB, 0, 1, house.ends_in(secs(10_000)), keepers);
    house
}

#[test]
fn a_request_of_a_machine_that_runs_none_is_new_at_the_next_one() {
    for seed in 0..20 {
        let mut house = with_request(seed, |house| {
            house.machines[0].is_drained = true;
            house.machines[1].is_drained = seed % 2 == 1;
            house.machines[0].is_leaving = seed % 4 >= 2;
        });
        house.run_for(secs(2));
        assert_eq!(
            house.starts,
            [(JOB, 1 + seed as usize % 2, true)],
            "seed {seed}"
        );
    }
}

#[test]
fn a_request_that_was_stopped_is_new_only_if_it_was_waiting() {
    for is_waiting in [false, true] {
        let mut house = with_request(1, |_| {});
        house.run_for(secs(2));
        let jobs = house.machines[0].jobs.as_mut().expect("it runs");
        assert!(jobs.set_waiting(JOB, 0, is_waiting));
        house.leave(&[0]);
        house.run_for(secs(2));
        assert_eq!(house.starts, [(JOB, 0, true), (JOB, 1, is_waiting)]);
    }
}

#[test]
fn no_request_is_new_twice_in_spite_of_random_faults() {
    let mut repeated = 0;
    for seed in 0..150 {
        let mut house = with_request(seed, |house| house.machines[0].is_drained = seed % 2 == 0);
        house.run_for(Duration::from_millis(seed * 3));
        // A machine whose disk is wiped or restored has forgotten what it has done, and its id does not show that.
        house.disks_forget = false;
        for _ in 0..60 {
            (0..3).for_each(|_| strike(&mut house));
            house.run_for(Duration::from_millis(300));
        }
        let new = house.starts.iter().filter(|(_, _, is_new)| *is_new);
        let new: Vec<usize> = new.map(|(_, place, _)| *place).collect();
        // A known limit: a machine without a copy stores no note that a later one runs the request. After a restart it can get a copy
        // while no process that knows of that run is left.
        let was_passed_over = matches!(new[..], [first, second]
            if second < first && !house.first_holders[&JOB].contains(&second));
        assert!(
            new.len() <= 1 || was_passed_over,
            "seed {seed}: {:?}",
            house.starts
        );
        repeated += usize::from(house.starts.len() > 1);
    }
    assert!(repeated > 30, "only {repeated} requests began again");
}

/// The machine that ran the request then has no free place, which makes the next one its runner.
#[test]
fn a_request_that_a_client_has_ended_does_not_begin_on_the_next_machine() {
    for end in [End::Cancelled, End::Deleted] {
        for seed in 0..200 {
            let mut house = with_request(seed, |_| {});
            house.run_for(secs(2));
            match seed % 2 {
                0 => house.machines[0].is_drained = true,
                _ => house.machines[0].has_room = false,
            }
            house.run_for(secs(3) + Duration::from_millis(seed * 7));
            house.end(0, JOB, end);
            house.run_for(secs(5));
            assert_eq!(house.starts, [(JOB, 0, true)], "{end:?}, seed {seed}");
        }
    }
}
