//! The records of the requests that clients have sent to this node. They stay in memory, and have no text of a prompt, an answer or an error.

mod copy;
mod log_line;
mod recorder;
mod tokens;

pub use recorder::{AttemptChoice, AttemptRecorder, Recorder, WaitGuard};

use astromesh_core::api::{RequestFilter, RequestOutcome, RequestRecord};
use astromesh_core::deletion::tombstones::Tombstones;
use parking_lot::Mutex;
use std::collections::{BTreeMap, VecDeque};

/// How many requests are kept after their end, and how many that failed or were slow beside them.
const RECENT: usize = 1_000;
const NOTABLE: usize = 200;

/// A stream is slow if its first output takes so long, and any other answer if all of it does.
const SLOW_FIRST_TOKEN_MS: u32 = 5_000;
const SLOW_ANSWER_MS: u32 = 30_000;

/// The open and the recent requests of a node.
#[derive(Debug, Default)]
pub struct RequestRecords(Mutex<Records>);

/// Each request has a number, in the order of arrival.
#[derive(Debug, Default)]
struct Records {
    next: u64,
    open: BTreeMap<u64, Recorder>,
    recent: VecDeque<(u64, RequestRecord)>,
    notable: VecDeque<(u64, RequestRecord)>,
    /// The clients whose records were deleted.
    deleted: Tombstones,
}

impl RequestRecords {
    /// Lists a request as open, and returns its number.
    pub fn open(&self, recorder: &Recorder) -> u64 {
        let mut records = self.0.lock();
        let number = records.next;
        records.next += 1;
        records.open.insert(number, recorder.clone());
        number
    }

    /// Removes the open request with this number, and keeps no record of it.
    pub fn discard(&self, number: u64) {
        self.0.lock().open.remove(&number);
    }

    /// The request with this number has ended.
    pub fn close(&self, number: u64) {
        let mut records = self.0.lock();
        // Its client may have been deleted.
        let Some(recorder) = records.open.remove(&number) else {
            return;
        };
        if recorder.is(is_notable) {
            keep(&mut records.notable, NOTABLE, number, &recorder);
        }
        keep(&mut records.recent, RECENT, number, &recorder);
    }

    /// The requests that pass the filter, the latest first, without its limit. `node` is the name of this node.
    pub fn list(&self, node: &str, filter: &RequestFilter) -> Vec<RequestRecord> {
        let (open, mut all): (_, BTreeMap<u64, RequestRecord>) = {
            let records = self.0.lock();
            let ended = records.recent.iter().chain(&records.notable).cloned();
            (records.open.clone(), ended.collect())
        };
        for (number, recorder) in open {
            all.insert(number, recorder.record());
        }
        let mut requests: Vec<_> = all.into_values().rev().collect();
        for request in &mut requests {
            node.clone_into(&mut request.node);
        }
        requests.retain(|request| filter.matches(request));
        requests
    }

    /// Deletes the records of the clients whose tombstones are new to this node.
    pub fn delete(&self, tombstones: Tombstones) {
        let mut records = self.0.lock();
        let new = records.deleted.merge(tombstones.of_clients());
        if new.is_empty() {
            return;
        }
        let stays =
            |request: &RequestRecord| !new.deletes_requests_of(&request.client.as_str().into());
        records.open.retain(|_, recorder| recorder.is(stays));
        records.recent.retain(|(_, request)| stays(request));
        records.notable.retain(|(_, request)| stays(request));
    }
}

fn is_notable(request: &RequestRecord) -> bool {
    let is_slow = match (request.first_token_ms, request.outcome) {
        (Some(first_token_ms), _) => first_token_ms >= SLOW_FIRST_TOKEN_MS,
        (None, RequestOutcome::Abandoned) => request.total_ms >= SLOW_FIRST_TOKEN_MS,
        (None, _) => request.total_ms >= SLOW_ANSWER_MS,
    };
    is_slow || request.outcome == RequestOutcome::Failed
}

/// Adds an ended request to a list. In a full one, it takes over the memory of the oldest.
fn keep(
    list: &mut VecDeque<(u64, RequestRecord)>,
    capacity: usize,
    number: u64,
    recorder: &Recorder,
) {
    let oldest = if list.len() == capacity {
        list.pop_front()
    } else {
        None
    };
    let (_, mut request) = oldest.unwrap_or_default();
    recorder.copy_to(&mut request);
    list.push_back((number, request));
}

#[cfg(test)]
mod tests {
    use super::*;
    use astromesh_core::api::RecordedChoice;
    use std::time::Duration;
    use tokio::time::{Instant, sleep};

    async fn add(records: &RequestRecords, id: &str, seconds: u64, outcome: RequestOutcome) {
        let recorder = Recorder::new(id, "/v1/chat/completions", Instant::now());
        let number = records.open(&recorder);
        sleep(Duration::from_secs(seconds)).await;
        recorder.end(outcome);
        records.close(number);
    }

    #[tokio::test(start_paused = true)]
    async fn a_busy_node_keeps_the_requests_that_failed_or_were_slow() {
        let records = RequestRecords::default();
        add(&records, "quick", 29, RequestOutcome::Success).await;
        add(&records, "slow", 30, RequestOutcome::Success).await;
        add(&records, "failed", 0, RequestOutcome::Failed).await;
        for _ in 0..RECENT {
            add(&records, "later", 0, RequestOutcome::Success).await;
        }
        let ids = || {
            records
                .list("n", &RequestFilter::default())
                .into_iter()
                .map(|request| request.id)
        };
        assert_eq!(ids().skip(RECENT).collect::<Vec<_>>(), ["failed", "slow"]);
        for _ in 0..RECENT + NOTABLE {
            add(&records, "flood", 0, RequestOutcome::Failed).await;
        }
        assert_eq!(ids().count(), RECENT);
    }

    #[tokio::test(start_paused = true)]
    async fn a_record_keeps_nothing_of_the_one_whose_place_it_takes() {
        let (records, node) = (RequestRecords::default(), "n".parse().expect("an id"));
        let choice = RecordedChoice {
            reason: "it is idle".to_owned(),
            costs: vec![Default::default()],
        };
        let mut expected = Vec::new();
        for number in 0..2 * RECENT {
            let recorder = Recorder::new(&number.to_string(), "/", Instant::now());
            for attempt in 0..number % 3 {
                recorder.begin_attempt(&node, "n", None);
                if number % 7 > attempt {
                    recorder.set_client("ana");
                    recorder.begin_server("vllm", (number % 11 > 4).then(|| choice.clone()));
                    recorder.end_server(&"refused".into());
                }
            }
            let place = records.open(&recorder);
            recorder.end(RequestOutcome::Success);
            records.close(place);
            expected.push(recorder.record());
        }
        expected.reverse();
        assert!(records.list("", &RequestFilter::default()) == expected[..RECENT]);
    }
}
