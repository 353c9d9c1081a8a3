//! Connects the traits of `maia` to hyper and to the settings, through the API that every embedder has.
//!
//! The driver gets the transport, the clock, the merge policy, the failure detector and the election here. Its `Handle` is the
//! membership table of the daemon. The driver needs no `Selector`: the router takes one from the target of each request, because agents
//! and models choose nodes by different rules.

use crate::addresses::advertised_url::Advertised;
use crate::members::former_members::FormerMembers;
use crate::members::local_node::LocalNode;
use astromesh_core::clock;
use astromesh_core::config::settings::{FailureDetectorKind, MeshSettings};
use astromesh_core::random;
use maia::election::Bully;
use maia::failure_detector::{FastFail, FixedTimeouts};
use maia::tokio::{HttpTransport, Observer, SystemClock};
use maia::{AdmitAll, Clock, Config, Driver, Handle, Identity, Instant, Invalid, UnixTime, Url};
use std::sync::Arc;

/// The `Clock` of the node: that of tokio, and the time of day that the other parts of the node have.
#[derive(Clone, Copy, Debug)]
pub(crate) struct NodeClock(SystemClock);

impl NodeClock {
    pub(crate) fn start() -> Self {
        Self(SystemClock::start())
    }
}

impl Clock for NodeClock {
    fn now(&self) -> Instant {
        self.0.now()
    }

    fn wall(&self) -> UnixTime {
        let millis = clock::unix_time().as_millis();
        UnixTime::from_unix_millis(u64::try_from(millis).unwrap_or(u64::MAX))
    }

    fn sleep_until(&self, deadline: Instant) -> impl Future<Output = ()> + Send + 'static {
        self.0.sleep_until(deadline)
    }
}

/// The `Transport` of the node: hyper, with TLS if the mesh has a key. It reports each exchange to the metrics.
pub(crate) fn transport(
    local: &LocalNode,
    seeds: Vec<Url>,
    advertised: &Advertised,
) -> HttpTransport {
    let on_loopback = Arc::clone(&advertised.on_loopback);
    let mut transport = HttpTransport::new(seeds, on_loopback).advertising(&advertised.url);
    if let Some(tls) = &local.tls {
        transport = transport.with_tls(tls);
    }
    transport.observed_by(Arc::clone(&local.metrics) as Arc<dyn Observer>)
}

/// The driver of the node, with the rules that the settings choose.
pub(crate) fn driver(
    config: Config,
    settings: &MeshSettings,
    me: Identity,
    former: &FormerMembers,
    transport: HttpTransport,
    clock: NodeClock,
) -> Result<(Driver<HttpTransport, NodeClock>, Handle), Invalid> {
    let election = Bully::new(config.stable_after);
    // The name and the key of the mesh decide which nodes join.
    let builder = Driver::builder(config, me)
        .former_members(former.members())
        .members_left_behind(former.left_behind())
        .merge_policy(AdmitAll)
        .election(election);
    let builder = match settings.lease_duration {
        Some(duration) => builder.lease_duration(duration),
        None => builder,
    };
    let builder = match settings.failure_detector {
        FailureDetectorKind::Fixed => builder.failure_detector(FixedTimeouts),
        FailureDetectorKind::FastFail => builder.failure_detector(FastFail),
    };
    Ok(builder.build(transport, clock, random::rng())?)
}
