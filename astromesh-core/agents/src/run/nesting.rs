//! The limit for runs inside of runs. An agent can call agents through its tools or its own server. Without a limit, an agent
//! that calls itself never ends.

use astromesh_core::api::DEPTH_HEADER;
use astromesh_core::http::response::{Response, error_response};
use hyper::header::{HeaderName, HeaderValue};
use hyper::{HeaderMap, StatusCode};

/// The most runs inside of each other.
const MAX_RUNS: u32 = 5;

/// The number in a header field, or 0.
pub(crate) fn number(headers: &HeaderMap, name: &HeaderName) -> u32 {
    let number = headers.get(name);
    let number = number.and_then(|number| number.to_str().ok()?.parse().ok());
    number.unwrap_or_default()
}

/// How many runs a run is part of.
#[derive(Clone, Copy, Debug, Default)]
pub struct Depth(u32);

impl Depth {
    /// Reads the depth of a run from the headers of its request.
    ///
    /// # Errors
    /// The response if the run is too deep: 508.
    pub fn check(headers: &HeaderMap) -> Result<(), Response> {
        if Self::of(headers).0 < MAX_RUNS {
            return Ok(());
        }
        let detail = format!(
            "not run: {MAX_RUNS} runs of agents have called each other, which is the limit; remove the tool by which an agent reaches itself"
        );
        Err(error_response(StatusCode::LOOP_DETECTED, detail))
    }

    pub(crate) fn of(headers: &HeaderMap) -> Self {
        Self(number(headers, &DEPTH_HEADER))
    }

    /// Marks a request that a run of this depth sends.
    pub(crate) fn mark(self, headers: &mut HeaderMap) {
        headers.insert(DEPTH_HEADER, HeaderValue::from(self.0.saturating_add(1)));
    }
}
