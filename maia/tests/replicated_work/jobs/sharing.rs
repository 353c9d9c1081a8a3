//! Machines with a concurrency limit share a backlog of jobs.

use super::house::House;
use super::{assert_complete, secs};
use std::time::Duration;

const JOBS: usize = 60;

/// Six machines with two places each. The first `early` ones get all jobs before the others start.
fn with_backlog(seed: u64, early: usize) -> House {
    let mut house = House::new(seed, 6);
    (house.has_limit, house.slots) = (true, 2);
    house.request_time = Some(secs(10));
    (0..6).for_each(|place| house.kill(place));
    (0..early).for_each(|place| house.start(place));
    house.run_for(secs(1));
    for job in 0..JOBS {
        house.submit(job % early, 1, house.ends_in(secs(10_000)));
        house.run_for(Duration::from_millis(20));
    }
    house.run_for(secs(1));
    house
}

#[test]
fn members_that_join_later_share_a_backlog_within_their_limits() {
    for (seed, early) in [(1, 1), (2, 3)] {
        let mut house = with_backlog(seed, early);
        (early..6).for_each(|place| house.start(place));
        // Twelve places need 50 s, and the first machines alone at least 100 s.
        for _ in 0..700 {
            house.run_for(Duration::from_millis(100));
            assert!((0..6).all(|place| house.jobs(place).count_claims() <= 2));
        }
        let open: Vec<_> = (0..6).map(|it| house.jobs(it).open_lists().len()).collect();
        assert_eq!(open, [0; 6], "{early} machines at first");
        assert_eq!((house.starts.len(), house.repeated()), (JOBS, 0));
        assert_complete(&mut house, seed);
    }
}

#[test]
fn a_backlog_runs_in_its_order() {
    for seed in 0..10 {
        let mut house = with_backlog(seed, 1);
        house.run_for(secs(400));
        let starts = house.starts.iter();
        let ends: Vec<_> = starts.map(|(id, ..)| house.lists[id].terms.ends).collect();
        assert_eq!(ends.len(), JOBS, "seed {seed}");
        // The first jobs find a free place and do not wait. They start in the order in which the disk has stored them.
        let backlog = &ends[house.slots..];
        assert!(backlog.is_sorted(), "seed {seed}: {backlog:?}");
    }
}

#[test]
fn the_jobs_of_a_dead_member_do_not_exceed_the_limit_of_the_others() {
    let mut house = with_backlog(1, 3);
    house.kill(0);
    for _ in 0..200 {
        house.run_for(secs(1));
        assert!((1..3).all(|place| house.jobs(place).count_claims() <= 2));
    }
    assert_eq!(house.jobs(1).open_lists().len(), 0);
    assert!(house.repeated() <= 2 && house.failed.is_empty());
}
