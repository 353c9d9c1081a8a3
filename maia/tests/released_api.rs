//! The public items of all releases, as programs use them.
//!
//! Programs that use these items must compile with every later release, and work as before. If a change of the library breaks one
//! of these tests, it breaks programs, too. Struct literals and patterns name all fields, because an additional field breaks them.

#![expect(deprecated, reason = "superseded items must keep working")]

mod balancing;
mod jobs;
mod keys;
mod mesh;
mod paths;
mod rules;
mod runtime;
mod service;
mod signatures;
mod slots;
mod values;

use hyper_util::client::legacy::connect::{Connection as HttpConnection, HttpConnector};
use maia::election::{Bully, LeaderCandidate};
use maia::key::{ClientToken, Key, KeyId, Keys, Scope};
use maia::selector::{
    BoundedAffinity, Candidate, Candidates, Health, LatencyBaseline, LeastConnections, LoadTracker,
    MemberLoad, Outcome, QueueKey, RequestGuard, RequestInfo, RequestSize, RoutingTable, Selector,
    SizeLimit, Trust,
};
use maia::tokio::{
    ClientName, Connection, Connector, Events, Exchanged, HttpTransport, Jobs, LimitedService,
    Mesh, SystemClock, Tls,
};
use maia::view::{Capability, Counters, Member, SeedFailure, SeedView, View};
use maia::wire::{Endpoint, Peer};
use maia::{
    Command, Config, Driver, Event, Handle, Host, Identity, Instant, Invalid, Limits, Load,
    MemberEvent, MeshNames, Metadata, Reason, Request, Response, Rng, Status, UnixTime,
};
use serde::{Serialize, de::DeserializeOwned};
use std::fmt::{Debug, Display};
use std::hash::Hash;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};

type Result<T = (), E = Box<dyn std::error::Error + Send + Sync>> = std::result::Result<T, E>;

const TIMEOUT: Duration = Duration::from_secs(20);

/// Waits until `holds` returns true.
async fn until(what: &str, mut holds: impl FnMut() -> bool) {
    let condition = async {
        while !holds() {
            sleep(Duration::from_millis(5)).await;
        }
    };
    timeout(TIMEOUT, condition).await.expect(what);
}

/// Returns `future`, which programs await in spawned tasks. So it must be `Send`.
fn spawnable<F: Future + Send>(future: F) -> F {
    future
}

/// What programs need to share a value between tasks and to log it.
trait Shared: Debug + Send + Sync + Unpin + 'static {}

impl<T: Debug + Send + Sync + Unpin + 'static> Shared for T {}

/// Does not compile if a type lacks one of the traits.
macro_rules! require {
    ($([$($bound:tt)+] $($type:ty),+;)+) => {$(
        const _: () = {
            const fn check<T: $($bound)+>() {}
            $(check::<$type>();)+
        };
    )+};
}

// `values` checks the types of validated text.
require! {
    [Shared] Events, RequestGuard;
    [Shared + Default] LatencyBaseline, LoadTracker, MemberLoad, RoutingTable;
    [Shared + Clone] Command, Connector<HttpConnector>, Handle, HttpTransport, Jobs, Key, Keys, LimitedService<()>, Member, Mesh, Request, Response, Rng, Tls;
    [Shared + Clone + Default] Candidates, View;
    [Shared + Clone + Eq] ClientToken, Config, Event, Identity, Invalid, Limits, MemberEvent, SeedView;
    [Shared + Clone + Ord + Default] Metadata;
    [Shared + Clone + Ord + Hash] Host, MeshNames;
    [Shared + Copy] Candidate<'static>, SystemClock;
    [Shared + Copy + Default] RequestInfo<'static>;
    [Shared + Copy + Default + Selector] BoundedAffinity, LeastConnections;
    [Shared + Copy + Eq] Bully, ClientName, Endpoint, Exchanged, LeaderCandidate<'static>, Outcome, Peer, QueueKey<'static>, Reason, SeedFailure;
    [Shared + Copy + Eq + Default] Counters, Health, RequestSize, SizeLimit;
    [Shared + Copy + Ord + Default] Instant, UnixTime;
    [Shared + Copy + Ord + Default + Serialize + DeserializeOwned] Load, Status;
    [Shared + Copy + Ord + Hash] Capability<'static>, KeyId, Scope, Status, Trust;
    [Hash] maia::AffinityKey, Metadata, Reason;
    [Shared + Display] Event, KeyId, MeshNames, Reason, Scope, Status;
    [Shared + AsyncRead + AsyncWrite + HttpConnection + From<TcpStream>] Connection;
    [Shared + Clone + Eq + std::error::Error] maia::types::MetadataError, maia::key::TokenError;
    [Serialize] Event, Member, Metadata, View;
    [DeserializeOwned] Config, Metadata;
    [IntoIterator] Metadata, &'static Metadata;
    [Debug + Send] Driver<HttpTransport, SystemClock>;
}
