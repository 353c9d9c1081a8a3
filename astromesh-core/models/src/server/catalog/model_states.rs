//! What a server that loads models on request says of them beside its list: which are in memory, and their sizes and windows. It would
//! have to load any other first, which takes seconds to minutes.
//!
//! Other servers need no such list: while vLLM loads its model, it rejects requests at once, and the next provider gets them.

use crate::formats::names;
use crate::server::catalog::published_fields;
use astromesh_core::api::ModelServer;
use astromesh_core::text::version_numbers;
use astromesh_core::{clock, json_tree};
use hyper::body::Bytes;
use jiff::Timestamp;
use parking_lot::Mutex;
use serde::Deserialize;
use serde_json::{Map, Value};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::time::Instant;

/// How long it is used which models are in memory, before the server is asked again.
const TTL: Duration = Duration::from_secs(5);

/// The same while the server has requests. Some of them can go elsewhere if their model has left the memory.
const BUSY_TTL: Duration = Duration::from_millis(500);

/// The same while nobody uses it. The next request asks again.
const IDLE_TTL: Duration = Duration::from_secs(20);

/// How long its other answers are used.
const DESCRIPTION_TTL: Duration = Duration::from_secs(60);

/// From this version on, Ollama runs the server of llama.cpp instead of its own runner.
const FIRST_WITH_LLAMA_SERVER: [u32; 2] = [0, 30];

/// Clients choose the names of models, so their number is limited.
const MAX_NUM_CTX_MODELS: usize = 256;

/// Models by name, each with the fields that the server sends.
type Entries = BTreeMap<String, Map<String, Value>>;

/// The models of a server, by its last answers.
#[derive(Debug, Default)]
pub(crate) struct ModelStates(Mutex<LastAnswers>);

#[derive(Debug, Default)]
struct LastAnswers {
    requested: Option<Instant>,
    described: Option<Instant>,
    version: Option<String>,
    models: Entries,
    /// The models in memory. `None`: unknown.
    loaded: Option<Entries>,
    /// Whether a request has loaded a model since `loaded` was stored.
    is_loading: bool,
    /// Counts the answers for which the server has loaded a model. A list that was requested before one of them is out of date.
    finished_loads: u64,
    /// The models that were loaded for a request with a window of its own.
    own_windows: BTreeSet<String>,
    /// The window with which each model was last in memory, unless a request had chosen it. Ollama names it only for a model in memory.
    default_windows: BTreeMap<String, u64>,
    /// The models that may have the window of a request, by their keys, each with the last such request. Unlike `own_windows`, this
    /// includes Home Assistant's `8192.0`.
    num_ctx_sent: BTreeMap<String, NumCtxRequest>,
    /// Whether all models have left the memory before their time.
    may_have_restarted: bool,
}

#[derive(Debug)]
struct NumCtxRequest {
    sent: Instant,
    is_answered: bool,
    /// The window of its model in the first list after the answer.
    window: Option<u64>,
}

impl NumCtxRequest {
    /// Whether the model may still have the window of this request, if a list shows it with `window` in memory.
    fn may_last(&mut self, window: Option<u64>) -> bool {
        !self.is_answered || window.is_some_and(|now| *self.window.get_or_insert(now) == now)
    }
}

impl ModelStates {
    /// Whether the caller is to ask now which models are in memory. `is_busy` says whether the server has requests; `None`: one is to be
    /// sent to it now.
    pub(crate) fn begin_request(&self, is_busy: Option<bool>, now: Instant) -> bool {
        let mut answers = self.0.lock();
        let max_age = match is_busy {
            Some(true) => BUSY_TTL,
            _ if answers.is_loading => BUSY_TTL,
            Some(false) => IDLE_TTL,
            None => TTL,
        };
        begin(&mut answers.requested, max_age, now)
    }

    /// The next calls of the two `begin` functions ask the server: it was away, or a request has changed its models.
    pub(crate) fn expire(&self) {
        let mut answers = self.0.lock();
        (answers.requested, answers.described) = (None, None);
    }

    /// A request with `num_ctx` is sent now. The window of `model` in memory then says nothing about the default one.
    pub(crate) fn begin_num_ctx(&self, model: &str, now: Instant) {
        let sent = &mut self.0.lock().num_ctx_sent;
        if sent.len() >= MAX_NUM_CTX_MODELS {
            sent.pop_first();
        }
        let request = NumCtxRequest {
            sent: now,
            is_answered: false,
            window: None,
        };
        sent.insert(names::key(model), request);
    }

    /// The `model` has answered a request that began at `start`. Without `num_ctx`, it has the default window again, unless a later
    /// request has named another.
    pub(crate) fn record_answer(&self, model: &str, has_num_ctx: bool, start: Instant) {
        let mut answers = self.0.lock();
        if answers.num_ctx_sent.is_empty() {
            return;
        }
        let key = names::key(model);
        let last = answers.num_ctx_sent.get_mut(&key);
        let Some(last) = last.filter(|last| last.sent <= start) else {
            return;
        };
        last.is_answered = true;
        if !has_num_ctx {
            answers.num_ctx_sent.remove(&key);
        }
        // The next health check asks for the window, before the owner can change it.
        (answers.finished_loads, answers.requested) = (answers.finished_loads + 1, None);
    }

    /// Whether a request has loaded a model since the server last said what is in memory.
    pub(crate) fn is_loading(&self) -> bool {
        self.0.lock().is_loading
    }

    /// Whether the caller is to ask now for the rest.
    pub(crate) fn begin_description(&self, now: Instant) -> bool {
        begin(&mut self.0.lock().described, DESCRIPTION_TTL, now)
    }

    /// Sends `GET /api/ps` with `request`, which returns `None` if it fails, and stores the response. If a model has finished loading
    /// meanwhile, the response may lack it and is dropped.
    pub(crate) async fn update_loaded(&self, request: impl Future<Output = Option<Bytes>>) {
        let finished_loads = self.0.lock().finished_loads;
        let list = request.await;
        let mut answers = self.0.lock();
        if answers.finished_loads == finished_loads {
            let loaded = list.as_deref().and_then(entries);
            let is_empty = !answers.is_loading && loaded.as_ref().is_some_and(Entries::is_empty);
            if is_empty && (answers.loaded.iter().flat_map(Entries::values)).any(expires_later) {
                answers.may_have_restarted = true;
            }
            (answers.loaded, answers.is_loading) = (loaded, false);
            answers.observe_windows();
        }
    }

    /// Whether Ollama may have restarted since the last call. It does that too quickly for a health check to fail.
    pub(crate) fn take_restart(&self) -> bool {
        std::mem::take(&mut self.0.lock().may_have_restarted)
    }

    /// Stores which models another server has in memory that loads them on request.
    pub(crate) fn store_names(&self, loaded: Vec<String>) {
        let loaded = loaded.into_iter().map(|name| (name, Map::new()));
        let mut answers = self.0.lock();
        (answers.loaded, answers.is_loading) = (Some(loaded.collect()), false);
    }

    /// Stores whether a server has removed its only model from the memory. While it is awake, it is like a server that never does.
    pub(crate) fn store_sleep(&self, is_sleeping: bool) {
        let mut answers = self.0.lock();
        (answers.loaded, answers.is_loading) = (is_sleeping.then(Entries::new), false);
    }

    /// The server loads this model now, for a request with this window. Its next answer says the same.
    pub(crate) fn begin_loading(&self, model: &str, window: Option<u64>) {
        let mut answers = self.0.lock();
        answers.is_loading = answers.loaded.is_some();
        if let Some(loaded) = &mut answers.loaded {
            let name = loaded
                .keys()
                .find(|name| names::is_same(name, model))
                .cloned();
            let entry = loaded
                .entry(name.unwrap_or_else(|| model.to_owned()))
                .or_default();
            match window {
                Some(window) => entry.insert("context_length".to_owned(), window.into()),
                None => entry.remove("context_length"),
            };
        }
        answers
            .own_windows
            .retain(|name| !names::is_same(name, model));
        if window.is_some() {
            answers.own_windows.insert(model.to_owned());
        }
    }

    /// Marks a model as loaded after its first answer, and asks for a new list. Ollama does not list a model while it loads it, and an
    /// idle server would not be asked again soon.
    pub(crate) fn finish_loading(&self, model: &str, window: Option<u64>) {
        self.0.lock().finished_loads += 1;
        self.begin_loading(model, window);
        self.expire();
    }

    /// Stores the response to `GET /api/tags`. After a failure the last one remains.
    pub(crate) fn store_models(&self, list: Option<&[u8]>) {
        if let Some(models) = list.and_then(entries) {
            self.0.lock().models = models;
        }
    }

    /// The same for `GET /api/version`.
    pub(crate) fn store_version(&self, answer: Option<&[u8]>) {
        let answer = answer.and_then(|answer| json_tree::outline(answer).ok());
        if let Some(answer) = answer {
            self.0.lock().version = answer["version"].as_str().map(str::to_owned);
        }
    }

    /// Whether the server is an Ollama that keeps only the last prompt of each slot. Without a
    /// version it counts as a current one, and so does a build from source, which reports 0.0.0.
    pub(crate) fn keeps_only_last_prompts(&self) -> bool {
        let numbers = version_numbers(self.0.lock().version.as_deref().unwrap_or_default());
        match numbers[..] {
            [] | [_] | [0, 0, ..] => false,
            [major, minor, ..] => [major, minor] < FIRST_WITH_LLAMA_SERVER,
        }
    }

    /// Whether the server says which models are in memory.
    pub(crate) fn is_known(&self) -> bool {
        self.0.lock().loaded.is_some()
    }

    /// Whether `model` is known not to be in memory.
    pub(crate) fn must_load(&self, model: &str) -> bool {
        self.0.lock().must_load(model)
    }

    /// Adds to the description of a server what it says of its models beside its list. `aliases` has its own names for some.
    pub(crate) fn describe(&self, server: &mut ModelServer, aliases: &BTreeMap<String, String>) {
        let answers = self.0.lock();
        server.version.clone_from(&answers.version);
        for model in &mut server.models {
            let (id, name) = (&model.id, aliases.get(&model.id).unwrap_or(&model.id));
            if let Some(entry) = find(&answers.models, name) {
                let digest = entry.get("digest").and_then(Value::as_str);
                model.digest = digest.filter(|text| is_digest(text)).map(str::to_owned);
                model.size = entry.get("size").and_then(Value::as_u64);
                model.more.extend(published_fields::of_listed(entry));
            }
            if let Some(entry) = answers.loaded.as_ref().and_then(|all| find(all, name)) {
                server
                    .loaded
                    .insert(id.clone(), published_fields::of_loaded(entry));
            }
            if answers.must_load(name) {
                server.unloaded.insert(id.clone());
            }
            if answers.has_own_window(name) {
                server.own_windows.insert(id.clone());
            }
            if let Some(window) = find(&answers.default_windows, name) {
                server.default_windows.insert(id.clone(), *window);
            }
        }
    }
}

impl LastAnswers {
    fn has_own_window(&self, model: &str) -> bool {
        let mut own_windows = self.own_windows.iter();
        own_windows.any(|name| names::is_same(name, model))
    }

    /// Takes the windows from the models in memory, and forgets those of deleted models.
    fn observe_windows(&mut self) {
        let Some(loaded) = &self.loaded else { return };
        self.default_windows
            .retain(|name, _| find(&self.models, name).or(find(loaded, name)).is_some());
        self.num_ctx_sent.retain(|key, request| {
            let entry = loaded.iter().find(|(name, _)| names::key(name) == *key);
            request.may_last(entry.and_then(|(_, entry)| window_of(entry)))
        });
        for (name, entry) in loaded {
            // For MLX, Ollama shows a recommended window, and cuts no chat. (`mlxrunner/client.go` and `server/routes.go`)
            let window = match entry.get("runner").and_then(Value::as_str) {
                Some("mlx") => own_length(entry).or_else(|| own_length(find(&self.models, name)?)),
                _ => window_of(entry),
            };
            if let Some(window) = window
                && !self.num_ctx_sent.contains_key(&names::key(name))
            {
                self.default_windows.insert(name.clone(), window);
            }
        }
    }

    fn must_load(&self, model: &str) -> bool {
        let loaded = self.loaded.as_ref();
        loaded.is_some_and(|loaded| !loaded.keys().any(|name| names::is_same(name, model)))
    }
}

fn window_of(model: &Map<String, Value>) -> Option<u64> {
    let window = model.get("context_length")?.as_u64()?;
    (window > 0).then_some(window)
}

/// The longest context for which a model was trained.
fn own_length(model: &Map<String, Value>) -> Option<u64> {
    window_of(model.get("details")?.as_object()?)
}

fn expires_later(model: &Map<String, Value>) -> bool {
    let end = model
        .get("expires_at")
        .and_then(|end| end.as_str()?.parse::<Timestamp>().ok());
    end.is_some_and(|end| end > clock::timestamp())
}

/// Whether it is the digest of a file, which has 64 hexadecimal digits.
fn is_digest(text: &str) -> bool {
    text.len() == 64 && text.bytes().all(|c| c.is_ascii_hexdigit())
}

/// Whether the last request is older than `max_age`. Then the next one begins now.
fn begin(last: &mut Option<Instant>, max_age: Duration, now: Instant) -> bool {
    let is_recent = |at: Instant| now.saturating_duration_since(at) <= max_age;
    let is_due = !last.is_some_and(is_recent);
    if is_due {
        *last = Some(now);
    }
    is_due
}

fn entries(list: &[u8]) -> Option<Entries> {
    #[derive(Deserialize)]
    struct List {
        models: Vec<Map<String, Value>>,
    }
    let list: List = json_tree::parse(list).ok()?;
    let models = list.models.into_iter();
    let named = models.filter_map(|model| Some((model.get("name")?.as_str()?.to_owned(), model)));
    Some(named.collect())
}

/// A name without a tag means the tag `latest`. The model of a request may have been stored by either name.
fn find<'a, T>(entries: &'a BTreeMap<String, T>, name: &str) -> Option<&'a T> {
    let same = || {
        entries
            .iter()
            .find(|(other, _)| names::is_same(other, name))
    };
    entries.get(name).or_else(|| Some(same()?.1))
}
