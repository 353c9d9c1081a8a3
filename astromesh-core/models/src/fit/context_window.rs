//! Keeps a long prompt from an Ollama server whose context window is too small for it, if another one has a larger window.
//!
//! Ollama chooses the window by the memory of its GPU. It drops the oldest messages that do not fit, and answers 200 (`chatPrompt` in
//! `server/prompt.go` of ollama/ollama). Other servers refuse such a prompt, and the next one gets it.

use crate::ModelRequest;
use crate::endpoint::client::ProviderClient;
use crate::fit::ServerFit;
use std::sync::OnceLock;
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};

/// As in English. Code and other languages have fewer, but with a lower number, prompts that fit would wait beside an idle server.
const BYTES_PER_TOKEN: usize = 4;

/// How long a request waits for a larger window. Agents and many clients give up after a minute or two. The request that then takes the
/// smaller window also shows whether it is still that small.
const MAX_WAIT: Duration = Duration::from_secs(30);

/// It waits for at most this part of `inference_first_byte_timeout`. That ends before each queue's timeout, so no request is rejected
/// while a smaller window is free.
const WAIT_DIVISOR: u32 = 4;

/// The time during which one request prefers a larger window. It begins when a server is first passed over.
#[derive(Debug, Default)]
pub(crate) struct WindowWait(OnceLock<Deadline>);

#[derive(Debug)]
struct Deadline {
    at: Instant,
    /// Lets the waiting requests choose again at that time. It ends with the request.
    _timer: JoinSet<()>,
}

impl WindowWait {
    fn is_over(&self, client: &ProviderClient) -> bool {
        let deadline = self.0.get_or_init(|| {
            let at = Instant::now() + MAX_WAIT.min(client.first_byte_timeout / WAIT_DIVISOR);
            let (mut timer, changes) = (JoinSet::new(), client.changes.clone());
            timer.spawn(async move {
                sleep_until(at).await;
                changes.notify();
            });
            Deadline { at, _timer: timer }
        });
        Instant::now() >= deadline.at
    }
}

/// Whether a `server` comes after others for the request because of context windows. `windows` returns those of all servers that are ready
/// for it, and cost nothing.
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
        None if server.uses_tls => {
            let windows = windows();
            let (smallest, largest) = (windows.iter().min(), windows.iter().max());
            smallest != largest && smallest.is_some_and(|window| exceeds(request, *window))
        }
        None => false,
    };
    is_passed_over && !wait.is_over(client)
}

/// Whether the text of the prompt probably has more tokens than the `window`.
fn exceeds(request: &ModelRequest, window: u64) -> bool {
    let is_longer = |bytes: usize| (bytes / BYTES_PER_TOKEN) as u64 > window;
    // Most bodies are so short that nobody has to read their text.
    is_longer(request.body.len()) && is_longer(request.text_bytes())
}
