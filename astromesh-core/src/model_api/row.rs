//! The questions that each model API has to answer. A [`Row`] has no defaults, so the compiler asks all of them for a new API.

use hyper::Method;

/// All that a node knows of one API.
#[derive(Debug)]
pub struct Row {
    /// The method of its requests. With `GET`, the query names the model.
    pub method: Method,
    /// Its path, at a node and at a server.
    pub path: &'static str,
    /// Further paths that its clients use.
    pub other_paths: &'static [&'static str],
    /// Whose errors and credentials it has.
    pub dialect: Dialect,
    /// The providers that have it, unless their setting `apis` says otherwise.
    pub offered_by: &'static [ServerType],
    /// Whether only some of those servers have it. Each of the others has its own way to say so, which is no failure.
    pub is_extension: bool,
    /// The path of the API that servers other than llama.cpp have in its place.
    pub for_other_servers: Option<&'static str>,
    /// Whether a request must have a model. Otherwise the server has one for requests that name none.
    pub needs_model: bool,
    /// The name of the operation in traces, as the GenAI conventions of OpenTelemetry have it.
    pub operation: &'static str,
    /// What a request makes its server do, and so whether it needs a slot.
    pub work: Work,
    /// The format of its stream, and of an error in it.
    pub stream: Stream,
    /// Whether a stream gets keep-alive events while the model is silent.
    pub keep_alive: bool,
    /// Where its answers have the numbers of tokens.
    pub tokens: Tokens,
    /// `None` if its answers are no generated text. Such an answer is complete when its body has ended.
    pub text: Option<TextRow>,
}

/// What a node knows of an API that generates text.
#[derive(Debug)]
pub struct TextRow {
    /// What completes a stream, and a whole answer.
    pub completion: Completion,
    /// The request for one token that finds out whether the engine of a silent server works.
    pub stall_probe: Probe,
    /// Whether requests follow the prompt caches of the servers.
    pub cache_aware: bool,
    /// Whether another server can continue a stream that breaks off. `failover/` of the crate `astromesh-models` has the translation.
    pub failover: bool,
}

/// The family of an API.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Dialect {
    /// OpenAI, and the routes that servers with its API have added.
    OpenAi,
    /// Anthropic.
    Anthropic,
    /// Ollama's own API.
    Ollama,
}

/// A provider, as far as its settings say which APIs it has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ServerType {
    /// OpenAI's own service.
    OpenAi,
    /// Any other server with OpenAI's API, such as vLLM or llama.cpp.
    Compatible,
    /// Anthropic.
    Anthropic,
    /// Ollama.
    Ollama,
}

/// What a server does for a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Work {
    /// It answers without its model, and so even if that hangs.
    Lookup,
    /// The model scores texts. That takes milliseconds, and needs no slot.
    Scores,
    /// The model makes vectors. Only a request with many texts needs a slot.
    Vectors,
    /// The model generates something, in one of its slots.
    Generation,
}

/// The format of a stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stream {
    /// The API has none.
    None,
    /// Server-sent events without names. An error is an event with the field `error`.
    Events,
    /// Named events. An error is the event `error`, and `response.failed` follows it.
    Responses,
    /// Named events, with `ping` as the keep-alive. An error is the event `error`.
    Messages,
    /// One JSON object on each line, which is the default for a request. An error is a line with the field `error`.
    Lines,
}

/// What completes an answer. A whole answer must be JSON in any case.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Completion {
    /// A stream ends with `[DONE]`, or with a `finish_reason` for each choice. Some servers send none in a whole answer.
    FinishReason,
    /// A stream ends with `response.completed` or `response.incomplete`.
    ResponseEvent,
    /// A message has a `stop_reason`, and a stream ends with `message_stop`.
    StopReason,
    /// The last line has `"done": true`.
    DoneFlag,
    /// Each prompt has an event without `"stop": false`. A client may select its fields, and so leave out `"stop": true`.
    StopFlag,
}

/// Where an answer has the numbers of its tokens.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Tokens {
    /// Nowhere.
    None,
    /// In `usage`.
    Usage,
    /// The same, and in a stream only if the request has `stream_options.include_usage`.
    UsageOnRequest,
    /// In `prompt_eval_count` and `eval_count`.
    EvalCounts,
    /// In `timings`, once for each prompt of the request.
    Timings,
}

/// A request for one token.
#[derive(Debug)]
pub struct Probe {
    /// Where it is sent.
    pub path: &'static str,
    /// A JSON object, without the model.
    pub body: &'static str,
}
