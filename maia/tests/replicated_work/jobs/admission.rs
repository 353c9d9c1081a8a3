//! A client gets an id only for a batch that outlives the machine which gives it.

use super::house::House;
use super::secs;
use maia::jobs::{
    Admission, End, Input, Jobs, KeeperId, ListId, ListState, MAX_OBJECTS, MAX_UNFINISHED, Refusal,
    Results, RunId, Terms,
};
use maia::{Instant, UnixTime};
use std::time::Duration;

fn mesh(seed: u64, machines: u64) -> House {
    let mut house = House::new(seed, machines);
    house.run_for(secs(1));
    house
}

fn submit(house: &mut House) -> ListId {
    house.submit(0, 1, house.ends_in(secs(10_000)))
}

#[test]
fn a_machine_that_leaves_accepts_a_batch_only_when_two_others_have_it() {
    for seed in 0..20 {
        let mut house = mesh(seed, 4);
        house.machines[0].is_leaving = true;
        let batch = submit(&mut house);
        while house.jobs(0).get(batch).is_none()
            || house.jobs(0).admission(batch) == Admission::Pending
        {
            house.run_for(Duration::from_millis(1));
        }
        assert_eq!(house.jobs(0).admission(batch), Admission::Accepted);
        assert!(house.holders(batch).len() >= 3, "seed {seed}");
    }
}

#[test]
fn new_batches_do_not_prolong_a_handover() {
    let mut house = mesh(1, 3);
    submit(&mut house);
    house.run_for(secs(10));
    house.machines[0].is_leaving = true;
    for _ in 0..40 {
        submit(&mut house);
        house.run_for(Duration::from_millis(50));
    }
    assert!(house.jobs(0).is_handed_over());
}

#[test]
fn a_batch_is_refused_and_never_runs_if_the_other_machines_have_stopped_answering() {
    for is_leaving in [false, true] {
        let mut house = mesh(1, 3);
        house.machines[0].is_leaving = is_leaving;
        house.isolate(0);
        let batch = submit(&mut house);
        house.run_for(secs(7));
        let refusal = if is_leaving {
            Refusal::Leaving
        } else {
            Refusal::NoReplica
        };
        assert_eq!(house.jobs(0).admission(batch), Admission::Rejected(refusal));
        assert_eq!(house.jobs(0).check_admission(false), Err(refusal));
        house.cuts.clear();
        house.run_for(secs(30));
        assert_eq!(house.machines[0].disk.ends[&batch], End::Deleted);
        assert!(house.runs.is_empty());
    }
}

#[test]
fn a_machine_does_not_take_its_own_pause_for_the_silence_of_the_others() {
    let mut house = mesh(1, 2);
    // No answer arrives, and the other machine stays a member.
    house.cuts.insert((1, 0));
    submit(&mut house);
    house.run_for(secs(1));
    let paused = house.machines[0].jobs.take();
    house.run_for(secs(20));
    house.machines[0].jobs = paused;
    house.run_for(secs(2));
    assert_eq!(house.jobs(0).check_admission(false), Ok(()));
    house.run_for(secs(4));
    assert_eq!(
        house.jobs(0).check_admission(false),
        Err(Refusal::NoReplica)
    );
}

#[test]
fn one_copy_is_enough_when_the_other_machines_are_dead_or_full() {
    let mut house = mesh(1, 2);
    house.machines[1].has_room = false;
    let batch = submit(&mut house);
    house.run_for(secs(2));
    assert_eq!(house.jobs(0).admission(batch), Admission::Accepted);

    house.kill(1);
    house.run_for(secs(30));
    assert_eq!(house.jobs(0).check_admission(true), Err(Refusal::NoReplica));
    assert_eq!(house.jobs(0).check_admission(false), Ok(()));
    let batch = submit(&mut house);
    house.run_for(secs(2));
    assert_eq!(house.jobs(0).admission(batch), Admission::Accepted);
    assert_eq!(house.jobs(0).unreplicated().len(), 2);
}

#[test]
fn a_batch_whose_client_waits_no_longer_is_deleted() {
    let mut house = mesh(1, 2);
    house.isolate(0);
    let batch = submit(&mut house);
    house.run_for(secs(1));
    house.input(0, Input::Reject(batch));
    house.run_for(secs(1));
    house.cuts.clear();
    house.run_for(secs(30));
    assert!(house.runs.is_empty() && house.jobs(1).is_deleted(batch));
}

#[test]
fn a_machine_at_a_limit_refuses_new_batches() {
    let (me, wall) = (KeeperId(1), UnixTime::from_unix_millis(0));
    for (lines, limit, refusal) in [
        (1, MAX_UNFINISHED, Refusal::TooManyUnfinished),
        (0, MAX_OBJECTS, Refusal::TooManyObjects),
    ] {
        let mut jobs = Jobs::new(me, RunId(1), Instant::START, wall);
        let state = ListState {
            terms: Terms {
                lines,
                ends: UnixTime::from_unix_millis(1_000_000),
                keepers: vec![me; 3],
            },
            end: None,
            results: Results::default(),
        };
        drop(jobs.handle(Instant::START, Input::Places(1)));
        for id in 0..limit {
            assert_eq!(jobs.check_admission(false), Ok(()));
            jobs.restore(Instant::START, ListId(id as u128), state.clone(), true);
        }
        assert_eq!(jobs.check_admission(false), Err(refusal));
    }
}
