//! The settings of a client, and those that a single request carries.

use crate::load_balancing::balancer::Balancer;
use crate::load_balancing::selector::WaitingList;
use crate::runtimes::tokio::outbound::reserved_slot::ReservedSlot;
use crate::runtimes::tokio::outbound::retry_budget::RetryBudget;
use crate::runtimes::tokio::outbound::sender::Sender;
use crate::runtimes::tokio::outbound::verdict::Rule;
use crate::values::error::Invalid;
use crate::values::id::{Label, NodeId};
use crate::values::record::Fingerprint;
use hyper::header::HeaderValue;
use hyper::http::request::Parts;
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
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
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

/// An extension of a request that says whose it is, for a client with
/// [late binding](super::Client::late_binding). Requests with different names take turns for free
/// slots, so one name with many requests does not delay the others. Requests without it share one name.
/// ```
/// use maia::tokio::ClientName;
///
/// let request = http::Request::post("/render").extension(ClientName::new("team-7")).body(String::new())?;
/// # Ok::<(), http::Error>(())
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClientName(u64);

/// Where a client sends its requests, and how.
#[derive(Clone)]
pub(super) struct Policy {
    pub(super) sender: Arc<Sender>,
    pub(super) budget: Arc<RetryBudget>,
    /// The requests that wait for a slot of any member.
    pub(super) waiting: WaitingList<ReservedSlot>,
    pub(super) balancer: Balancer,
    pub(super) target: Target,
    /// `None` unless the caller has set one.
    pub(super) timeout: Option<Duration>,
    pub(super) attempt_timeout: Option<Duration>,
    pub(super) retries: u32,
    pub(super) replay_bytes: usize,
    pub(super) is_idempotent: bool,
    pub(super) binds_late: bool,
    /// `None` is the default rule.
    pub(super) classify: Option<Rule>,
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

impl ClientName {
    /// A name, such as that of a customer. Only its hash is sent.
    pub fn new(name: &str) -> Self {
        let mut hash = Fingerprint::default();
        hash.text(name);
        Self(hash.finish())
    }

    /// The name of a request as members get it.
    pub(super) fn header_of(head: &Parts) -> HeaderValue {
        head.extensions
            .get::<Self>()
            .map_or(0, |name| name.0)
            .into()
    }
}

impl Target {
    /// The name of the service, which is empty for a single member.
    pub(super) fn service(&self) -> &str {
        match self {
            Self::Service(Ok(service)) => service.as_str(),
            _ => "",
        }
    }
}

impl Policy {
    /// The defaults, for requests to `service`.
    pub(super) fn new(
        sender: Arc<Sender>,
        budget: Arc<RetryBudget>,
        waiting: WaitingList<ReservedSlot>,
        balancer: Balancer,
        service: &str,
    ) -> Self {
        Self {
            sender,
            budget,
            waiting,
            balancer,
            target: Target::Service(Label::new(service)),
            timeout: None,
            attempt_timeout: None,
            retries: 2,
            replay_bytes: 1_024 * 1_024,
            is_idempotent: false,
            binds_late: false,
            classify: None,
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
            .field("binds_late", &self.binds_late)
            .finish_non_exhaustive()
    }
}
