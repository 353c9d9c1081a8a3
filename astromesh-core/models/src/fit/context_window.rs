//! Keeps a long prompt from an Ollama server whose context window is too small for it, if another one has a larger window.
//!
//! Ollama chooses the window by the memory of its GPU. It drops the oldest messages that do not fit, and answers 200 (`chatPrompt` in
//! `server/prompt.go` of ollama/ollama). Other servers refuse such a prompt, and the next one gets it.

use crate::endpoint::client::ProviderClient;
use crate::fit::ServerFit;
use crate::{ModelRequest, names};
use astromesh_core::api::ModelServer;

/// As in English. Code and other languages have fewer, but with a lower number, prompts that fit would wait beside an idle server.
const BYTES_PER_TOKEN: usize = 4;

/// Whether a `server` comes after others for the request because of context windows. `others` returns the servers that are ready for it.
/// It leaves out paid fallbacks and [abandoned](crate::health::record::HealthRecord::is_abandoned) servers.
pub(crate) fn comes_later(
    server: &ServerFit,
    request: &ModelRequest,
    client: &ProviderClient,
    others: impl FnOnce() -> Vec<ServerFit>,
) -> bool {
    let (Some(wait), Some(own)) = (&request.window_wait, server.default_window) else {
        return false;
    };
    if !server.is_window_confirmed || !exceeds(request, own) {
        return false;
    }
    let others = others();
    // A paid service must not get the share of the smaller window, and an own server must not lose its share. HTTPS may be either.
    let may_cost = |other: &ServerFit| other.uses_tls && other.default_window.is_none();
    others.iter().any(|other| other.default_window > Some(own))
        && !others.iter().any(may_cost)
        && !wait.is_over(client.first_byte_timeout, &client.changes)
}

/// Whether `server` has a larger window for some model than the confirmed one of `other`.
pub(crate) fn has_larger_window(server: &ModelServer, other: &ModelServer) -> bool {
    other.confirmed_windows.iter().any(|model| {
        let window = other.default_windows.get(model);
        let mut windows = server.default_windows.iter();
        windows.any(|(name, tokens)| names::is_same(name, model) && Some(tokens) > window)
    })
}

/// Whether the text of the prompt probably has more tokens than the `window`.
fn exceeds(request: &ModelRequest, window: u64) -> bool {
    let is_longer = |bytes: usize| (bytes / BYTES_PER_TOKEN) as u64 > window;
    // Most bodies are so short that nobody has to read their text.
    is_longer(request.body.len()) && is_longer(request.text_bytes())
}
