//! The prompts that a server has got and not read yet, and how fast it reads. A server mostly reads prompts in their order, so a further one
//! waits for this backlog. The first token of a stream shows that its prompt has been read.

use crate::ModelRequest;
use parking_lot::Mutex;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// The time for less text says more about the network than about the server.
const MIN_SAMPLE_BYTES: usize = 2 * 1_024;

/// So does a shorter time.
const MIN_EXACT_TIME: Duration = Duration::from_millis(20);

/// Other prompts of up to a quarter of its length do not spoil a sample: a server counts as slow
/// only at half the speed.
const OTHER_TEXT_DIVISOR: usize = 4;

/// Samples that took less together may show only a short pause of the machine.
const MIN_TOTAL_TIME: Duration = Duration::from_millis(500);

/// How many samples of first turns are kept, and how many of later ones, for all models of a server together.
const MAX_SAMPLES: usize = 32;

/// How many whole answers of one model give a speed.
const MIN_SAMPLES: usize = 4;

/// A speed is old after so many times the time of its last samples together. So a server that stays slow is tested less and less often,
/// and spends at most a tenth of its time on tests.
const AGE_FACTOR: u32 = 10;
const AGE_SAMPLES: usize = 8;

/// A request that is no stream may have been read long ago. So much of such text does not count: avoiding it loses more
/// cached prompts than it saves time.
const IGNORED_GUESS_BYTES: usize = 16 * 1_024;

/// The prefills of one server.
#[derive(Debug, Default)]
pub(crate) struct Prefills(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    unread: BTreeMap<u64, Unread>,
    /// When the server has begun with the oldest of these.
    reading_since: Option<Instant>,
    last_id: u64,
    /// The new text of all prompts so far.
    received_bytes: u64,
    samples: VecDeque<Sample>,
}

/// How fast a server reads prompts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Speed {
    pub(crate) bytes_per_second: u64,
    /// Otherwise the server is at least so fast.
    pub(crate) is_exact: bool,
}

/// The time from a request to its first output.
#[derive(Debug)]
struct Sample {
    model: String,
    bytes: usize,
    start: Instant,
    time: Duration,
    /// Whether the server has done nothing else in that time, such as loading the model or writing the whole answer.
    is_only_reading: bool,
    /// Later turns can be far off: the server may have cached its own last answer, or have lost the earlier turns.
    is_first_turn: bool,
}

impl Sample {
    fn speed(&self) -> Speed {
        let seconds = self.time.max(MIN_EXACT_TIME).as_secs_f64();
        Speed {
            bytes_per_second: ((self.bytes as f64 / seconds) as u64).max(1),
            is_exact: self.is_only_reading && self.time >= MIN_EXACT_TIME,
        }
    }
}

#[derive(Debug)]
struct Unread {
    bytes: usize,
    is_stream: bool,
    speed: Option<Speed>,
    /// When the server has probably read them, if the request is no stream and cannot show that.
    until: Option<Instant>,
}

/// A prompt in the backlog, until this is dropped.
#[derive(Debug)]
pub(crate) struct Prefill {
    prefills: Arc<Prefills>,
    id: u64,
    /// [`State::received_bytes`] with this prompt. `None` if no later one can come first.
    received_bytes: Option<u64>,
    /// `None` if the time will say nothing about the speed.
    sample: Option<Sample>,
}

impl Prefills {
    /// The server gets a request whose prompt has so many `cached` and `new` bytes, as far as this node knows. `may_wait` says that the
    /// server may not begin at once, because it must load the model or has no free slot.
    pub(crate) fn begin(
        self: &Arc<Self>,
        request: &ModelRequest,
        cached: usize,
        new: usize,
        may_wait: bool,
    ) -> Prefill {
        let (mut state, now) = (self.0.lock(), Instant::now());
        let ahead: usize = state.unread(now).map(|it| it.bytes).sum();
        let speed = state.speed(&request.model);
        let until = speed.filter(|_| !request.is_stream).map(|speed| {
            now + Duration::from_secs_f64((ahead + new) as f64 / speed.bytes_per_second as f64)
        });
        state.last_id += 1;
        state.received_bytes += new as u64;
        let id = state.last_id;
        let unread = Unread {
            bytes: new,
            is_stream: request.is_stream,
            speed: speed.filter(|_| !may_wait),
            until,
        };
        if state.unread.is_empty() {
            state.reading_since = Some(now);
        }
        state.unread.insert(id, unread);
        // The server may have got the earlier turns from another node, or before a restart of this one.
        let may_be_cached = request.conversation.has_answer() && cached < new;
        let is_sample =
            new >= MIN_SAMPLE_BYTES && ahead <= new / OTHER_TEXT_DIVISOR && !may_be_cached;
        Prefill {
            prefills: Arc::clone(self),
            id,
            received_bytes: Some(state.received_bytes),
            sample: is_sample.then(|| Sample {
                model: request.model.clone(),
                bytes: new,
                start: now,
                time: Duration::ZERO,
                is_only_reading: request.is_stream && !may_wait,
                is_first_turn: !request.conversation.has_answer(),
            }),
        }
    }

    /// How many bytes the server still has to read.
    pub(crate) fn backlog(&self) -> usize {
        let (mut known, mut guessed) = (0, 0_usize);
        let state = self.0.lock();
        for unread in state.unread(Instant::now()) {
            if unread.is_stream {
                known += unread.bytes;
            } else {
                guessed += unread.bytes;
            }
        }
        known - state.progress().unwrap_or(0) + guessed.saturating_sub(IGNORED_GUESS_BYTES)
    }

    /// How fast the server reads with this model. `None` until there are enough samples.
    pub(crate) fn speed(&self, model: &str) -> Option<Speed> {
        self.0.lock().speed(model)
    }

    /// Whether that was measured so long ago that it may have changed, for example because another program no longer uses the GPU.
    pub(crate) fn is_speed_old(&self, model: &str) -> bool {
        self.0.lock().is_old(model, Instant::now())
    }

    /// The server was away, and may have other settings now.
    pub(crate) fn forget_speeds(&self) {
        self.0.lock().samples.clear();
    }
}

impl State {
    fn unread(&self, now: Instant) -> impl Iterator<Item = &Unread> {
        self.unread
            .values()
            .filter(move |it| it.until.is_none_or(|until| until > now))
    }

    /// How many bytes of the oldest prompt the server has probably read, if it is a stream. The last eighth counts until its first token.
    fn progress(&self) -> Option<usize> {
        let oldest = self.unread.values().next().filter(|it| it.is_stream)?;
        let read =
            self.reading_since?.elapsed().as_secs_f64() * oldest.speed?.bytes_per_second as f64;
        Some((read as usize).min(oldest.bytes / 8 * 7))
    }

    fn is_old(&self, model: &str, now: Instant) -> bool {
        let last = self.samples.iter().rev().filter(|it| it.model == model);
        let total: Duration = last.clone().take(AGE_SAMPLES).map(|it| it.time).sum();
        let end = last.map(|it| it.start + it.time).next();
        end.is_some_and(|end| now.saturating_duration_since(end) > AGE_FACTOR * total)
    }

    /// Removes the samples of a model if they are old, and a `new` one shows that the server is at least twice as fast now.
    fn remove_outdated(&mut self, new: &Sample) {
        let is_slower = |old: Speed| old.bytes_per_second <= new.speed().bytes_per_second / 2;
        if self.is_old(&new.model, new.start) && self.speed(&new.model).is_some_and(is_slower) {
            self.samples.retain(|it| it.model != new.model);
        }
    }

    /// The median of the samples that show only reading, of first turns if possible. Without any, the upper quartile of the others, which are
    /// all too slow.
    fn speed(&self, model: &str) -> Option<Speed> {
        let mut samples: Vec<_> = self.samples.iter().filter(|it| it.model == model).collect();
        samples.sort_by_cached_key(|it| it.speed().bytes_per_second);
        let (reading, others): (Vec<_>, Vec<_>) =
            samples.into_iter().partition(|it| it.is_only_reading);
        let first_turns: Vec<_> = reading
            .iter()
            .copied()
            .filter(|it| it.is_first_turn)
            .collect();
        if let Some(speed) = median(&first_turns).or_else(|| median(&reading)) {
            return Some(speed);
        }
        (others.len() >= MIN_SAMPLES).then(|| others[others.len() - 1 - others.len() / 4].speed())
    }
}

/// The speed by `samples` in the order of their speeds.
fn median(samples: &[&Sample]) -> Option<Speed> {
    let mut speed = samples.get(samples.len() / 2)?.speed();
    speed.is_exact &= samples.iter().map(|it| it.time).sum::<Duration>() >= MIN_TOTAL_TIME;
    Some(speed)
}

impl Prefill {
    /// Adds `bytes` that the server may have to read too. They do not count for its speed, which would seem too high if they are cached.
    pub(crate) fn add_to_backlog(&self, bytes: usize) {
        let mut state = self.prefills.0.lock();
        if let Some(unread) = state.unread.get_mut(&self.id) {
            unread.bytes += bytes;
        }
    }

    /// The server reads no later prompt before this one.
    pub(crate) fn set_in_order(&mut self) {
        self.received_bytes = None;
    }

    /// The first output has come. `is_buffered` says that the server may have written for long before it sent that.
    pub(crate) fn finish(mut self, is_buffered: bool) {
        let Some(mut sample) = self.sample.take() else {
            return;
        };
        sample.time = sample.start.elapsed();
        let mut state = self.prefills.0.lock();
        // llama.cpp reads prompts in the order of its slots, so a later one can come first.
        let mut later_bytes = self
            .received_bytes
            .map_or(0, |before| state.received_bytes - before);
        // A stream without a token has not come first. In bursts, each prompt has such a later one.
        for (_, later) in state.unread.range(self.id + 1..) {
            if later.is_stream {
                later_bytes = later_bytes.saturating_sub(later.bytes as u64);
            }
        }
        let may_have_waited = later_bytes > (sample.bytes / OTHER_TEXT_DIVISOR) as u64;
        sample.is_only_reading &= !is_buffered && !may_have_waited;
        state.remove_outdated(&sample);
        let samples = &mut state.samples;
        let is_alike = |other: &Sample| other.is_first_turn == sample.is_first_turn;
        if samples.iter().filter(|it| is_alike(it)).count() == MAX_SAMPLES
            && let Some(oldest) = samples.iter().position(is_alike)
        {
            samples.remove(oldest);
        }
        samples.push_back(sample);
    }
}

impl Drop for Prefill {
    fn drop(&mut self) {
        let mut state = self.prefills.0.lock();
        if state.unread.keys().next() == Some(&self.id) {
            state.reading_since = Some(Instant::now());
        }
        state.unread.remove(&self.id);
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
        let prefill = prefills.begin(request, 0, kib * KIB, false);
        sleep(Duration::from_secs(seconds)).await;
        prefill.finish(false);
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
            ["large", "small"].map(|it| Some(prefills.speed(it)?.bytes_per_second)),
            [Some(256), Some(81_920)]
        );
    }

    #[tokio::test(start_paused = true)]
    async fn an_old_match_is_in_the_backlog_but_does_not_make_a_server_look_fast() {
        let prefills = Arc::<Prefills>::default();
        let prefill = prefills.begin(&chat("m", true, &["user"]), 900 * KIB, 80 * KIB, false);
        prefill.add_to_backlog(900 * KIB);
        assert_eq!(prefills.backlog(), 980 * KIB);
        sleep(Duration::from_secs(1)).await;
        prefill.finish(false);
        let speed = prefills.speed("m").map(|it| it.bytes_per_second);
        assert_eq!((speed, prefills.backlog()), (Some(81_920), 0));
    }

    #[tokio::test(start_paused = true)]
    async fn a_request_that_is_no_stream_leaves_the_backlog_when_it_has_probably_been_read() {
        let (prefills, stream) = (Arc::default(), chat("m", true, &["user"]));
        for _ in 0..MIN_SAMPLES {
            read(&prefills, &stream, 10, 1).await;
        }
        // Nothing is known of its progress, because it may wait.
        let first = prefills.begin(&stream, 0, 20 * KIB, true);
        let _second = prefills.begin(&chat("m", false, &["user"]), 0, 30 * KIB, false);
        sleep(Duration::from_millis(4_900)).await;
        assert_eq!(prefills.backlog(), 50 * KIB - IGNORED_GUESS_BYTES);
        sleep(Duration::from_millis(200)).await;
        assert_eq!(prefills.backlog(), 20 * KIB);
        drop(first);
        assert_eq!(prefills.backlog(), 0);
    }

    #[tokio::test(start_paused = true)]
    async fn the_backlog_shrinks_while_the_server_reads_one_prompt_after_the_other() {
        let (prefills, stream) = (Arc::default(), chat("m", true, &["user"]));
        read(&prefills, &stream, 10, 1).await;
        let [first, _second] = [80, 40].map(|kib| prefills.begin(&stream, 0, kib * KIB, false));
        for (seconds, kib) in [(0, 120), (3, 90), (60, 50)] {
            sleep(Duration::from_secs(seconds)).await;
            assert_eq!(prefills.backlog(), kib * KIB);
        }
        first.finish(false);
        sleep(Duration::from_secs(1)).await;
        assert_eq!(prefills.backlog(), 30 * KIB);
    }

    #[tokio::test(start_paused = true)]
    async fn a_short_backlog_counts_only_if_streams_show_it() {
        let prefills = Arc::<Prefills>::default();
        let mut open = Vec::new();
        for (is_stream, expected) in [(false, 0), (true, 7), (false, 7), (false, 12)] {
            open.push(prefills.begin(&chat("m", is_stream, &["user"]), 0, 7 * KIB, false));
            assert_eq!(prefills.backlog(), expected * KIB);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn whole_answers_give_only_a_minimum_and_a_single_stream_gives_the_speed() {
        let prefills = Arc::default();
        for _ in 0..MIN_SAMPLES {
            read(&prefills, &chat("m", false, &["user"]), 8, 8).await;
        }
        let speed = || {
            prefills
                .speed("m")
                .map(|it| (it.bytes_per_second, it.is_exact))
        };
        assert_eq!(speed(), Some((1_024, false)));
        read(&prefills, &chat("m", true, &["user"]), 8, 2).await;
        assert_eq!(speed(), Some((4_096, true)));
    }

    #[tokio::test(start_paused = true)]
    async fn a_speed_ages_more_slowly_with_each_sample_that_confirms_it() {
        let (prefills, stream) = (Arc::<Prefills>::default(), chat("m", true, &["user"]));
        for samples in [1, 2, 3, 4, 5, 6, 7, 8, 8] {
            read(&prefills, &stream, 8, 4).await;
            sleep(Duration::from_secs(40 * samples)).await;
            assert!(!prefills.is_speed_old("m"));
            sleep(Duration::from_secs(1)).await;
            assert!(prefills.is_speed_old("m"));
        }
        read(&prefills, &stream, 8, 1).await;
        assert_eq!(
            prefills.speed("m").map(|it| it.bytes_per_second),
            Some(8 * 1_024)
        );
    }

    #[tokio::test(start_paused = true)]
    async fn later_turns_give_the_speed_only_without_first_turns() {
        for (first_turns, expected) in [(0, 8_192), (2, 2_048)] {
            let prefills = Arc::<Prefills>::default();
            for _ in 0..first_turns {
                read(&prefills, &chat("m", true, &["user"]), 8, 4).await;
            }
            // Most of the new text is the last answer, which the server has cached.
            let later = chat("m", true, &["user", "assistant", "user"]);
            for _ in 0..2 * MAX_SAMPLES {
                let prefill = prefills.begin(&later, 40 * KIB, 8 * KIB, false);
                sleep(Duration::from_secs(1)).await;
                prefill.finish(false);
            }
            assert_eq!(
                prefills.speed("m").map(|it| it.bytes_per_second),
                Some(expected)
            );
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_wait_for_a_later_prompt_is_no_sample() {
        for (later_kib, expected) in [(2, Some(1_024)), (3, None)] {
            let prefills = Arc::<Prefills>::default();
            let stream = chat("m", true, &["user"]);
            let first = prefills.begin(&stream, 0, 8 * KIB, false);
            read(&prefills, &stream, later_kib, 8).await;
            first.finish(false);
            assert_eq!(
                prefills.speed("m").map(|speed| speed.bytes_per_second),
                expected
            );
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_later_prompt_that_is_still_unread_spoils_no_sample() {
        let prefills = Arc::<Prefills>::default();
        let stream = chat("m", true, &["user"]);
        let first = prefills.begin(&stream, 0, 8 * KIB, false);
        let _later = prefills.begin(&stream, 0, 8 * KIB, false);
        sleep(Duration::from_secs(8)).await;
        first.finish(false);
        assert_eq!(prefills.speed("m").map(|it| it.is_exact), Some(true));
    }

    #[tokio::test(start_paused = true)]
    async fn a_short_pause_does_not_make_a_server_slow() {
        let prefills = Arc::<Prefills>::default();
        for is_exact in [false, false, true] {
            let prefill = prefills.begin(&chat("m", true, &["user"]), 0, 8 * KIB, false);
            sleep(Duration::from_millis(200)).await;
            prefill.finish(false);
            assert_eq!(prefills.speed("m").map(|it| it.is_exact), Some(is_exact));
        }
    }
}
