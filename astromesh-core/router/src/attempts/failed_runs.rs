//! The limit for retries of a request to a model.
//!
//! A request can crash its server, or the whole machine, and would do that wherever it is sent. So it carries one number from server to
//! server and from node to node, and ends at the second failure.

use astromesh_core::api::{BROKEN_HEADER, FALLBACK_HEADER};
use astromesh_core::http::response::{Response, forbid_retry};
use hyper::header::{HeaderMap, HeaderValue};

/// One failure is most often the fault of the server, and two are most often the fault of the request.
const LIMIT: u32 = 2;

/// How many model servers have taken a request and then failed, also by the death of their node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FailedRuns {
    count: u32,
    /// Whether a fallback provider has had the request. Otherwise one gets an attempt beyond the limit.
    pub has_used_fallback: bool,
}

impl FailedRuns {
    /// Reads the count from the headers of a request or a response.
    pub fn read(headers: &HeaderMap) -> Self {
        let count = headers.get(BROKEN_HEADER);
        let count = count.and_then(|count| count.to_str().ok()?.parse().ok());
        Self {
            count: count.unwrap_or(0),
            has_used_fallback: headers.contains_key(FALLBACK_HEADER),
        }
    }

    /// Writes the count into the headers for another node.
    pub fn write(self, headers: &mut HeaderMap) {
        if self.count > 0 {
            headers.insert(BROKEN_HEADER, self.count.into());
        }
        if self.has_used_fallback {
            headers.insert(FALLBACK_HEADER, HeaderValue::from_static("used"));
        }
    }

    /// The number after one more failure.
    #[must_use]
    pub fn plus_one(self) -> Self {
        let count = self.count.saturating_add(1);
        Self { count, ..self }
    }

    /// Whether another server may get the request.
    pub fn allow_retry(self) -> bool {
        self.count < LIMIT
    }

    /// Marks the `response` with which the request ends, so that neither a node nor the client repeats it.
    pub fn end(self, response: &mut Response) {
        let count = self.count.max(LIMIT);
        Self { count, ..self }.write(response.headers_mut());
        forbid_retry(response);
    }
}
