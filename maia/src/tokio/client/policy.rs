//! The settings of a client, and those that a single request carries.

use crate::balancer::Balancer;
use crate::error::Invalid;
use crate::id::{Label, NodeId};
use crate::tokio::retry_budget::RetryBudget;
use crate::tokio::sender::Sender;
use crate::tokio::verdict::Verdict;
use hyper::http::response::Parts;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

/// An extension of a request that gives it session affinity: requests with the same key go to the same member, unless that member is much
/// busier than the others.
/// ```
/// use maia::tokio::AffinityKey;
///
/// let request = http::Request::get("/cart").extension(AffinityKey::new("customer-7")).body(String::new())?;
/// # Ok::<(), http::Error>(())
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AffinityKey(Arc<str>);

/// An extension of a request that says that it may run twice. [`Client::idempotent`](super::Client::idempotent) says that of all requests.
/// ```
/// use maia::tokio::Idempotent;
///
/// let request = http::Request::put("/prices/tea").extension(Idempotent).body(String::from("42"))?;
/// # Ok::<(), http::Error>(())
/// ```
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Idempotent;

/// Where a client sends its requests, and how.
#[derive(Clone)]
pub(super) struct Policy {
    pub(super) sender: Arc<Sender>,
    pub(super) budget: Arc<RetryBudget>,
    pub(super) balancer: Balancer,
    pub(super) target: Target,
    pub(super) timeout: Duration,
    pub(super) attempt_timeout: Option<Duration>,
    pub(super) retries: u32,
    pub(super) replay_bytes: usize,
    pub(super) is_idempotent: bool,
    pub(super) classify: Arc<dyn Fn(&Parts) -> Verdict + Send + Sync>,
}

/// The members that may get the requests of a client.
#[derive(Clone, Debug)]
pub(super) enum Target {
    /// An invalid name is reported with each request.
    Service(Result<Label, Invalid>),
    Member(NodeId),
    Leader,
}

impl AffinityKey {
    /// A key, such as the name of a customer. It is not sent.
    pub fn new(key: impl Into<Arc<str>>) -> Self {
        Self(key.into())
    }

    /// The key as text.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl Policy {
    /// The defaults, for requests to `service`.
    pub(super) fn new(
        sender: Arc<Sender>,
        budget: Arc<RetryBudget>,
        balancer: Balancer,
        service: &str,
    ) -> Self {
        Self {
            sender,
            budget,
            balancer,
            target: Target::Service(Label::new(service)),
            timeout: Duration::from_secs(30),
            attempt_timeout: None,
            retries: 2,
            replay_bytes: 1_024 * 1_024,
            is_idempotent: false,
            classify: Arc::new(Verdict::of),
        }
    }
}

impl fmt::Debug for Policy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Policy")
            .field("target", &self.target)
            .field("timeout", &self.timeout)
            .field("attempt_timeout", &self.attempt_timeout)
            .field("retries", &self.retries)
            .field("is_idempotent", &self.is_idempotent)
            .finish_non_exhaustive()
    }
}
