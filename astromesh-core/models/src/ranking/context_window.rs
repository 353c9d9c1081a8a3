//! Keeps a long prompt from an Ollama server whose context window is too small for it, if the window of another one holds it.
//!
//! Ollama chooses the window by the memory of its GPU. It drops the oldest messages that do not fit, and answers 200 (`chatPrompt` in
//! `server/prompt.go` of ollama/ollama). Other servers refuse such a prompt, and the next one gets it.

use crate::ModelRequest;
use crate::ranking::ServerRank;

/// As in English. Code and other languages have fewer, but with a lower number, prompts that fit would wait beside an idle server.
const BYTES_PER_TOKEN: usize = 4;

/// Whether a `server` comes after others for the request because of context windows. `others` returns the servers that are ready for it.
/// It leaves out paid fallbacks and [abandoned](crate::health::breaker::CircuitBreaker::is_abandoned) servers.
pub(crate) fn comes_later(
    server: &ServerRank,
    request: &ModelRequest,
    others: impl FnOnce() -> Vec<ServerRank>,
) -> bool {
    let is_too_small = |window| request.uses_default_window() && exceeds(request, window);
    if !server.default_window.is_some_and(is_too_small) {
        return false;
    }
    let others = others();
    // A paid service must not get the share of the smaller window, and an own server must not lose its share. HTTPS may be either.
    let may_cost = |other: &ServerRank| other.uses_tls && other.default_window.is_none();
    // A window that is only larger is no reason: another program may have loaded the model here with a small `num_ctx`.
    let holds_it =
        |other: &ServerRank| other.default_window.is_some_and(|it| !exceeds(request, it));
    others.iter().any(holds_it) && !others.iter().any(may_cost)
}

/// Whether the text of the prompt probably has more tokens than the `window`.
fn exceeds(request: &ModelRequest, window: u64) -> bool {
    let is_longer = |bytes: usize| (bytes / BYTES_PER_TOKEN) as u64 > window;
    // Most bodies are so short that nobody has to read their text.
    is_longer(request.body.len()) && is_longer(request.text_bytes())
}
