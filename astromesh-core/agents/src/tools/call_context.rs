//! The context of a tool call: the depth of the run, its trace, and a key by which a server recognises a repeated call.

use crate::run::nesting::Depth;
use astromesh_core::api::IDEMPOTENCY_KEY;
use astromesh_core::http::outbound::OutboundClient;
use astromesh_core::http::response::Response;
use astromesh_core::http::{Body, HttpError};
use astromesh_core::identity::session_owner::hmac_digits;
use astromesh_telemetry::traces::TraceHeaders;
use hyper::header::HeaderValue;
use hyper::{HeaderMap, Request};
use parking_lot::Mutex;
use serde_json::{Map, Value, json as value};
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use tokio::sync::Notify;

/// A run that calls tools.
#[derive(Debug)]
pub(crate) struct ToolCaller {
    depth: Depth,
    /// The key of the run's request, if it has one.
    key: Option<HeaderValue>,
    /// How often each call was made, by the tool and its arguments.
    calls: Mutex<BTreeMap<String, u32>>,
}

/// What one call has beside its tool and the arguments.
#[derive(Debug)]
pub(crate) struct ToolCallContext {
    depth: Depth,
    key: Option<HeaderValue>,
    /// The span of the call, below which its server continues the trace.
    pub(crate) trace: TraceHeaders,
    /// Notified when the server reports progress.
    pub(crate) progress: Notify,
    may_be_sent: AtomicBool,
}

impl ToolCaller {
    pub(crate) fn new(depth: Depth, key: Option<HeaderValue>) -> Self {
        Self {
            depth,
            key,
            calls: Mutex::default(),
        }
    }

    /// Begins a call. If the run is repeated, the same call gets the same key, and an equal one after it another.
    pub(crate) fn begin_call(&self, tool: &str, arguments: &Map<String, Value>) -> ToolCallContext {
        let key = self.key.as_ref().map(|key| {
            let mut call = value!([tool, arguments]);
            // A model that is asked again may write the same arguments in another order.
            call.sort_all_objects();
            let call = call.to_string();
            let mut calls = self.calls.lock();
            let count = calls.entry(call.clone()).or_default();
            *count += 1;
            let digits = hmac_digits(key.as_bytes(), format!("{count} {call}").as_bytes());
            HeaderValue::from_str(&digits).expect("digits are visible ASCII")
        });
        ToolCallContext {
            depth: self.depth,
            key,
            trace: TraceHeaders::default(),
            progress: Notify::new(),
            may_be_sent: AtomicBool::new(false),
        }
    }
}

impl ToolCallContext {
    /// Sends a request of this call.
    pub(crate) async fn send(
        &self,
        client: &OutboundClient,
        request: Request<Body>,
    ) -> Result<Response, HttpError> {
        // This comes first, because a timeout drops the call while it waits.
        let was_sent = self.may_be_sent.swap(true, Ordering::Relaxed);
        let response = client.send(request).await;
        if matches!(response, Err(HttpError::NotSent(_))) {
            self.may_be_sent.store(was_sent, Ordering::Relaxed);
        }
        response
    }

    /// Whether a server may have received the call.
    pub(crate) fn may_be_sent(&self) -> bool {
        self.may_be_sent.load(Ordering::Relaxed)
    }

    /// Adds the header fields, but keeps a key that is there already.
    pub(crate) fn write(&self, headers: &mut HeaderMap) {
        self.depth.mark(headers);
        self.trace.write(headers);
        if let Some(key) = &self.key {
            headers.entry(IDEMPOTENCY_KEY).or_insert(key.clone());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_repeated_run_calls_its_tools_with_the_same_keys() {
        let arguments = |amount: u32| value!({ "amount": amount }).as_object().cloned();
        let keys = |run: &'static str| {
            let key = Some(HeaderValue::from_static(run));
            let caller = ToolCaller::new(Depth::default(), key);
            [("pay", 1), ("pay", 1), ("pay", 2), ("refund", 1)].map(|(tool, amount)| {
                let mut headers = HeaderMap::new();
                let arguments = arguments(amount).expect("an object");
                caller.begin_call(tool, &arguments).write(&mut headers);
                headers[IDEMPOTENCY_KEY].clone()
            })
        };
        let first = keys("order-7");
        assert_eq!(first, keys("order-7"));
        let mut all = [first, keys("order-8")].concat();
        all.sort_by(|one, other| one.as_bytes().cmp(other.as_bytes()));
        all.dedup();
        assert_eq!(all.len(), 8);
    }

    #[test]
    fn the_order_of_the_arguments_does_not_change_the_key() {
        let keys = [
            r#"{"a":1,"b":{"c":2,"d":3}}"#,
            r#"{"b":{"d":3,"c":2},"a":1}"#,
        ]
        .map(|text| {
            let caller = ToolCaller::new(Depth::default(), Some(HeaderValue::from_static("k")));
            let arguments = serde_json::from_str(text).expect("an object");
            caller.begin_call("pay", &arguments).key
        });
        assert!(keys[0].is_some());
        assert_eq!(keys[0], keys[1]);
    }
}
