//! What machines send each other, also to machines of the first release with batches.

use super::house::House;
use super::secs;
use maia::jobs::{Input, Jobs, KeeperId, ListId, Output, RunId, Terms};
use maia::{Instant, UnixTime};
use serde_json::{Value, json};
use wait::search_size;

/// The bytes a second between three machines, in the seconds `from..to` of a batch with 10,000 requests.
fn bytes_a_second(slots: usize, from: u64, to: u64) -> usize {
    let mut house = House::new(1, 3);
    house.slots = slots;
    house.submit(0, 10_000, house.ends_in(secs(86_400)));
    house.run_for(secs(from));
    house.message_bytes = Some(0);
    house.run_for(secs(to - from));
    house.message_bytes.unwrap_or_default() / (to - from) as usize
}

#[test]
#[allow(clippy::print_stdout, reason = "the manual has these figures")]
fn messages_stay_short_while_a_long_batch_runs() {
    let span = search_size(4, 20);
    for (slots, from, limit) in [(16, 0, 88_000), (16, 200, 88_000), (512, 0, 1_000_000)] {
        let bytes = bytes_a_second(slots, from, from + span);
        println!("{slots} slots, from second {from}: {bytes} bytes a second");
        assert!(bytes <= limit, "{slots} slots, from second {from}: {bytes}");
    }
}

const OLD: KeeperId = KeeperId(1);
const BATCH: ListId = ListId(7);
const WALL: UnixTime = UnixTime::from_unix_millis(0);

/// A new machine with one batch, whose only other member has the earlier release and has said that it has nothing.
fn beside_old_release(keepers: &[u64]) -> Jobs {
    let mut jobs = Jobs::new(KeeperId(2), RunId(2), Instant::START, WALL);
    let terms = Terms {
        lines: 2,
        ends: UnixTime::from_unix_millis(1_000_000),
        keepers: keepers.iter().copied().map(KeeperId).collect(),
    };
    for input in [
        Input::Members([OLD].into()),
        Input::List(BATCH, terms),
        from_old_release(&json!([])),
    ] {
        drop(jobs.handle(Instant::START, input));
    }
    jobs
}

fn from_old_release(lists: &Value) -> Input {
    let message =
        json!({"run": 1, "wall": 0, "has_room": true, "wants_answer": false, "lists": lists});
    let message = serde_json::from_str(&message.to_string()).expect("a message");
    Input::Receive { from: OLD, message }
}

fn sent_lists(outputs: &[Output]) -> Vec<Value> {
    let sent = outputs.iter().filter_map(|output| match output {
        Output::Send(_, message) => Some(serde_json::to_value(message).expect("JSON")),
        _ => None,
    });
    sent.map(|message| message["lists"].clone()).collect()
}

#[test]
fn a_machine_of_the_earlier_release_gets_and_gives_whole_states() {
    let mut jobs = beside_old_release(&[1, 2]);
    let terms = json!({"lines": 2, "ends": 1_000_000, "keepers": [1, 2]});
    let state = |results| json!([[7, {"terms": terms, "end": null, "results": results}]]);
    let outputs = jobs.handle(Instant::START, Input::Tick { wall: WALL });
    assert_eq!(sent_lists(&outputs), [state(json!({}))]);

    let results = json!({"0": {"is_failure": false, "run": 1}, "1": null});
    let outputs = jobs.handle(Instant::START, from_old_release(&state(results)));
    assert_eq!(outputs, [Output::CopyResults(BATCH, vec![0], OLD)]);
}

#[test]
fn a_machine_of_the_earlier_release_takes_over_no_batch() {
    assert_eq!(beside_old_release(&[2, 3]).replicas(BATCH), [KeeperId(2)]);
}
