//! The requests to models that are measured.

use maia::Rng;
use serde_json::{Value, json};
use std::time::Duration;

/// The tokens of a stream, and the time between two of them.
pub(crate) const TOKENS: usize = 200;
pub(crate) const TOKEN_INTERVAL: Duration = Duration::from_millis(2);

/// One kind of request, which each connection sends again as soon as it has the response.
pub(crate) struct Workload {
    pub(crate) name: &'static str,
    pub(crate) path: &'static str,
    /// Makes the body for the connection with this number.
    pub(crate) body: fn(u64) -> Value,
    pub(crate) connections: u32,
    /// How long each proxy has this load in a round.
    pub(crate) turn: Duration,
    /// The time until all connections have begun. Streams that begin together would also end together.
    pub(crate) ramp: Duration,
}

pub(crate) const SHORT_CHAT: Workload = Workload {
    name: "a chat of 200 B, not streamed",
    path: "/v1/chat/completions",
    body: |seed| json!({"model": "m", "messages": [{"role": "user", "content": code(&mut Rng::from_seed(seed), 135)}]}),
    connections: 8,
    turn: Duration::from_millis(300),
    ramp: Duration::ZERO,
};

pub(crate) const STREAM: Workload = Workload {
    name: "a stream of 200 tokens, one every 2 ms",
    body: |seed| json!({"model": "m", "messages": [{"role": "user", "content": format!("question {seed}")}], "stream": true}),
    connections: 32,
    turn: Duration::from_millis(1_200),
    ramp: TOKEN_INTERVAL.saturating_mul(TOKENS as u32),
    ..SHORT_CHAT
};

pub(crate) const WORKLOADS: [Workload; 4] = [
    SHORT_CHAT,
    Workload {
        name: "a conversation of 200 kB, in 100 messages full of escapes",
        body: conversation,
        ..SHORT_CHAT
    },
    STREAM,
    Workload {
        name: "embeddings, with a response of 640 kB",
        path: "/v1/embeddings",
        body: |seed| json!({"model": "m", "input": format!("text {seed}")}),
        ..SHORT_CHAT
    },
];

/// The conversation of a coding agent, in which the model and its tools take turns.
fn conversation(seed: u64) -> Value {
    let mut rng = Rng::from_seed(seed);
    let turns = ["assistant", "tool"].into_iter().cycle();
    let roles = ["system", "user"].into_iter().chain(turns).take(100);
    let messages = roles.map(|role| {
        let mut message = json!({"role": role, "content": code(&mut rng, 1_810)});
        if role == "tool" {
            // The API requires this field, and SMG checks it.
            message["tool_call_id"] = "call".into();
        }
        message
    });
    json!({"model": "m", "messages": messages.collect::<Vec<_>>()})
}

/// So many bytes that look like source code. JSON has an escape for about every twelfth of them.
fn code(rng: &mut Rng, bytes: usize) -> String {
    const WORDS: [&str; 16] = [
        "let ",
        "request",
        " = ",
        "self.",
        "members",
        "(",
        ")",
        ";\n",
        "\"text\"",
        "if ",
        " {\n\t",
        "}\n",
        "return ",
        "timeout",
        ", ",
        "connection",
    ];
    let mut text = String::new();
    while text.len() < bytes {
        text += WORDS[(rng.fraction() * WORDS.len() as f64) as usize];
    }
    text.truncate(bytes);
    text
}
