//! A model server with slots and an engine that takes time. It behaves as the real ones do in `tests/real_model/differential.py`.
//!
//! The first word of a prompt says what the engine does:
//!
//! - `write` sends 100 tokens, and `greet` 3.
//! - `buffer` is silent after 20 of them, while the engine works for the others. Ollama does that during a tool call.
//! - `call` does the same after it has sent the beginning of a tool call.
//! - `think` takes five minutes, if it is no stream.
//! - `read` and `load` block the engine before the first token. llama.cpp finishes that step also if the client leaves.
//! - `flood` sends more than the buffers of a connection hold, and blocks the engine while its client does not read.
//!
//! A request with `"test": {"name": "a", "seconds": 2}` keeps a slot for that time instead, and is recorded as an [`Arrival`]. It may also be a
//! run of an agent, or a stream in one piece. With `"tokens": 20` in place of the seconds, it takes the time for so many tokens. As a
//! stream, that one is a tool call if it has `tools`, and its head comes with its first part. With `"is_bad": true`, each server
//! answers it with 500, as Ollama and llama.cpp do for some invalid requests.
//! A whole answer reports the `"usage"` that the test names.

use super::scripted::{LateHead, MockServer, ReceivedRequest, reply_json};
use super::shared_context::SharedContext;
use astromesh_core::http::{Body, BoxError};
use futures_util::{FutureExt, StreamExt, stream};
use http_body_util::StreamBody;
use hyper::body::{Bytes, Frame};
use hyper::{Method, Response};
use serde_json::{Value, json};
use std::future::pending;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::sync::{Mutex, Semaphore, mpsc, watch};
use tokio::time::{Instant, sleep};

pub const TOKEN_GAP: Duration = Duration::from_millis(100);

/// How long a server is silent for a harmless reason. A stall is found in a quarter of that.
pub const SILENCE: Duration = Duration::from_secs(60);

pub const REFUSAL: &str = "not this time";

/// How long Ollama needs to load a model.
const LOADING: Duration = Duration::from_secs(1);

/// The program that a server pretends to be. Each has the models `m` and `other`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Unknown,
    LlamaCpp,
    /// llama.cpp in router mode.
    LlamaRouter,
    LmStudio,
    Sglang,
    Vllm,
    /// It has room for one model.
    Ollama,
}

#[derive(Debug)]
pub struct Server {
    pub http: MockServer,
    pub engine: Arc<Engine>,
}

#[derive(Debug)]
pub struct Engine {
    kind: Kind,
    slot_count: AtomicUsize,
    slots: Semaphore,
    token_gap: watch::Sender<Duration>,
    /// How many things keep it from working.
    pub obstacles: watch::Sender<u32>,
    /// Whether its HTTP front stands still, and with it all responses.
    is_front_paused: watch::Sender<bool>,
    runner: watch::Sender<Runner>,
    /// Held by the request that waits to replace the runner.
    scheduler: Mutex<()>,
    /// The most requests that have had a slot at once.
    most_running: AtomicUsize,
    /// How many requests have found no free slot.
    queued: AtomicUsize,
    arrivals: watch::Sender<Vec<Arrival>>,
    /// Whether it answers each request for a model with 500.
    is_failing: AtomicBool,
    /// The status with which it refuses the next request.
    refusal: watch::Sender<Option<u16>>,
    /// The name of the request that it has refused last.
    refused: watch::Sender<Option<String>>,
    /// When it answered with 500 while it was failing.
    failures: watch::Sender<Vec<Instant>>,
    /// If this is set, each four bytes of a request need a token of it.
    pub context: OnceLock<SharedContext>,
    /// What Ollama reports as its version.
    pub version: OnceLock<&'static str>,
    /// When Ollama says that its runner expires. By default, it keeps the runner.
    pub expires_at: OnceLock<String>,
    /// Whether llama.cpp has removed its model from the memory.
    pub is_sleeping: AtomicBool,
    /// What LM Studio reports as the format of its model.
    pub format: OnceLock<&'static str>,
}

/// A request with a name that has reached a server.
#[derive(Clone, Debug)]
pub struct Arrival {
    pub request: String,
    pub at: Instant,
    /// Whether it had to wait for a slot inside the server.
    pub was_queued: bool,
}

/// The process in which Ollama runs a model.
#[derive(Debug, Default)]
struct Runner {
    /// The model and the options with which it was loaded.
    loaded: Option<(Value, Value)>,
    /// The requests that run in it, or wait for one of its slots.
    users: usize,
    loads: usize,
}

/// Keeps the runner in memory.
struct RunnerUse<'a> {
    engine: &'a Engine,
    keeps_alive: bool,
}

impl Drop for RunnerUse<'_> {
    fn drop(&mut self) {
        self.engine.runner.send_modify(|runner| {
            runner.users -= 1;
            if runner.users == 0 && !self.keeps_alive {
                runner.loaded = None;
            }
        });
    }
}

impl Engine {
    pub fn block(&self) {
        self.obstacles.send_modify(|count| *count += 1);
    }

    pub fn unblock(&self) {
        self.obstacles.send_modify(|count| *count -= 1);
    }

    /// Makes the engine faster or slower than [`TOKEN_GAP`].
    pub fn set_token_gap(&self, gap: Duration) {
        self.token_gap.send_replace(gap);
    }

    pub fn pause_front(&self, is_paused: bool) {
        self.is_front_paused.send_replace(is_paused);
    }

    pub fn fail(&self, is_failing: bool) {
        self.is_failing.store(is_failing, Ordering::Relaxed);
    }

    /// Answers the next request with this status, `Retry-After: 1` and the message [`REFUSAL`].
    pub fn refuse_once(&self, status: u16) {
        self.refusal.send_replace(Some(status));
    }

    /// Ends [`fail`](Self::fail), and a refusal that no request has met.
    pub fn repair(&self) {
        self.fail(false);
        self.refusal.send_replace(None);
    }

    /// The name of the request that has met [`refuse_once`](Self::refuse_once).
    pub fn refused(&self) -> Option<String> {
        self.refused.borrow().clone()
    }

    /// Lets Ollama have the model `m` in memory, without a request.
    pub fn preload(&self) {
        let loaded = Some((json!("m"), Value::Null));
        self.runner.send_modify(|runner| runner.loaded = loaded);
    }

    /// Restarts the idle server with more slots, so quickly that no connection is refused.
    pub fn restart_with(&self, slots: usize) {
        self.slots
            .add_permits(slots - self.slot_count.swap(slots, Ordering::Relaxed));
        self.runner.send_modify(|runner| runner.loaded = None);
    }

    pub fn arrivals(&self) -> Vec<Arrival> {
        self.arrivals.borrow().clone()
    }

    pub fn failures(&self) -> Vec<Instant> {
        self.failures.borrow().clone()
    }

    pub fn loads(&self) -> usize {
        self.runner.borrow().loads
    }

    pub fn most_running(&self) -> usize {
        self.most_running.load(Ordering::Relaxed)
    }

    pub fn queued(&self) -> usize {
        self.queued.load(Ordering::Relaxed)
    }

    async fn next_token(&self) {
        let gap = *self.token_gap.borrow();
        sleep(gap).await;
        drop(self.obstacles.subscribe().wait_for(|it| *it == 0).await);
    }

    /// A request for the loaded runner gets it at once. Any other one waits until nobody uses the runner, and replaces it.
    async fn use_runner(&self, request: &Value) -> RunnerUse<'_> {
        let use_mmap = request["options"]["use_mmap"].clone();
        let wanted = Some((request["model"].clone(), use_mmap));
        if self.runner.borrow().loaded != wanted {
            let _first = self.scheduler.lock().await;
            if self.runner.borrow().loaded != wanted {
                drop(self.runner.subscribe().wait_for(|it| it.users == 0).await);
                self.runner.send_modify(|runner| runner.loaded = None);
                sleep(LOADING).await;
                self.runner.send_modify(|runner| {
                    runner.loaded = wanted;
                    runner.loads += 1;
                });
            }
        }
        self.runner.send_modify(|runner| runner.users += 1);
        RunnerUse {
            engine: self,
            keeps_alive: request["keep_alive"] != 0,
        }
    }

    /// Runs a request, and sends the parts of its answer. `is_native` says whether it came by Ollama's own API.
    async fn run(
        self: &Arc<Self>,
        request: Value,
        is_native: bool,
        parts: mpsc::Sender<String>,
    ) -> Option<()> {
        let arrived = Instant::now();
        let mut _runner = None;
        if self.kind == Kind::Ollama {
            _runner = Some(self.use_runner(&request).await);
        }
        let was_queued = self.slots.available_permits() == 0;
        if was_queued {
            self.queued.fetch_add(1, Ordering::Relaxed);
        }
        if let Some(name) = request["test"]["name"].as_str() {
            let arrival = Arrival {
                request: name.to_owned(),
                at: arrived,
                was_queued,
            };
            self.arrivals.send_modify(|arrivals| arrivals.push(arrival));
        }
        let _slot = self.slots.acquire().await.unwrap();
        let running = self.slot_count.load(Ordering::Relaxed) - self.slots.available_permits();
        self.most_running.fetch_max(running, Ordering::Relaxed);
        let tokens = request["test"]["tokens"].as_u64();
        let mut seconds = request["test"]["seconds"].as_f64();
        if let Some(tokens) = tokens
            && request["stream"] != true
        {
            seconds = Some(tokens as f64 * self.token_gap.borrow().as_secs_f64());
        }
        if let Some(seconds) = seconds {
            sleep(Duration::from_secs_f64(seconds)).await;
            let message = json!({"role": "assistant", "content": "ok"});
            let mut answer = if request["query"].is_string() {
                json!({"answer": "ok"})
            } else {
                json!({"choices": [{"index": 0, "message": message, "finish_reason": "stop"}]})
            };
            if let Some(usage) = request["test"].get("usage") {
                answer["usage"] = usage.clone();
            }
            if request["stream"] == true {
                let choice = json!({"index": 0, "delta": message, "finish_reason": "stop"});
                return parts
                    .send(format!("data: {}\n\n", json!({"choices": [choice]})))
                    .await
                    .ok();
            }
            return parts.send(answer.to_string()).await.ok();
        }
        let prompt = request["messages"][0]["content"].as_str().unwrap();
        let is = |word| prompt.starts_with(word);
        if is("read") || is("load") {
            self.block();
            let engine = Arc::clone(self);
            let step = tokio::spawn(async move {
                sleep(SILENCE).await;
                engine.unblock();
            });
            step.await.unwrap();
        }
        if request["stream"] != true {
            if is("think") {
                sleep(5 * SILENCE).await;
            }
            self.next_token().await;
            return parts.send("{}".to_owned()).await.ok();
        }
        let event = |delta: Value, reason: Option<&str>| {
            if is_native {
                return format!("{}\n", json!({"message": delta, "done": reason.is_some()}));
            }
            let choice = json!({"index": 0, "delta": delta, "finish_reason": reason});
            format!("data: {}\n\n", json!({"id": "c", "choices": [choice]}))
        };
        // The text that another server has begun is the second message.
        let before = request["messages"][1]["content"].as_str();
        let calls_tool = tokens.is_some() && request["tools"].is_array();
        let tokens = tokens.unwrap_or(if is("greet") { 3 } else { 100 }) as usize;
        for token in before.map_or(0, |text| text.split_whitespace().count())..tokens {
            self.next_token().await;
            if token == 20 && is("call") || token == 0 && calls_tool {
                let call = json!({"tool_calls": [{"index": 0, "function": {"name": "f"}}]});
                parts.send(event(call, None)).await.ok()?;
            }
            if token == 20 && (is("buffer") || is("call")) {
                sleep(SILENCE).await;
            } else if token == 20 && is("flood") {
                self.block();
                for _ in 0..256 {
                    let padding = json!({"id": "c", "choices": [], "padding": "x".repeat(100_000)});
                    parts.send(format!("data: {padding}\n\n")).await.ok()?;
                }
                self.unblock();
            }
            let delta = json!({ "content": format!("{token} ") });
            parts.send(event(delta, None)).await.ok()?;
        }
        let done = if is_native { "" } else { "data: [DONE]\n\n" };
        let end = event(json!({"content": ""}), Some("stop")) + done;
        parts.send(end).await.ok()
    }

    /// What the program says at this path. `None` if it does not know the path.
    fn describe(&self, path: &str) -> Option<Value> {
        let slots = self.slot_count.load(Ordering::Relaxed);
        let each = |entry: &dyn Fn(&str) -> Value| ["m", "other"].map(entry);
        let list = |owner: &str| json!({"data": each(&|id| json!({"id": id, "owned_by": owner}))});
        Some(match (self.kind, path) {
            (Kind::Unknown, "/v1/models") => list("me"),
            (Kind::LlamaCpp, "/v1/models") => list("llamacpp"),
            (Kind::LlamaCpp, "/props") => json!({
                "total_slots": slots,
                "default_generation_settings": {"n_ctx": self.context.get().map(|it| it.tokens)},
                "is_sleeping": self.is_sleeping.load(Ordering::Relaxed),
            }),
            (Kind::LlamaRouter, "/v1/models") => {
                let entry = |id: &str| {
                    let status = if id == "m" { "loaded" } else { "unloaded" };
                    json!({"id": id, "owned_by": "llamacpp", "status": {"value": status}})
                };
                json!({"data": each(&entry)})
            }
            (Kind::LlamaRouter, "/props") => json!({"role": "router"}),
            (Kind::LlamaRouter, "/props?model=m&autoload=false") => json!({ "total_slots": slots }),
            (Kind::LmStudio, "/v1/models") => list("organization_owner"),
            (Kind::LmStudio, "/api/v0/models") => json!({"data": [{"id": "m", "state": "loaded"}]}),
            (Kind::LmStudio, "/api/v1/models") => {
                let tokens = self.context.get().map(|context| context.tokens);
                let loaded =
                    json!([{"id": "m", "config": {"parallel": slots, "context_length": tokens}}]);
                json!({"models": [{"key": "m", "format": self.format.get(), "loaded_instances": loaded}, {"key": "other", "loaded_instances": []}]})
            }
            (Kind::Sglang, "/v1/models") => list("sglang"),
            (Kind::Sglang, "/server_info") => {
                json!({"internal_states": [{"effective_max_running_requests_per_dp": slots}]})
            }
            (Kind::Vllm, "/v1/models") => list("vllm"),
            (Kind::Ollama, "/v1/models") => list("library"),
            (Kind::Ollama, "/api/version") => json!({"version": self.version.get()?}),
            (Kind::Ollama, "/api/tags") => json!({"models": each(&|id| json!({ "name": id }))}),
            (Kind::Ollama, "/api/ps") => {
                let runner = self.runner.borrow();
                let end = self
                    .expires_at
                    .get()
                    .map_or("2999-01-01T00:00:00Z", String::as_str);
                let loaded = runner
                    .loaded
                    .iter()
                    .map(|(id, _)| json!({"name": id, "expires_at": end}));
                json!({"models": loaded.collect::<Value>()})
            }
            _ => return None,
        })
    }

    fn respond(self: &Arc<Self>, request: &ReceivedRequest) -> Option<Response<Body>> {
        let (sender, mut parts) = mpsc::channel(1);
        let mut kind = "application/json";
        let mut response = Response::builder();
        if request.method == Method::GET {
            let Some(description) = self.describe(&request.path) else {
                return reply_json(404, &json!({}));
            };
            sender.try_send(description.to_string()).unwrap();
        } else if let Some(status) = self.refusal.send_replace(None) {
            let name = request.json()["test"]["name"].as_str().map(str::to_owned);
            self.refused.send_replace(name);
            let mut refusal = reply_json(status, &json!({"error": {"message": REFUSAL}}))?;
            refusal.headers_mut().insert("retry-after", 1.into());
            return Some(refusal);
        } else if request.json()["test"]["is_bad"] == true {
            return reply_json(
                500,
                &json!({"error": {"message": "the input cannot be parsed"}}),
            );
        } else if self.is_failing.load(Ordering::Relaxed) {
            self.failures.send_modify(|all| all.push(Instant::now()));
            return reply_json(500, &json!({"error": {"message": "it is broken"}}));
        } else if (request.json()["messages"].is_null() && request.json()["test"].is_null())
            || request.json()["_debug_render_only"] == true
        {
            return reply_json(404, &json!({}));
        } else {
            self.is_sleeping.store(false, Ordering::Relaxed);
            let overflow = match self
                .context
                .get()
                .map(|it| it.enter(request.bytes.len() / 4))
            {
                Some(None) => return reply_json(500, &SharedContext::error()),
                Some(Some(overflow)) => overflow.boxed(),
                None => pending().boxed(),
            };
            let is_native = request.path == "/api/chat";
            let (engine, request) = (Arc::clone(self), request.json());
            if request["test"]["tokens"].is_u64() {
                response = response.extension(LateHead);
            }
            if request["stream"] == true && is_native {
                kind = "application/x-ndjson";
            } else if request["stream"] == true {
                kind = "text/event-stream";
            }
            tokio::spawn(async move {
                tokio::select! {
                    _ = engine.run(request, is_native, sender.clone()) => {}
                    () = sender.closed() => {}
                    () = overflow => drop(sender.send(format!("data: {}\n\n", SharedContext::error())).await),
                }
            });
        }
        let front = self.is_front_paused.clone();
        let frames = stream::poll_fn(move |context| parts.poll_recv(context)).then(move |part| {
            let mut is_paused = front.subscribe();
            async move {
                drop(is_paused.wait_for(|is_paused| !is_paused).await);
                Ok::<_, BoxError>(Frame::data(Bytes::from(part)))
            }
        });
        let response = response.header("content-type", kind);
        response.body(Body::new(StreamBody::new(frames))).ok()
    }
}

impl Server {
    pub async fn start(kind: Kind, slots: usize) -> Self {
        let engine = Arc::new(Engine {
            kind,
            slot_count: AtomicUsize::new(slots),
            slots: Semaphore::new(slots),
            token_gap: watch::Sender::new(TOKEN_GAP),
            obstacles: watch::Sender::new(0),
            is_front_paused: watch::Sender::new(false),
            runner: watch::Sender::default(),
            scheduler: Mutex::default(),
            most_running: AtomicUsize::new(0),
            queued: AtomicUsize::new(0),
            arrivals: watch::Sender::default(),
            is_failing: AtomicBool::new(false),
            refusal: watch::Sender::default(),
            refused: watch::Sender::default(),
            failures: watch::Sender::default(),
            context: OnceLock::new(),
            version: OnceLock::new(),
            expires_at: OnceLock::new(),
            is_sleeping: AtomicBool::new(false),
            format: OnceLock::new(),
        });
        let serving = Arc::clone(&engine);
        let http = MockServer::with_list(move |request, _| serving.respond(request)).await;
        Self { http, engine }
    }

    /// The provider in YAML, with `more` settings.
    pub fn provider(&self, name: &str, more: &str) -> String {
        let (kind, url) = match self.engine.kind {
            Kind::Ollama => ("ollama", self.http.url("")),
            _ => ("openai", self.http.url("/v1")),
        };
        format!("{{name: {name}, type: {kind}, base_url: '{url}', continues: true, {more}}}")
    }

    fn count(&self, is_counted: impl Fn(&Value) -> bool) -> usize {
        let requests = self.http.requests().into_iter();
        let posts = requests.filter(|request| request.method == Method::POST);
        posts.filter(|request| is_counted(&request.json())).count()
    }

    pub fn probes(&self) -> usize {
        self.count(|request| request["max_tokens"] == 1 || request["options"]["num_predict"] == 1)
    }

    pub fn streams(&self) -> usize {
        self.count(|request| request["stream"] == true)
    }
}
