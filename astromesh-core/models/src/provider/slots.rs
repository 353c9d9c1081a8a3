//! How many requests a model server gets at once. Further ones wait on this node, in a fair order. Inside the server, one client with
//! many requests would be in front of everybody else.
//!
//! The settings or the server may say the number. Public services, vLLM and SGLang begin each request at once. For others the node finds out
//! whether more at once bring more answers: for Ollama as soon as requests wait, and else as soon as several clients use the server.
//!
//! Ollama has places for each model. Batches of texts for vectors have a few of their own on each server, so that a search does not wait for
//! all batches of an index.

use crate::fit::names;
use astromesh_core::client_name::ClientName;
use astromesh_core::model_servers::Queue;
use maia::selector::{ConcurrencyLimit, Permit};
use maia::tokio::SystemClock;
use parking_lot::Mutex;
use serde::Deserialize;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// How many requests an Ollama server gets for a model at first. By default it runs one at a time (`OLLAMA_NUM_PARALLEL`), and a request
/// in its own queue could not move to a server that becomes free.
const OLLAMA: usize = 1;

/// How many requests an unknown server gets when several clients begin to use it.
const UNKNOWN: usize = 8;

/// How many batches of texts a server gets: it works on one while the next one arrives.
const BATCHES: usize = 2;

/// From so many places on, those without requests are forgotten. Clients choose the names of models.
const MAX_IDLE: usize = 64;

/// So many answers say how fast a server is with a number of requests at once.
const MIN_SAMPLES: u32 = 8;

/// Twice as many requests at once have to bring so many times as many answers.
const GAIN: f64 = 1.2;

/// A server that is still faster with so many requests gets all.
const MANY: usize = 64;

/// How long a number is used. The server may have been restarted with other settings.
const TTL: Duration = Duration::from_secs(60 * 60);

/// The requests of this node at one server.
#[derive(Debug)]
pub(crate) struct Slots {
    /// How many it runs at once, by the settings.
    parallel: Option<usize>,
    known: Mutex<Known>,
    /// Each request holds a clone that has found this server full, and waits for any server of the node.
    waiting: Arc<()>,
}

#[derive(Debug, Default)]
struct Known {
    /// When the server was last asked for its number.
    asked: Option<Instant>,
    told: Option<usize>,
    first_client: Option<ClientName>,
    /// Whether several clients use the server.
    is_shared: bool,
    places: HashMap<Key, Arc<Places>>,
}

/// What a request shares its places with.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Key {
    /// `None` if the server has places for all its models together.
    model: Option<String>,
    is_batch: bool,
}

/// The places for some of the requests to a server.
#[derive(Debug)]
pub(crate) struct Places {
    pub(crate) limit: Arc<ConcurrencyLimit>,
    /// `None` if the number is known.
    search: Mutex<Option<Search>>,
}

/// The search for the number of requests at once with which a server gives the most answers.
#[derive(Clone, Copy, Debug, Default)]
struct Search {
    /// The time that a token takes with the present number.
    pace: Mean,
    /// The best number so far, and its speed.
    best: Option<(usize, f64)>,
    /// Whether more at once have brought more.
    has_gained: bool,
    ended: Option<Instant>,
}

#[derive(Clone, Copy, Debug, Default)]
struct Mean {
    sum: f64,
    count: u32,
}

impl Slots {
    pub(crate) fn new(parallel: Option<usize>) -> Self {
        Self {
            parallel,
            known: Mutex::default(),
            waiting: Arc::default(),
        }
    }

    /// The places for a request of `client` for `model`. `queue` is what the server does with too many requests, and `is_batch` says whether
    /// this is a batch of texts for vectors.
    pub(crate) fn places(
        &self,
        queue: Queue,
        client: &ClientName,
        model: &str,
        is_batch: bool,
    ) -> Arc<Places> {
        let mut known = self.known.lock();
        let is_other =
            !is_batch && known.first_client.get_or_insert_with(|| client.clone()) != client;
        let is_ollama = queue == Queue::ForEachModel;
        if is_other && !known.is_shared {
            known.is_shared = true;
            if self.parallel.or(known.told).is_none() && !is_ollama {
                known.begin_again(self.number(queue, &known), Some(Search::default()));
            }
        }
        let number = match self.number(queue, &known) {
            _ if is_batch && self.parallel.is_none() && is_ollama && !known.is_shared => BATCHES,
            number if is_batch && self.parallel.is_none() => BATCHES.min(number),
            number => number,
        };
        let key = Key {
            model: is_ollama.then(|| names::short(model).to_lowercase()),
            is_batch,
        };
        if known.places.len() >= MAX_IDLE && !known.places.contains_key(&key) {
            let is_used = |places: &Arc<Places>| Arc::strong_count(&places.limit) > 1;
            known.places.retain(|_, places| is_used(places));
        }
        let is_searched =
            (known.is_shared || is_ollama) && self.parallel.or(known.told).is_none() && !is_batch;
        let search = is_searched.then(Search::default);
        let places = || Arc::new(Places::new(number, search));
        Arc::clone(known.places.entry(key).or_insert_with(places))
    }

    /// How many requests with the same places run at once, until the node knows better.
    fn number(&self, queue: Queue, known: &Known) -> usize {
        match (self.parallel.or(known.told), queue, known.is_shared) {
            (Some(number), ..) => number,
            (None, Queue::ForEachModel, _) => OLLAMA,
            (None, Queue::Unknown | Queue::Props, true) => UNKNOWN,
            (None, Queue::Unknown | Queue::Props, false) | (None, Queue::None, _) => usize::MAX,
        }
    }

    /// How many requests wait for a place.
    pub(crate) fn queued(&self) -> usize {
        let known = self.known.lock();
        let queued: usize = known.places.values().map(|it| it.limit.queued()).sum();
        queued + Arc::strong_count(&self.waiting) - 1
    }

    /// Counts a request as [queued](Self::queued) that waits for any server of the node, until the result is dropped.
    pub(crate) fn count_waiting(&self) -> Arc<()> {
        Arc::clone(&self.waiting)
    }

    /// How many reservations wait for a place.
    pub(crate) fn reservations(&self) -> usize {
        let known = self.known.lock();
        known
            .places
            .values()
            .map(|it| it.limit.reservations())
            .sum()
    }

    /// Whether this is a place of the server.
    pub(crate) fn has(&self, permit: &Permit) -> bool {
        let known = self.known.lock();
        known.places.values().any(|it| permit.is_of(&it.limit))
    }

    /// How many requests the server gets at once, if there is a limit, and whether it really runs so many. Each server runs one.
    pub(super) fn count(&self, queue: Queue) -> (Option<usize>, bool) {
        if self.parallel.is_some() {
            return (self.parallel, true);
        }
        let known = self.known.lock();
        let is_current =
            |key: &Key| !key.is_batch && key.model.is_some() == (queue == Queue::ForEachModel);
        let places = known.places.iter().filter(|(key, _)| is_current(key));
        let used = places.map(|(_, places)| places.limit.slots()).max();
        let number = known
            .told
            .or(used)
            .unwrap_or_else(|| self.number(queue, &known));
        let is_known = known.told.is_some() || queue == Queue::None || number == 1;
        ((number < usize::MAX).then_some(number), is_known)
    }

    /// The limit if nobody has said it, and several clients use the server.
    pub(crate) fn assumed(&self, queue: Queue) -> Option<usize> {
        let is_assumed = {
            let known = self.known.lock();
            known.is_shared && self.parallel.or(known.told).is_none()
        };
        self.count(queue).0.filter(|_| is_assumed)
    }

    /// Whether the caller is to ask the server for its number now.
    pub(crate) fn begin_request(&self, now: Instant) -> bool {
        let asked = &mut self.known.lock().asked;
        let is_recent = |at: Instant| now.saturating_duration_since(at) < TTL;
        let is_due = self.parallel.is_none() && !asked.is_some_and(is_recent);
        if is_due {
            *asked = Some(now);
        }
        is_due
    }

    /// Stores the answer of a llama.cpp server to `GET /props`. One that loads several models has no number.
    pub(crate) fn store(&self, answer: &[u8]) {
        #[derive(Deserialize)]
        struct Properties {
            total_slots: usize,
        }
        if let Ok(Properties { total_slots }) = serde_json::from_slice(answer) {
            let mut known = self.known.lock();
            known.told = Some(total_slots.max(1));
            known.begin_again(total_slots.max(1), None);
        }
    }

    /// The server was away, and may have other settings now.
    pub(crate) fn forget(&self) {
        let mut known = self.known.lock();
        (known.asked, known.told) = (None, None);
        for places in known.places.values() {
            let mut search = places.search.lock();
            *search = search.map(|_| Search::default());
        }
    }
}

impl Known {
    /// Gives all requests but batches so many places. `search` looks for a better number.
    fn begin_again(&self, number: usize, search: Option<Search>) {
        let places = self.places.iter().filter(|(key, _)| !key.is_batch);
        for (_, places) in places {
            *places.search.lock() = search;
            places.limit.set_slots(number);
        }
    }
}

impl Places {
    fn new(number: usize, search: Option<Search>) -> Self {
        Self {
            // The node has a limit for all requests, and a queue for the others.
            limit: ConcurrencyLimit::new(number, usize::MAX, SystemClock::start()),
            search: Mutex::new(search),
        }
    }

    /// A request has been answered that was one of `running` when it began. `wants_more` says whether more slots would have been used.
    pub(crate) fn answered(&self, running: usize, wants_more: bool, took: Duration, tokens: u64) {
        let number = self.limit.slots();
        // A second slot is a guess, which only requests that wait can test.
        if number == 1
            && !wants_more
            && self
                .search
                .lock()
                .is_none_or(|search| search.best.is_none())
        {
            return;
        }
        // Only a server with all its requests shows how fast it is with them.
        if running == number
            && let Some(search) = &mut *self.search.lock()
        {
            let pace = took.as_secs_f64() / tokens.max(1) as f64;
            let next = search.answered(number, pace, Instant::now());
            self.limit.set_slots(next);
        }
    }
}

impl Search {
    /// Counts the time for each token of an answer. Returns how many requests the server gets from now on.
    fn answered(&mut self, number: usize, pace: f64, now: Instant) -> usize {
        match self.ended {
            Some(ended) if now.saturating_duration_since(ended) < TTL => return number,
            Some(_) => *self = Self::default(),
            None => {}
        }
        self.pace.sum += pace;
        self.pace.count += 1;
        if self.pace.count < MIN_SAMPLES {
            return number;
        }
        let mean = self.pace.sum / f64::from(self.pace.count);
        self.pace = Mean::default();
        let next = self.next(number, number as f64 / mean);
        next.unwrap_or_else(|| {
            self.ended = Some(now);
            self.best.map_or(number, |(best, _)| best)
        })
    }

    /// The number to try next, now that the speed with this one is known. `None` if the best one is found.
    fn next(&mut self, number: usize, speed: f64) -> Option<usize> {
        let Some((best, best_speed)) = self.best else {
            self.best = Some((number, speed));
            return Some(2 * number);
        };
        if number > best && speed >= GAIN * best_speed {
            self.has_gained = true;
            let number = if number < MANY { number } else { usize::MAX };
            self.best = Some((number, speed));
            return (number < MANY).then(|| 2 * number);
        }
        if number < best && GAIN * speed >= best_speed {
            // As fast, and the others wait in the fair order.
            self.best = Some((number, speed));
            return (number > 1).then_some(number / 2);
        }
        (number > best && !self.has_gained && best > 1).then_some(best / 2)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn number(slots: &Slots, queue: Queue, client: &str) -> usize {
        let places = slots.places(queue, &client.into(), "m", false);
        places.limit.slots()
    }

    #[test]
    fn the_first_source_that_says_the_number_counts() {
        use Queue::{ForEachModel, None as All, Props, Unknown};
        for (parallel, queue, alone, shared, told) in [
            (Some(2), Props, 2, 2, 2),
            (None, ForEachModel, 1, 1, 6),
            (None, Props, usize::MAX, UNKNOWN, 6),
            (None, Unknown, usize::MAX, UNKNOWN, 6),
            (None, All, usize::MAX, usize::MAX, 6),
        ] {
            let slots = Slots::new(parallel);
            let numbers = ["ana", "bob"].map(|client| number(&slots, queue, client));
            assert_eq!(numbers, [alone, shared], "{parallel:?} {queue:?}");
            if slots.begin_request(Instant::now()) {
                slots.store(br#"{"total_slots": 6}"#);
            }
            assert_eq!(number(&slots, queue, "ana"), told);
        }
    }

    #[test]
    fn slots_are_known_from_the_settings_the_server_or_the_product() {
        use Queue::{ForEachModel, None as All, Props, Unknown};
        for (parallel, queue, expected) in [
            (Some(2), Unknown, (Some(2), true)),
            (None, All, (None, true)),
            (None, ForEachModel, (Some(1), true)),
            (None, Props, (None, false)),
            (None, Unknown, (None, false)),
        ] {
            assert_eq!(Slots::new(parallel).count(queue), expected, "{queue:?}");
        }
        let slots = Slots::new(None);
        slots.store(br#"{"total_slots": 6}"#);
        assert_eq!(slots.count(Props), (Some(6), true));
    }

    #[test]
    fn ollama_gets_a_second_request_only_after_some_have_waited() {
        let slots = Slots::new(None);
        let places = slots.places(Queue::ForEachModel, &"ana".into(), "m", false);
        for (has_waited, expected) in [(false, (Some(1), true)), (true, (Some(2), false))] {
            for _ in 0..MIN_SAMPLES {
                places.answered(1, has_waited, Duration::from_secs(1), 1);
            }
            assert_eq!(slots.count(Queue::ForEachModel), expected);
        }
    }

    #[test]
    fn each_model_of_an_ollama_server_has_places_of_its_own() {
        let slots = Slots::new(None);
        let places = |model: &str, is_batch| {
            slots.places(Queue::ForEachModel, &"ana".into(), model, is_batch)
        };
        let large = places("large", false);
        assert!(Arc::ptr_eq(&large, &places("Large:latest", false)));
        assert!(!Arc::ptr_eq(&large, &places("small", false)));
        let limit = Arc::clone(&large.limit);
        for model in 0..2 * MAX_IDLE {
            places(&model.to_string(), false);
        }
        assert!(slots.known.lock().places.len() <= MAX_IDLE);
        let again = places("large", false);
        assert!(Arc::ptr_eq(&limit, &again.limit), "it is in use");
    }

    #[test]
    fn batches_leave_room_for_single_texts() {
        for (parallel, expected) in [(None, BATCHES), (Some(1), 1), (Some(8), 8)] {
            let slots = Slots::new(parallel);
            let places = |is_batch| slots.places(Queue::Unknown, &"ana".into(), "m", is_batch);
            assert_eq!(places(true).limit.slots(), expected);
            assert!(!Arc::ptr_eq(&places(true), &places(false)));
        }
    }

    #[test]
    fn the_node_finds_out_how_many_requests_at_once_bring_the_most_answers() {
        for queue in [Queue::ForEachModel, Queue::Unknown] {
            for (runs, expected) in [(1, 1), (2, 2), (4, 4), (16, 16), (1_000, usize::MAX)] {
                let slots = Slots::new(None);
                number(&slots, queue, "ana");
                let places = slots.places(queue, &"bob".into(), "m", false);
                for request in 0..20 * MIN_SAMPLES {
                    let running = places.limit.slots().min(2 * MANY);
                    // Those that wait in the server take longer, and so do long answers.
                    let (rounds, tokens) = (running.div_ceil(runs), u64::from(1 + request % 3));
                    let took = Duration::from_secs(rounds as u64 * tokens);
                    places.answered(running, true, took, tokens);
                }
                assert_eq!(places.limit.slots(), expected, "{queue:?} {runs}");
            }
        }
    }
}
