//! The concurrency limit of a model server. Requests above the limit wait in a fair queue on this node, from which they can move to another
//! server. In the server's own queue, one client with many requests would delay all others.
//!
//! A configured or reported limit always holds. Public services and vLLM have none. For other servers, the node guesses a limit only where
//! that helps:
//!
//! - Ollama's limit is the number of streams that the node has seen flowing at once, and one more is tried occasionally. The limit is at
//!   least four if the server has the only replica of a model with one client: Ollama unloads a model sooner if it sees no waiting request.
//!   It is also four while `buffered` answers may run side by side.
//! - An unknown server has no limit while it has one client. With several clients, the `search` finds the limit with the best throughput.
//!
//! Some servers have slots for each model. Batches of texts for vectors have a few of their own on each server, so that a search does not
//! wait for all batches of an index. A `shared_context` limits the total size of the requests in the slots.

pub(crate) mod buffered;
pub(crate) mod report;
mod search;
pub(crate) mod shared_context;
pub(crate) mod stream_counts;

use crate::ModelRequest;
use crate::formats::names;
use crate::server::slots::shared_context::{ContextReport, ContextShare, SharedContext};
use crate::server::slots::stream_counts::StreamCounts;
use astromesh_core::identity::client_name::ClientName;
use astromesh_core::model_api::model_servers::Queue;
use maia::selector::{ConcurrencyLimit, Permit};
use maia::tokio::SystemClock;
use parking_lot::Mutex;
use search::Search;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// How many requests Ollama gets for a model at least, unless holding them back is known to help.
const OLLAMA_UNCOUNTED: usize = 4;

/// How many batches of texts a server gets: it works on one while the next one arrives.
const BATCHES: usize = 2;

/// From so many places on, those without requests are forgotten. Clients choose the names of models.
const MAX_IDLE: usize = 64;

/// Slots count as shared for so long after a second client has used them.
const SHARED_FOR: Duration = Duration::from_secs(5 * 60);

/// The first and the longest pause between two trials that have found no further slot. Each one may bind a request behind a long answer.
const FIRST_TRIAL_PAUSE: Duration = Duration::from_secs(15);
const LONGEST_TRIAL_PAUSE: Duration = Duration::from_secs(15 * 60);

/// How long a report is used: the server may have been restarted with other settings. It is asked together with its list of models, so
/// this is a little less than the age of that.
const REPORT_TTL: Duration = Duration::from_secs(15);

/// The requests of this node at one server.
#[derive(Debug)]
pub(crate) struct Slots {
    known: Mutex<Known>,
    /// Each request holds a clone that has found this server full. It may stand in the queues of other servers too.
    waiting: Arc<()>,
}

/// What a server says of its slots.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) enum Report {
    #[default]
    Nothing,
    /// Its models share so many.
    Server(usize),
    /// Each model has its own. The server names only those of loaded models, here by their [keys](names::key).
    Models(BTreeMap<String, usize>),
}

/// The contexts of a server by the keys of its models. `None` stands for all its models.
pub(crate) type Contexts = BTreeMap<Option<String>, ContextReport>;

#[derive(Debug, Default)]
struct Known {
    /// How many requests it runs at once, by the settings.
    parallel: Option<usize>,
    report: Report,
    /// What it reports of its contexts, by the model of a [`Key`].
    contexts: Contexts,
    /// When the server is to be asked again, unless it has other models in memory than these.
    next_question: Option<(Instant, Vec<String>)>,

    /// The models that another server has too, by their keys.
    replicated: BTreeSet<String>,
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
    pub(crate) context: Arc<SharedContext>,
    estimate: Mutex<Estimate>,
    clients: Mutex<Clients>,
}

/// Who has used some places lately.
#[derive(Debug, Default)]
struct Clients {
    /// The client of the last request, and its time.
    last_client: Option<(ClientName, Instant)>,
    /// When another client than that one last sent a request.
    other_client_at: Option<Instant>,
}

/// One of these places, for one request.
#[derive(Debug)]
pub(crate) struct Slot {
    pub(crate) places: Arc<Places>,
    pub(crate) permit: Permit,
    /// Its share of the context, if that may be a limit too.
    pub(crate) context: Option<ContextShare>,
}

/// What the node has found out about slots that nobody has named.
#[derive(Debug, Default)]
struct Estimate {
    /// The most streams that have flowed at once.
    counted: usize,
    /// When the last trial for one more was, and how long it takes until the next one.
    trial: Option<(Instant, Duration)>,
    search: Search,
    /// Whether the search decides the limit now.
    is_searching: bool,
}

impl Slot {
    pub(crate) fn new(places: Arc<Places>, permit: Permit, request: &ModelRequest) -> Self {
        Self {
            context: places.context.enter(|| request.prompt_bytes()),
            places,
            permit,
        }
    }
}

impl Slots {
    pub(crate) fn new(parallel: Option<usize>) -> Self {
        Self {
            known: Mutex::new(Known {
                parallel,
                ..Known::default()
            }),
            waiting: Arc::default(),
        }
    }

    /// The number in the settings.
    pub(crate) fn parallel(&self) -> Option<usize> {
        self.known.lock().parallel
    }

    /// The settings have changed. Running requests keep their slots, and waiting ones their places.
    pub(crate) fn set_parallel(&self, queue: Queue, parallel: Option<usize>) {
        let mut known = self.known.lock();
        known.parallel = parallel;
        for (key, places) in &known.places {
            known.update_limit(queue, key, places);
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

        let key = Key {
            model: known.has_slots_per_model(queue).then(|| names::key(model)),
            is_batch,
        };
        if known.places.len() >= MAX_IDLE && !known.places.contains_key(&key) {
            let is_used = |places: &Arc<Places>| Arc::strong_count(&places.limit) > 1;
            known.places.retain(|_, places| is_used(places));
        }
        let places = Arc::clone(known.places.entry(key.clone()).or_default());
        places.clients.lock().add(client);
        known.update_limit(queue, &key, &places);
        places
    }

    /// Adjusts the limits to the `streams` that the node has counted, and to the models that are `replicated` on another server. Call this
    /// every second.
    pub(crate) fn review(
        &self,
        queue: Queue,
        streams: &StreamCounts,
        replicated: BTreeSet<String>,
    ) {
        let mut known = self.known.lock();
        known.replicated = replicated;
        for (key, places) in &known.places {
            let model = key.model.as_deref();
            let mut counted = streams.most(model);
            if known.is_counted(queue)
                && model.is_some_and(|model| streams.may_buffer_several(model))
            {
                counted = counted.max(OLLAMA_UNCOUNTED);
            }
            places.set_counted(counted);
            known.update_limit(queue, key, places);
            if known.is_counted(queue) && !key.is_batch {
                places.try_one_more(streams.begun(model));
            }
        }
    }

    /// Whether a prompt of this length for `model` would probably overfill a context that the slots share.
    pub(crate) fn would_overfill(&self, queue: Queue, model: &str, prompt_bytes: usize) -> bool {
        let known = self.known.lock();
        let key = Key {
            model: known.has_slots_per_model(queue).then(|| names::key(model)),
            is_batch: false,
        };
        let places = known.places.get(&key);
        places.is_some_and(|places| {
            !places
                .limit
                .has_room_for(places.context.size(|| prompt_bytes, true))
        })
    }

    /// Whether the server has shown that the slots of a model share one context.
    pub(crate) fn shares_context(&self) -> bool {
        let known = self.known.lock();
        known
            .places
            .values()
            .any(|places| places.context.is_proven())
    }

    /// Whether the limits depend on the other servers that have a model.
    pub(crate) fn depends_on_replicas(&self, queue: Queue) -> bool {
        self.known.lock().is_counted(queue)
    }

    /// How many requests wait for a place.
    pub(crate) fn queued(&self) -> usize {
        Arc::strong_count(&self.waiting) - 1
    }

    /// Counts a request as [queued](Self::queued), until the result is dropped.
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

    /// How many requests the server runs at once, if there is a limit, and whether that is known and no guess. If each model has its own
    /// slots, it is the highest number.
    pub(crate) fn count(&self, queue: Queue) -> (Option<usize>, bool) {
        let known = self.known.lock();
        let reported = match &known.report {
            Report::Nothing => None,
            Report::Server(number) => Some(*number),
            Report::Models(numbers) => numbers.values().max().copied(),
        };
        if let Some(number) = known.parallel.or(reported) {
            return (Some(number), true);
        }
        let is_current =
            |key: &Key| !key.is_batch && key.model.is_some() == known.has_slots_per_model(queue);
        let places = known.places.iter().filter(|(key, _)| is_current(key));
        let places = places.map(|(_, places)| places);
        match queue {
            Queue::None => (None, true),
            Queue::ForEachModel => {
                let counted = places.map(|it| it.estimate.lock().counted);
                (Some(counted.fold(1, usize::max)), true)
            }
            Queue::Unknown => {
                let limit = places.map(|it| it.limit.slots()).max();
                // Each server runs one request.
                (limit.filter(|limit| *limit < usize::MAX), limit == Some(1))
            }
        }
    }

    /// The slots for a model by the settings or by the report of the server.
    pub(crate) fn named(&self, model: &str) -> Option<usize> {
        self.known.lock().named(Some(&names::key(model)))
    }

    /// The limit if nobody has named it, and several clients use the server.
    pub(crate) fn assumed(&self, queue: Queue) -> Option<usize> {
        let is_assumed = {
            let known = self.known.lock();
            let is_shared = known
                .places
                .values()
                .any(|it| it.clients.lock().is_shared());
            is_shared && known.parallel.is_none() && known.report == Report::Nothing
        };
        self.count(queue).0.filter(|_| is_assumed)
    }

    /// Whether the caller is to ask the server for its slots now, which has these models in memory.
    pub(crate) fn begin_question(&self, loaded: &[String]) -> bool {
        let (mut known, now) = (self.known.lock(), Instant::now());
        let is_recent = |(due, before): &(Instant, Vec<String>)| now < *due && before == loaded;
        if known.next_question.as_ref().is_some_and(is_recent) {
            return false;
        }
        known.next_question = Some((now + REPORT_TTL, loaded.to_vec()));
        true
    }

    /// Stores what the answer to that question says of the contexts. Models that it does not name keep theirs.
    pub(crate) fn store_contexts(&self, contexts: Contexts) {
        let mut known = self.known.lock();
        if known.contexts.len() >= MAX_IDLE {
            known.contexts.clear();
        }
        known.contexts.extend(contexts);
    }

    /// Stores what it says of the slots.
    pub(crate) fn store(&self, queue: Queue, mut report: Report) {
        let known = &mut *self.known.lock();

        // A model that was unloaded will probably have the same slots again.
        if let (Report::Models(new), Report::Models(old)) = (&mut report, &known.report) {
            for (model, number) in old.iter().take(MAX_IDLE) {
                new.entry(model.clone()).or_insert(*number);
            }
        }
        known.report = report;
        for (key, places) in &known.places {
            known.update_limit(queue, key, places);
        }
    }

    /// The server was away, and may have other settings now. Its last report holds until the next one.
    pub(crate) fn forget(&self) {
        let mut known = self.known.lock();
        known.next_question = None;
        for places in known.places.values() {
            *places.estimate.lock() = Estimate::default();
            places.context.forget();
        }
    }
}

impl Clients {
    fn add(&mut self, client: &ClientName) {
        let last = self.last_client.replace((client.clone(), Instant::now()));
        if let Some((last, at)) = last
            && last != *client
        {
            self.other_client_at = Some(at);
        }
    }

    fn is_shared(&self) -> bool {
        self.other_client_at
            .is_some_and(|at| at.elapsed() < SHARED_FOR)
    }
}

impl Known {
    fn has_slots_per_model(&self, queue: Queue) -> bool {
        // A number in the settings is for all models together.
        queue == Queue::ForEachModel
            || self.parallel.is_none() && matches!(self.report, Report::Models(_))
    }

    /// Whether the slots are what the node has counted.
    fn is_counted(&self, queue: Queue) -> bool {
        queue == Queue::ForEachModel && self.parallel.is_none()
    }

    fn named(&self, model: Option<&String>) -> Option<usize> {
        let reported = match &self.report {
            Report::Nothing => None,
            Report::Server(number) => Some(*number),
            Report::Models(numbers) => model.and_then(|model| numbers.get(model).copied()),
        };
        self.parallel.or(reported)
    }

    /// Decides how many requests with these places run at once.
    fn update_limit(&self, queue: Queue, key: &Key, places: &Places) {
        let named = self.named(key.model.as_ref());
        let is_shared = !key.is_batch && places.clients.lock().is_shared();
        let is_replicated = |model: &String| !key.is_batch && self.replicated.contains(model);
        let mut estimate = places.estimate.lock();
        estimate.is_searching = named.is_none() && queue == Queue::Unknown && is_shared;
        let counted = estimate.counted.max(1);
        let mut number = match (named, queue) {
            (Some(number), _) => number,
            (None, Queue::ForEachModel) => {
                if is_shared || key.model.as_ref().is_some_and(is_replicated) {
                    counted
                } else {
                    counted.max(OLLAMA_UNCOUNTED)
                }
            }
            (None, Queue::Unknown) if is_shared => estimate.search.number().max(counted),
            (None, Queue::Unknown | Queue::None) => usize::MAX,
        };
        if key.is_batch && self.parallel.is_none() {
            number = number.min(BATCHES);
        }
        places.limit.set_slots(number);
        if !key.is_batch {
            places
                .context
                .set_report(self.contexts.get(&key.model).copied());
        }
    }
}

impl Default for Places {
    fn default() -> Self {
        // The node has a limit for all requests, and a queue for the others.
        let limit = ConcurrencyLimit::new(1, usize::MAX, SystemClock::start());
        Self {
            context: SharedContext::new(&limit),
            limit,
            estimate: Mutex::default(),
            clients: Mutex::default(),
        }
    }
}

impl Places {
    /// A request has been answered that was one of `running` when it began.
    pub(crate) fn answered(&self, running: usize, took: Duration, tokens: u64) {
        let mut estimate = self.estimate.lock();
        // Only a server with all its requests shows how fast it is with them.
        if estimate.is_searching && running == self.limit.slots() {
            let pace = took.as_secs_f64() / tokens.max(1) as f64;
            estimate.search.answered(running, pace, Instant::now());
        }
    }

    fn set_counted(&self, counted: usize) {
        let mut estimate = self.estimate.lock();
        if counted != estimate.counted.max(1) {
            (estimate.counted, estimate.trial) = (counted, None);
        }
    }

    /// Lets one waiting request pass the limit, if the streams that have `begun` fill it and a trial is due. If that request flows beside
    /// them, the count rises, and the next trial is due at once.
    fn try_one_more(&self, begun: usize) {
        let (limit, mut estimate) = (&self.limit, self.estimate.lock());
        let slots = limit.slots();
        let is_full = begun >= slots && limit.queued() + limit.reservations() > 0;
        if !is_full || limit.running() > slots {
            return;
        }
        let pause = match estimate.trial {
            Some((last, pause)) if last.elapsed() < pause => return,
            Some((_, pause)) => LONGEST_TRIAL_PAUSE.min(4 * pause),
            None => FIRST_TRIAL_PAUSE,
        };
        estimate.trial = Some((Instant::now(), pause));
        limit.set_slots(slots + 1);
        limit.set_slots(slots);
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
        use Queue::{ForEachModel, None as All, Unknown};
        for (parallel, queue, alone, shared, reported) in [
            (Some(2), Unknown, 2, 2, 2),
            (None, ForEachModel, OLLAMA_UNCOUNTED, 1, 6),
            (None, Unknown, usize::MAX, 8, 6),
            (None, All, usize::MAX, usize::MAX, 6),
        ] {
            let slots = Slots::new(parallel);
            let numbers = ["ana", "bob"].map(|client| number(&slots, queue, client));
            assert_eq!(numbers, [alone, shared], "{parallel:?} {queue:?}");
            slots.store(queue, Report::Server(6));
            assert_eq!(number(&slots, queue, "ana"), reported);
        }
    }

    #[test]
    fn slots_are_known_from_the_settings_the_server_or_the_product() {
        use Queue::{ForEachModel, None as All, Unknown};
        for (parallel, queue, expected) in [
            (Some(2), Unknown, (Some(2), true)),
            (None, All, (None, true)),
            (None, ForEachModel, (Some(1), true)),
            (None, Unknown, (None, false)),
        ] {
            assert_eq!(Slots::new(parallel).count(queue), expected, "{queue:?}");
        }
        let slots = Slots::new(None);
        slots.store(Unknown, Report::Server(6));
        assert_eq!(slots.count(Unknown), (Some(6), true));
    }

    #[test]
    fn each_model_of_a_router_has_the_slots_that_it_was_last_loaded_with() {
        let slots = Slots::new(None);
        for (model, count) in [("m", 1), ("large", 3)] {
            let loaded = [model.to_owned()];
            assert!(slots.begin_question(&loaded) && !slots.begin_question(&loaded));
            let numbers = BTreeMap::from([(model.to_owned(), count)]);
            slots.store(Queue::Unknown, Report::Models(numbers));
        }
        let limit = |model| {
            slots
                .places(Queue::Unknown, &"ana".into(), model, false)
                .limit
                .slots()
        };
        assert_eq!(["m", "large", "new"].map(limit), [1, 3, usize::MAX]);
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
    fn an_unknown_server_gets_the_best_throughput_and_at_least_the_streams_that_have_flowed() {
        for (runs, counted, expected) in [
            (1, 1, 1),
            (2, 1, 2),
            (4, 1, 4),
            (16, 1, 16),
            (1_000, 1, usize::MAX),
            (1, 3, 3),
        ] {
            let slots = Slots::new(None);
            number(&slots, Queue::Unknown, "ana");
            let places = slots.places(Queue::Unknown, &"bob".into(), "m", false);
            places.set_counted(counted);
            for request in 0..160_u32 {
                let running = number(&slots, Queue::Unknown, "bob").min(128);
                // A request takes longer if it waits in the server, or if its answer is long.
                let (rounds, tokens) = (running.div_ceil(runs), u64::from(1 + request % 3));
                let took = Duration::from_secs(rounds as u64 * tokens);
                places.answered(running, took, tokens);
            }
            assert_eq!(number(&slots, Queue::Unknown, "bob"), expected, "{runs}");
        }
    }
}
