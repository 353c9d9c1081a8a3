//! The prompts that a server has got and not read yet, and how fast it reads. A server reads prompts in their order, so a further one
//! waits for this backlog. The first token of a stream shows that its prompt has been read.

use crate::ModelRequest;
use parking_lot::Mutex;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// The time for less text says more about the network than about the server.
const MIN_SAMPLE_BYTES: usize = 2 * 1_024;

/// How many samples are kept, for all models of a server together, and how many of them one model needs.
const MAX_SAMPLES: usize = 32;
const MIN_SAMPLES: usize = 4;

/// The prefills of one server.
#[derive(Debug, Default)]
pub(crate) struct Prefills(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    unread: BTreeMap<u64, Unread>,
    last_id: u64,
    /// The models and speeds of the last prefills, in bytes a second.
    samples: VecDeque<(String, u64)>,
}

#[derive(Debug)]
struct Unread {
    bytes: usize,
    /// When the server has probably read them, if the request is no stream and cannot show that.
    until: Option<Instant>,
}

/// A prompt in the backlog, until this is dropped.
#[derive(Debug)]
pub(crate) struct Prefill {
    prefills: Arc<Prefills>,
    id: u64,
    /// The model, the uncached bytes and the start, if the time will show the speed.
    sample: Option<(String, usize, Instant)>,
}

impl Prefills {
    /// The server gets a request whose prompt has so many `cached` and `new` bytes, as far as this node knows.
    pub(crate) fn begin(
        self: &Arc<Self>,
        request: &ModelRequest,
        cached: usize,
        new: usize,
    ) -> Prefill {
        let (mut state, now) = (self.0.lock(), Instant::now());
        let ahead = state.backlog(now);
        let speed = (!request.is_stream)
            .then(|| state.speed(&request.model))
            .flatten();
        let until =
            speed.map(|speed| now + Duration::from_secs_f64((ahead + new) as f64 / speed as f64));
        state.last_id += 1;
        let id = state.last_id;
        state.unread.insert(id, Unread { bytes: new, until });
        // The server may have got the earlier turns from another node, or before a restart of this one.
        let may_be_cached = request.conversation.has_answer() && cached < new;
        let is_sample = new >= MIN_SAMPLE_BYTES && ahead <= new / 4 && !may_be_cached;
        Prefill {
            prefills: Arc::clone(self),
            id,
            sample: is_sample.then(|| (request.model.clone(), new, now)),
        }
    }

    /// How many bytes the server still has to read.
    pub(crate) fn backlog(&self) -> usize {
        self.0.lock().backlog(Instant::now())
    }

    /// How many bytes the server reads in a second with this model. `None` until there are enough samples.
    pub(crate) fn speed(&self, model: &str) -> Option<u64> {
        self.0.lock().speed(model)
    }
}

impl State {
    fn backlog(&self, now: Instant) -> usize {
        let unread = self.unread.values();
        let unread = unread.filter(|it| it.until.is_none_or(|until| until > now));
        unread.map(|it| it.bytes).sum()
    }

    /// The upper quartile. Most errors make a sample too slow: the time to load the model, and the answer of a request that is no stream.
    fn speed(&self, model: &str) -> Option<u64> {
        let samples = self.samples.iter().filter(|(name, _)| name == model);
        let mut speeds: Vec<u64> = samples.map(|(_, speed)| *speed).collect();
        speeds.sort_unstable();
        (speeds.len() >= MIN_SAMPLES).then(|| speeds[speeds.len() - 1 - speeds.len() / 4])
    }
}

impl Prefill {
    /// The server has read the prompt.
    pub(crate) fn finish(mut self) {
        let Some((model, bytes, start)) = self.sample.take() else {
            return;
        };
        let seconds = start.elapsed().as_secs_f64().max(0.001);
        let samples = &mut self.prefills.0.lock().samples;
        if samples.len() == MAX_SAMPLES {
            samples.pop_front();
        }
        samples.push_back((model, ((bytes as f64 / seconds) as u64).max(1)));
    }
}

impl Drop for Prefill {
    fn drop(&mut self) {
        self.prefills.0.lock().unread.remove(&self.id);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;
    use tokio::time::sleep;

    const KIB: usize = 1_024;

    fn chat(model: &str, is_stream: bool, roles: &[&str]) -> ModelRequest {
        let messages: Vec<_> = roles
            .iter()
            .map(|role| json!({"role": role, "content": "hi"}))
            .collect();
        ModelRequest::chat(
            &json!({"model": model, "stream": is_stream, "messages": messages}).to_string(),
        )
    }

    async fn read(prefills: &Arc<Prefills>, request: &ModelRequest, kib: usize, seconds: u64) {
        let prefill = prefills.begin(request, 0, kib * KIB);
        sleep(Duration::from_secs(seconds)).await;
        prefill.finish();
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_server_does_not_look_fast_because_of_its_cache_or_another_model() {
        let prefills = Arc::default();
        for _ in 0..6 {
            read(
                &prefills,
                &chat("large", true, &["user", "assistant", "user"]),
                80,
                1,
            )
            .await;
            read(&prefills, &chat("small", true, &["user"]), 80, 1).await;
        }
        assert_eq!(prefills.speed("large"), None);
        // The first one loads the model, and the server has cached the last one.
        for seconds in [90, 40, 40, 40, 1] {
            read(&prefills, &chat("large", true, &["user"]), 10, seconds).await;
        }
        assert_eq!(
            ["large", "small"].map(|it| prefills.speed(it)),
            [Some(256), Some(81_920)]
        );
    }

    #[tokio::test(start_paused = true)]
    async fn a_request_that_is_no_stream_leaves_the_backlog_when_it_has_probably_been_read() {
        let (prefills, stream) = (Arc::default(), chat("m", true, &["user"]));
        for _ in 0..MIN_SAMPLES {
            read(&prefills, &stream, 10, 1).await;
        }
        let first = prefills.begin(&stream, 0, 20 * KIB);
        let _second = prefills.begin(&chat("m", false, &["user"]), 0, 30 * KIB);
        sleep(Duration::from_millis(4_900)).await;
        assert_eq!(prefills.backlog(), 50 * KIB);
        sleep(Duration::from_millis(200)).await;
        assert_eq!(prefills.backlog(), 20 * KIB);
        drop(first);
        assert_eq!(prefills.backlog(), 0);
    }
}
