//! The model servers of a scenario: how long they take, when they load a model, and how they fail.

use super::ledger::Ledger;
use crate::server::endpoint::client::SimulatedNetwork;
use astromesh_core::http::response::{Response, json};
use astromesh_core::http::{Body, ConnectError, HttpError};
use futures_util::future::BoxFuture;
use futures_util::{StreamExt, stream};
use http_body_util::StreamBody;
use hyper::body::{Bytes, Frame};
use hyper::header::{CONTENT_TYPE, HeaderValue, RETRY_AFTER};
use hyper::{Method, Request, StatusCode};
use maia::Rng;
use parking_lot::{Mutex, MutexGuard};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json as value};
use std::collections::BTreeMap;
use std::future::pending;
use std::io::ErrorKind;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, sleep, sleep_until};

/// A request with this word crashes the server that runs it.
pub(super) const DEADLY: &str = "deadly";

/// When things happen in a scenario.
pub(super) const MINUTE: Duration = Duration::from_secs(60);

/// How long a server is down after a crash.
const RESTART: Duration = Duration::from_secs(15);

/// When an engine [stalls](Trait::Stalls), and when it works again.
pub(super) const STALL: Range<Duration> = MINUTE..Duration::from_secs(240);

/// The time between two tokens of a server that falls silent. Each token costs processor time, so the answers of others have only as many as
/// show their speed.
const TOKEN_GAP: Duration = Duration::from_millis(100);
const FEW_TOKENS: u32 = 16;

/// How much slower a server reads prompts that [prefills](Trait::Prefills).
const PREFILL_TIMES: u32 = 10;

/// How long a server [buffers](Trait::Buffers) a part of an answer.
const BUFFERING: Duration = Duration::from_secs(45);

/// A request with more bytes of text is long.
const LONG: usize = 1_500;

/// How often a server with a rate limit takes a long request.
const LONG_REQUESTS: Duration = Duration::from_secs(20);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    /// Has one model, and answers for any name.
    LlamaCpp,
    /// Has one model and many places.
    Vllm,
    /// The same, but nobody knows what it is.
    Unknown,
    /// Loads models, and says which are in memory. So many fit.
    Ollama(usize),
    /// The same, but says nothing: llama-swap and LM Studio.
    Silent(usize),
    /// A public service that takes variants of its models.
    Paid,
}

/// What is special about a server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Trait {
    Healthy,
    /// Ollama with `OLLAMA_NUM_PARALLEL=4`.
    Parallel,
    /// Keeps only the last conversation, as Ollama 0.24 with one slot does.
    Forgets,
    /// Takes twice as long.
    Slow,
    /// Refuses long requests: its context is too small.
    Context,
    /// Takes few long requests, and says when it takes the next one.
    RateLimit,
    /// Answers 403 for the model `b`, with the word "project".
    Forbids,
    /// Answers 503 with a time if all places are taken.
    Full,
    /// Answers 500 for 40 s.
    Errors,
    /// One request in ten ends with 500 after 6 s.
    Sometimes,
    /// The same with all requests.
    Always,
    /// Accepts requests and never answers.
    Hangs,
    /// Its engine hangs after a minute, for three minutes. It still lists its models.
    Stalls,
    /// Is silent for 45 s in each second answer, as during hidden reasoning or a tool call.
    Buffers,
    /// Needs ten times as long for a prompt, and writes no token meanwhile, as llama.cpp without a GPU.
    Prefills,
    /// Says nothing for two minutes, as a machine that sleeps. It still ends the answers that it has begun.
    Sleeps,
    /// Starts after a minute.
    Later,
    /// Starts again after a minute.
    Restarts,
    /// Gets its last model after a minute.
    NewModel,
}

/// A server as a line in a table.
pub(super) type Line = (Kind, &'static [&'static str], Trait);

/// What a request says to the servers, in its field `task`. Times are milliseconds.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) struct Task {
    /// Its place in the ledger.
    pub(super) question: usize,
    pub(super) conversation: u64,
    /// The bytes of pictures and of the system prompt in it, which make no request [long](LONG).
    pub(super) ignored: usize,
    /// How long a server reads the prompt, without and with the conversation in its cache.
    pub(super) fresh: u64,
    pub(super) cached: u64,
    /// How long the answer takes.
    pub(super) answer: u64,
}

/// The servers. The last byte of the host in a URL is a place in the list.
#[derive(Debug)]
pub(crate) struct Servers {
    pub(super) all: Vec<Server>,
    pub(super) ledger: Ledger,
    start: Instant,
}

/// How many requests a server runs at once for each model. Ollama runs one by default.
fn places(kind: Kind, is: Trait) -> u32 {
    match kind {
        Kind::Ollama(_) if is == Trait::Parallel => 4,
        Kind::Ollama(_) => 1,
        Kind::LlamaCpp | Kind::Silent(_) => 2,
        Kind::Vllm | Kind::Unknown => 8,
        Kind::Paid => 64,
    }
}

#[derive(Debug)]
pub(super) struct Server {
    kind: Kind,
    models: &'static [&'static str],
    is: Trait,
    /// The places for each model.
    places: BTreeMap<&'static str, Arc<Semaphore>>,
    loading: tokio::sync::Mutex<()>,
    crashed: Notify,
    engine: Arc<Engine>,
    state: Mutex<State>,
}

/// When a server writes no tokens for any request.
#[derive(Debug)]
struct Engine(Mutex<Range<Instant>>);

#[derive(Debug)]
struct State {
    /// The model that was used last comes last.
    memory: Vec<&'static str>,
    /// The conversation that was cached last comes last.
    cache: Vec<u64>,
    /// When the server is there, or is there again.
    up_at: Instant,
    next_long: Instant,
}

#[derive(Deserialize)]
struct Fields<'a> {
    model: &'a str,
    /// A probe has none.
    task: Option<Task>,
}

impl SimulatedNetwork for Servers {
    fn answer(&self, request: Request<Bytes>) -> BoxFuture<'_, Result<Response, HttpError>> {
        Box::pin(self.answer_request(request))
    }
}

impl Servers {
    pub(super) fn new(lines: &[Line], ledger: Ledger) -> Self {
        let start = Instant::now();
        Self {
            all: lines.iter().map(|line| Server::new(line, start)).collect(),
            ledger,
            start,
        }
    }

    pub(super) async fn answer_request(
        &self,
        request: Request<Bytes>,
    ) -> Result<Response, HttpError> {
        let host = request.uri().host().unwrap_or_default();
        let place = host.rsplit('.').next().and_then(|place| place.parse().ok());
        let server = &self.all[place.unwrap_or(0_usize)];
        if !server.is_up() {
            let server = host.to_owned();
            return Err(HttpError::NotSent(ConnectError::Refused { server }));
        }
        if server.is == Trait::Sleeps && self.is_between(40, 160) {
            return pending().await;
        }
        if request.method() == Method::GET {
            let list = server.list(request.uri().path(), self.start.elapsed() < MINUTE);
            return Ok(json(StatusCode::OK, &list));
        }
        if request.uri().path().ends_with("count_tokens") {
            return Ok(json(StatusCode::OK, &value!({"input_tokens": 7})));
        }
        tokio::select! {
            biased;
            () = server.crashed.notified() => Err(HttpError::Broken(ErrorKind::ConnectionReset.into())),
            response = self.run(server, request.body()) => Ok(response),
        }
    }

    /// Starts servers again when it is time.
    pub(super) async fn restart(&self) {
        sleep(MINUTE).await;
        let restarting = self
            .all
            .iter()
            .filter(|server| server.is == Trait::Restarts);
        restarting.for_each(Server::crash);
        pending::<()>().await;
    }

    /// Whether so many seconds have passed.
    fn is_between(&self, begin: u64, end: u64) -> bool {
        (begin..end).contains(&self.start.elapsed().as_secs())
    }

    async fn run(&self, server: &Server, body: &[u8]) -> Response {
        let fields: Fields<'_> = serde_json::from_slice(body).expect("a request of the simulation");
        let name = fields.model;
        let Some(model) = server.model(name) else {
            return error(404, &format!("model '{name}' not found"));
        };
        let Some(task) = fields.task else {
            return self.answer_probe(server, model).await;
        };
        self.ledger
            .note(task.question, |question| question.arrivals += 1);
        if let Some(refusal) = self.refuse(server, model, &task, body.len()).await {
            return refusal;
        }
        let place = self.load(server, model).await;
        let is_cached = server.remember(task.conversation);
        server
            .read_prompt(if is_cached { task.cached } else { task.fresh })
            .await;
        if memchr::memmem::find(body, DEADLY.as_bytes()).is_some() {
            server.crash();
            return pending().await;
        }
        let is_variant = server.is_paid();
        self.ledger.note(task.question, |question| {
            question.got = if is_variant { question.wanted } else { model };
        });
        event_stream(server.answer(&task, place))
    }

    /// Answers a request for one token, which needs a place as any other does.
    async fn answer_probe(&self, server: &Server, model: &'static str) -> Response {
        assert!(!server.is_paid(), "a probe would cost money");
        if server.is == Trait::Hangs {
            return pending().await;
        }
        let _place = self.load(server, model).await;
        server.work(30).await;
        server.engine.wait().await;
        json(StatusCode::OK, &value!({}))
    }

    /// The answer to a request that the server does not run.
    async fn refuse(
        &self,
        server: &Server,
        model: &str,
        task: &Task,
        bytes: usize,
    ) -> Option<Response> {
        let (now, is_long) = (Instant::now(), bytes - task.ignored > LONG);
        match server.is {
            Trait::Errors if self.is_between(20, 60) => {
                sleep(Duration::from_millis(300)).await;
                Some(error(500, "CUDA error: out of memory"))
            }
            Trait::Sometimes if Rng::from_seed(task.conversation ^ task.answer).below(10) == 0 => {
                sleep(Duration::from_secs(6)).await;
                Some(error(500, "CUDA error: out of memory"))
            }
            Trait::Always => {
                sleep(Duration::from_secs(6)).await;
                Some(error(500, "CUDA error: out of memory"))
            }
            Trait::Hangs => pending().await,
            Trait::Forbids if model == "b" => {
                let message = "Your project does not have access to this model";
                Some(error(403, message))
            }
            Trait::Full if server.places[model].available_permits() == 0 => {
                Some(later(503, "no place is free", Duration::from_secs(10)))
            }
            Trait::Context if is_long => Some(error(400, "the request exceeds the context size")),
            Trait::RateLimit if is_long => {
                let next = &mut server.state().next_long;
                if *next <= now {
                    *next = now + LONG_REQUESTS;
                    return None;
                }
                Some(later(429, "too many tokens per minute", *next - now))
            }
            _ => None,
        }
    }

    /// Waits for a place, and loads the model if necessary. If no room is left, the requests of another model have to end before.
    async fn load(&self, server: &Server, model: &'static str) -> OwnedSemaphorePermit {
        loop {
            if server.state().memory.contains(&model) {
                let place = Arc::clone(&server.places[model]).acquire_owned().await;
                let memory = &mut server.state().memory;
                if memory.contains(&model) {
                    memory.retain(|other| *other != model);
                    memory.push(model);
                    return place.expect("the semaphore stays open");
                }
                continue;
            }
            let _loading = server.loading.lock().await;
            let oldest = {
                let memory = &server.state().memory;
                if memory.contains(&model) {
                    continue;
                }
                let mut large = memory.iter().copied().filter(|model| !fits_beside(model));
                large.clone().nth(server.room() - 1).and(large.next())
            };
            if let Some(oldest) = oldest {
                let all = Arc::clone(&server.places[oldest])
                    .acquire_many_owned(places(server.kind, server.is))
                    .await;
                let mut state = server.state();
                state.memory.retain(|other| *other != oldest);
                state.cache.clear();
                drop(all);
            }
            let is_small = matches!(model, "e" | "s");
            server.work(if is_small { 1_500 } else { 6_000 }).await;
            server.state().memory.push(model);
        }
    }
}

impl Server {
    fn new(&(kind, models, is): &Line, now: Instant) -> Self {
        let memory = match kind {
            Kind::Ollama(_) | Kind::Silent(_) => Vec::new(),
            _ => models.to_vec(),
        };
        let model_places = |model: &&'static str| {
            let places = Semaphore::new(places(kind, is) as usize);
            (*model, Arc::new(places))
        };
        Self {
            kind,
            models,
            is,
            places: models.iter().map(model_places).collect(),
            loading: tokio::sync::Mutex::default(),
            crashed: Notify::new(),
            engine: Arc::new(Engine(Mutex::new(match is {
                Trait::Stalls => now + STALL.start..now + STALL.end,
                _ => now..now,
            }))),
            state: Mutex::new(State {
                memory,
                cache: Vec::new(),
                up_at: match is {
                    Trait::Later => now + MINUTE,
                    _ => now,
                },
                next_long: now,
            }),
        }
    }

    /// The model that answers requests for `name`.
    fn model(&self, name: &str) -> Option<&'static str> {
        let is_taken = |model: &&&str| match self.kind {
            Kind::LlamaCpp => true,
            Kind::Paid => name.split(':').next() == Some(**model),
            _ => **model == name,
        };
        let exact = self.models.iter().find(|model| **model == name);
        exact.or_else(|| self.models.iter().find(is_taken)).copied()
    }

    /// Whether the beginning of the conversation is in the cache. From now on it is.
    fn remember(&self, conversation: u64) -> bool {
        let most = match self.kind {
            _ if self.is == Trait::Forgets => 1,
            Kind::Vllm | Kind::Unknown | Kind::Paid => 64,
            _ => 4,
        };
        let cache = &mut self.state().cache;
        let before = cache.len();
        cache.retain(|other| *other != conversation);
        let is_cached = cache.len() < before;
        cache.push(conversation);
        if cache.len() > most {
            cache.remove(0);
        }
        is_cached
    }

    /// The answer to a `GET`. `is_early` says whether a new model is still missing.
    fn list(&self, path: &str, is_early: bool) -> Value {
        let owner = match self.kind {
            Kind::LlamaCpp => "llamacpp",
            Kind::Vllm => "vllm",
            _ => "me",
        };
        let is_missing = is_early && self.is == Trait::NewModel;
        let listed = &self.models[..self.models.len() - usize::from(is_missing)];
        let entry = |name: &&str| value!({"id": name, "name": name, "owned_by": owner});
        let entries = |models: &[&str]| models.iter().map(entry).collect::<Value>();
        match path {
            "/props" if self.kind == Kind::LlamaCpp => {
                value!({"total_slots": places(self.kind, self.is)})
            }
            "/api/version" if self.is == Trait::Forgets => value!({"version": "0.24.0"}),
            "/api/ps" => value!({"models": entries(&self.state().memory)}),
            _ => value!({"data": entries(listed)}),
        }
    }

    pub(super) fn lists(&self, model: &str) -> bool {
        self.models.contains(&model)
    }

    pub(super) fn is_paid(&self) -> bool {
        self.kind == Kind::Paid
    }

    fn is_up(&self) -> bool {
        self.state().up_at <= Instant::now()
    }

    /// How many models fit into its memory.
    fn room(&self) -> usize {
        match self.kind {
            Kind::Ollama(room) | Kind::Silent(room) => room,
            _ => self.models.len(),
        }
    }

    fn takes(&self, millis: u64) -> Duration {
        let times = if self.is == Trait::Slow { 2 } else { 1 };
        Duration::from_millis(times * millis)
    }

    async fn work(&self, millis: u64) {
        sleep(self.takes(millis)).await;
    }

    async fn read_prompt(&self, millis: u64) {
        self.engine.wait().await;
        if self.is == Trait::Prefills {
            let now = Instant::now();
            *self.engine.0.lock() = now..now + PREFILL_TIMES * self.takes(millis);
        }
        self.work(millis).await;
        self.engine.wait().await;
    }

    /// The tokens of an answer. The `place` is free after the last one.
    fn answer(&self, task: &Task, place: OwnedSemaphorePermit) -> Body {
        let takes = self.takes(task.answer);
        let tokens = match self.is {
            Trait::Stalls | Trait::Buffers | Trait::Prefills => {
                (takes.div_duration_f32(TOKEN_GAP) as u32).max(1)
            }
            _ => FEW_TOKENS,
        };
        let buffers = self.is == Trait::Buffers && task.answer.is_multiple_of(2);
        let buffers_at = buffers.then_some(tokens * 3 / 4);
        let state = (0, Arc::clone(&self.engine), place);
        let frames = stream::unfold(state, move |(sent, engine, place)| async move {
            if sent > tokens {
                return None;
            }
            if buffers_at == Some(sent) {
                sleep(BUFFERING).await;
            }
            if sent > 0 {
                sleep(takes / tokens).await;
                engine.wait().await;
            }
            let frame = Ok(Frame::data(Bytes::from_static(b"data: delta\n\n")));
            Some((frame, (sent + 1, engine, place)))
        });
        let end = Ok(Frame::data(Bytes::from_static(b"data: [DONE]\n\n")));
        Body::new(StreamBody::new(frames.chain(stream::iter([end]))))
    }

    fn crash(&self) {
        let mut state = self.state();
        state.up_at = Instant::now() + RESTART;
        state.cache.clear();
        if matches!(self.kind, Kind::Ollama(_) | Kind::Silent(_)) {
            state.memory.clear();
        }
        drop(state);
        self.crashed.notify_waiters();
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }
}

impl Engine {
    /// Waits until it works.
    async fn wait(&self) {
        loop {
            let pause = self.0.lock().clone();
            if !pause.contains(&Instant::now()) {
                return;
            }
            sleep_until(pause.end).await;
        }
    }
}

/// Models for vectors are so small that no other one has to leave the memory.
fn fits_beside(model: &str) -> bool {
    model == "e"
}

fn error(status: u16, message: &str) -> Response {
    let status = StatusCode::from_u16(status).expect("a status");
    json(status, &value!({"error": {"message": message}}))
}

fn later(status: u16, message: &str, wait: Duration) -> Response {
    let mut response = error(status, message);
    let seconds = wait.as_secs() + 1;
    response.headers_mut().insert(RETRY_AFTER, seconds.into());
    response
}

fn event_stream(body: Body) -> Response {
    let mut response = Response::new(body);
    response
        .headers_mut()
        .insert(CONTENT_TYPE, HeaderValue::from_static("text/event-stream"));
    response
}
