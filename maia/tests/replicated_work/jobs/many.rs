//! Machines that store many batches.

use super::house::House;
use super::secs;
use maia::jobs::{End, Freshness, Input, KeeperId, ListId, Terms};
use std::time::Duration;

/// Many times as many as one message has.
const COUNT: u128 = 10_500;

/// Two machines that have just started with so many files, of which each second one is deleted.
fn with_many_files() -> House {
    let mut house = House::new(1, 2);
    let terms = Terms {
        lines: 0,
        ends: house.ends_in(secs(1_000_000)),
        keepers: [0, 1].map(KeeperId).into(),
    };
    for place in 0..2 {
        house.kill(place);
        let disk = &mut house.machines[place].disk;
        disk.lists = (0..COUNT).map(|id| (ListId(id), terms.clone())).collect();
        let deleted = (0..COUNT).step_by(2);
        disk.ends = deleted.map(|id| (ListId(id), End::Deleted)).collect();
    }
    house.machines[1].disk.ends.insert(LAST, End::Deleted);
    (0..2).for_each(|place| house.start(place));
    house
}

/// The file that the review comes to last. Only the second machine knows that it is deleted.
const LAST: ListId = ListId(COUNT - 1);

#[test]
fn finished_batches_cost_nothing_after_the_start() {
    let mut house = with_many_files();
    house.run_for(Duration::from_millis(150));
    assert_eq!(house.jobs(0).freshness(house.now, LAST), Freshness::Unknown);
    house.input(0, Input::Compare(LAST));
    house.run_for(Duration::from_millis(300));
    assert_eq!(house.jobs(0).freshness(house.now, LAST), Freshness::Deleted);

    let batch = house.submit(0, 1, house.ends_in(secs(10_000)));
    house.run_for(secs(1));
    assert_eq!(
        house.holders(batch),
        [0, 1],
        "it does not wait for the review"
    );
    house.run_for(secs(20));
    assert_eq!(house.jobs(0).unreplicated().len(), 0);

    house.message_bytes = Some(0);
    house.run_for(secs(20));
    assert_eq!(house.message_bytes, Some(0));
    let time = house.leave(&[0]);
    let bytes = house.message_bytes.unwrap_or_default();
    assert!(time < secs(1) && bytes < 300_000, "{time:?}, {bytes} bytes");
}

#[test]
#[ignore = "slow"]
fn a_new_job_makes_the_scheduler_examine_no_other_open_job() {
    const OPEN: usize = 300;
    const NEW: u64 = 20;
    for (has_limit, slots) in [(false, 1_000), (true, 2), (true, 1_000)] {
        let mut house = House::new(1, 3);
        house.has_limit = has_limit;
        house.slots = slots;
        house.request_time = Some(secs(1_000));
        (0..3).for_each(|place| house.kill(place));
        (0..3).for_each(|place| house.start(place));
        for job in 0..OPEN {
            house.submit(job % 3, 1, house.ends_in(secs(10_000)));
            house.run_for(Duration::from_millis(50));
        }
        house.run_for(secs(10));
        let before = house.jobs(0).count_examinations();
        for _ in 0..NEW {
            house.submit(0, 1, house.ends_in(secs(10_000)));
            house.run_for(Duration::from_millis(50));
        }
        assert!(house.jobs(0).open_lists().len() > OPEN);
        // The heartbeat of this second examines each job.
        let examinations = house.jobs(0).count_examinations() - before;
        assert!(examinations < OPEN as u64 + 50 * NEW, "{examinations}");
    }
}
