//! Keeps a long prompt from an Ollama server whose context window is too small for it, if another one has a larger window.
//!
//! Ollama chooses the window by the memory of its GPU. It drops the oldest messages that do not fit, and answers 200 (`chatPrompt` in
//! `server/prompt.go` of ollama/ollama). Other servers refuse such a prompt, and the next one gets it.

use crate::ModelRequest;
use crate::endpoint::client::ProviderClient;
use crate::fit::ServerFit;

/// As in English. Code and other languages have fewer, but with a lower number, prompts that fit would wait beside an idle server.
const BYTES_PER_TOKEN: usize = 4;

/// Whether a `server` comes after others for the request because of context windows. `windows` returns those of all servers that are ready
/// for it, cost nothing, and have not been [abandoned](crate::health::record::HealthRecord::is_abandoned).
pub(crate) fn comes_later(
    server: &ServerFit,
    request: &ModelRequest,
    client: &ProviderClient,
    windows: impl FnOnce() -> Vec<u64>,
) -> bool {
    let Some(wait) = &request.window_wait else {
        return false;
    };
    let is_passed_over = match server.default_window {
        Some(own) => exceeds(request, own) && windows().iter().any(|other| *other > own),
        // A service that may cost money must not get the share of the smaller windows.
        None if server.uses_tls && !server.is_known_product => {
            let windows = windows();
            let (smallest, largest) = (windows.iter().min(), windows.iter().max());
            smallest != largest && smallest.is_some_and(|window| exceeds(request, *window))
        }
        None => false,
    };
    is_passed_over && !wait.is_over(client.first_byte_timeout, &client.changes)
}

/// Whether the text of the prompt probably has more tokens than the `window`.
fn exceeds(request: &ModelRequest, window: u64) -> bool {
    let is_longer = |bytes: usize| (bytes / BYTES_PER_TOKEN) as u64 > window;
    // Most bodies are so short that nobody has to read their text.
    is_longer(request.body.len()) && is_longer(request.text_bytes())
}
