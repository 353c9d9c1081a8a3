//! Keeps a long prompt from an Ollama server whose context window is too small for it, if the window of another server holds it.
//!
//! Ollama chooses the window by the memory of its GPU. It drops the oldest messages that do not fit, and answers 200 (`chatPrompt` in
//! `server/prompt.go` of ollama/ollama). Other servers refuse such a prompt, and the next one gets it.
//!
//! The larger window counts also while its server fails: an error is better than a cut that nobody sees.

use crate::ModelRequest;
use crate::formats::names::find_same;
use crate::health::breaker::circuit::Availability;
use crate::ranking::ServerRank;
use astromesh_core::api::ModelServer;

/// As in English. Code and other languages have fewer, but with a lower number, prompts that fit would wait beside an idle server.
const BYTES_PER_TOKEN: usize = 4;

/// Whether a server with this `rank` drops a part of the prompt.
pub(crate) fn is_too_small(rank: &ServerRank, request: &ModelRequest) -> bool {
    let cuts = |window| request.uses_default_window() && !holds(window, request);
    rank.default_window.is_some_and(cuts)
}

/// The window that an own `server` gives a model, if that is known. `rank` is its rank for that model.
pub(crate) fn of_own_server(server: &ModelServer, rank: &ServerRank, model: &str) -> Option<u64> {
    if rank.is_paid_fallback() || rank.availability == Availability::Excluded {
        return None;
    }
    // With HTTPS, any other server than Ollama may be a paid service, which must not get all long chats.
    let listed = || find_same(&server.models, model).filter(|_| !rank.uses_tls);
    rank.default_window.or_else(|| listed()?.window())
}

/// Whether the text of the prompt probably fits a `window` of so many tokens.
pub(crate) fn holds(window: u64, request: &ModelRequest) -> bool {
    let fits = |bytes: usize| (bytes / BYTES_PER_TOKEN) as u64 <= window;
    // Most bodies are so short that nobody has to read their text.
    fits(request.body.len()) || fits(request.text_bytes())
}
