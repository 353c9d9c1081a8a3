//! What a client has seen at one machine does not turn back at the next one.

use super::house::House;
use super::secs;
use maia::jobs::{End, Freshness, Input, ListId, Spread};
use std::time::Duration;

/// What a client is told of a batch at a machine now: whether it is complete. `None` if the client waits, or is forwarded.
fn read(house: &mut House, place: usize, batch: ListId) -> Option<bool> {
    let jobs = house.machines[place].jobs.as_ref()?;
    jobs.get(batch)?;
    match jobs.freshness(house.now, batch) {
        Freshness::Current => return Some(jobs.is_complete(batch)),
        Freshness::Unknown => house.input(place, Input::Compare(batch)),
        Freshness::Behind | Freshness::Deleted => {}
    }
    None
}

#[test]
fn a_completed_request_is_never_in_progress_again_while_machines_restart() {
    for seed in 0..40 {
        let mut house = House::new(seed, 3);
        house.run_for(secs(1));
        let batch = house.submit(0, 1, house.ends_in(secs(10_000)));
        house.run_for(Duration::from_millis(250));
        let (mut was_complete, mut last) = (false, [None; 3]);
        for step in 0..1_200 {
            // One machine is off at a time, and the last 10 s are calm.
            let place = step / 300 % 3;
            match step % 300 {
                0 if step < 900 => house.kill(place),
                250 if step < 900 => house.start(place),
                _ => {}
            }
            house.run_for(Duration::from_millis(33));
            for (place, last) in last.iter_mut().enumerate() {
                *last = read(&mut house, place, batch);
                assert!(
                    !was_complete || *last != Some(false),
                    "seed {seed}, step {step}"
                );
                was_complete |= *last == Some(true);
            }
        }
        assert_eq!(last, [Some(true); 3], "seed {seed}");
    }
}

#[test]
fn a_finished_batch_stays_complete_while_a_returning_replica_catches_up() {
    let mut house = House::new(1, 2);
    house.run_for(secs(1));
    let batch = house.submit(0, 20, house.ends_in(secs(10_000)));
    house.run_for(secs(1));
    house.kill(1);
    house.run_for(secs(100));
    house.start(1);
    for _ in 0..300 {
        assert!(house.jobs(0).is_complete(batch));
        house.run_for(Duration::from_millis(10));
    }
    assert!(house.jobs(1).is_complete(batch));
}

#[test]
fn a_machine_that_was_paused_asks_before_it_answers() {
    let mut house = House::new(1, 2);
    house.run_for(secs(1));
    let batch = house.submit(0, 0, house.ends_in(secs(10_000)));
    house.run_for(secs(10));
    let paused = house.machines[1].jobs.take();
    house.end(0, batch, End::Deleted);
    house.run_for(secs(8));
    let spread = house.jobs(0).spread_of_end(batch, End::Deleted);
    let silent = Spread {
        silent: 1,
        ..Spread::default()
    };
    assert!(spread == silent && !spread.is_confirmed(), "{spread:?}");
    house.machines[1].jobs = paused;
    for _ in 0..200 {
        assert_eq!(read(&mut house, 1, batch), None);
        house.run_for(Duration::from_millis(10));
    }
    assert!(house.jobs(1).is_deleted(batch));
    assert!(
        house
            .jobs(0)
            .spread_of_end(batch, End::Deleted)
            .is_confirmed()
    );
}
