//! Released items that only gateways and daemons need. Other tests check what they do; this file does not compile if a signature changes.

use super::spawnable;
use maia::election::{Lease, Sticky};
use maia::key::{Key, KeyId, Keys, MachineId, Scope};
use maia::proto::IncomingRequest;
use maia::selector::{
    Candidate, Candidates, Conversation, Failures, Health, LeastConnections, LoadTracker, Outcome,
    ReplicaRequest, ReplicaStatus, Replicas, RequestInfo, Selection, Selector, Turn,
};
use maia::tokio::{Exchanged, HttpTransport, Lagged, Mesh, SystemClock, Tls};
use maia::types::MetadataError;
use maia::view::{Member, SeedFailure, View};
use maia::wire::{Endpoint, Peer};
use maia::{
    AdmitAll, BuildError, Command, Config, Driver, DriverBuilder, Event, Handle, Identity, Instant,
    Invalid, NodeId, Reason, Rng, UnixTime, Url,
};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

type Built = Result<(Driver<HttpTransport, SystemClock>, Handle), BuildError>;
type Sealed = Vec<Vec<u8>>;
type Opened = Option<Vec<u8>>;

// Metadata, and values that serde writes and reads.
const _: fn(SocketAddr) -> Url = Url::from;
const _: fn(&NodeId) -> &str = NodeId::as_ref;
const _: fn(Invalid) -> [MetadataError; 2] =
    |it| [MetadataError::Invalid(it), MetadataError::Stopped];
const _: [Reason; 2] = [Reason::NotAdmitted, Reason::Rejected];

#[expect(dead_code, reason = "it only has to compile")]
async fn change_metadata(mesh: Mesh, node: Handle) -> Result<(), MetadataError> {
    spawnable(mesh.set_metadata("topology.kubernetes.io/zone", "a")).await?;
    spawnable(mesh.remove_metadata("zone")).await?;
    spawnable(node.set_metadata("zone", "a")).await?;
    spawnable(node.remove_metadata("zone")).await
}

#[expect(dead_code, reason = "it only has to compile")]
fn rejection(event: Event) -> Option<(NodeId, Url, String)> {
    match event {
        Event::NotAdmitted {
            by, url, reason, ..
        } => Some((by, url, reason)),
        _ => None,
    }
}

// Keys and TLS.
const _: fn(&str) -> Key = Key::stretched;
const _: fn(&Key) -> MachineId = Key::machine_id;
const _: fn(&str) -> Result<MachineId, Invalid> = str::parse;
const _: fn(&Keys, &str, &[u8]) -> Sealed = Keys::seal;
const _: fn(&Keys, &str, &[u8]) -> Opened = Keys::open;
const _: &str = maia::key::MACHINE;
const _: [Scope; 2] = [Scope::Manage, Scope::Users];
const _: fn(&[u8], KeyId) -> bool = Tls::asks_for;
const _: fn(&[u8]) -> bool = Tls::is_member;
const _: fn(&Tls) -> Option<Keys> = Tls::found_revoked;
const _: fn(&Tls, &[u8]) -> bool = Tls::is_asked;
const _: fn(&Tls, KeyId) -> bool = Tls::is_revoked;
const _: fn(&Tls, IpAddr) -> bool = Tls::may_call_by_cable;
const _: fn(&Tls, &Key) = Tls::set_machine_key;
const _: fn(&Tls, &[Key]) = Tls::set_revoked;
const _: fn(&Tls, MachineId) -> Tls = Tls::to_machine;
const _: fn(IpAddr) -> bool = maia::is_cable_address;

// The protocol.
const _: fn(Url) -> Command = Command::ForgetAddress;
const _: [fn(&View) -> bool; 2] = [View::is_rejected, View::is_mass_start];
const _: fn(&Member) -> UnixTime = Member::started_at;
const _: fn(&Handle) = |node| node.count_requests_with(|| 7_u32);
const _: fn(&View, &Url) -> Option<SeedFailure> = View::seed_failure;
const _: [SeedFailure; 4] = [
    SeedFailure::Silent,
    SeedFailure::NotAdmitted,
    SeedFailure::ForbiddenAddress,
    SeedFailure::Rejected,
];
const _: fn(&View) -> Option<Lease> = View::lease;
const _: fn(&Mesh) -> bool = Mesh::is_leader;
const _: fn(&Mesh) -> Option<u64> = Mesh::term;
const _: fn(&Lease) -> u64 = Lease::term;
const _: fn(&Lease, Instant, UnixTime) -> bool = Lease::is_valid_at;
const _: fn(&Lagged) -> u64 = Lagged::missed;
const _: fn(&Exchanged) -> bool = |exchanged| exchanged.is_search;
const _: fn(Endpoint, Peer, &http::HeaderMap) -> IncomingRequest =
    |endpoint, peer, headers| IncomingRequest::from_http(endpoint, peer, false, headers, b"{}");
const _: fn(Config, Identity) -> DriverBuilder = Driver::builder;
const _: fn(DriverBuilder, HttpTransport, SystemClock, Rng) -> Built =
    |builder, transport, clock, rng| {
        let builder = builder.election(Sticky).selector(LeastConnections);
        let builder = builder.failure_detector(maia::failure_detector::FastFail);
        builder.merge_policy(AdmitAll).build(transport, clock, rng)
    };

// The selection, and the health of replicas.
const _: [Turn; 3] = [Turn::Due, Turn::Free, Turn::Waiting];
const _: fn(&Candidate<'_>) -> (Turn, u8) = |candidate| (candidate.turn(), candidate.swap);
const _: for<'a> fn(&'a Candidate<'a>) -> &'a Member = |candidate| candidate;
const _: fn() -> Conversation = Conversation::shared;
const _: fn(&Conversation) -> bool = Selector::follows_key;
const _: fn(Candidates, Arc<Replicas>) -> Candidates = Candidates::with_replicas;
const _: fn(&LoadTracker, &str) -> Arc<Replicas> = LoadTracker::replicas;
const _: fn(&LoadTracker) -> Vec<ReplicaStatus> = LoadTracker::failing_replicas;
const _: fn(ReplicaStatus) -> (NodeId, String, Health, Failures) =
    |it| (it.member, it.kind, it.health, it.failures);
const _: fn(
    &Selection<LeastConnections>,
    &Candidates,
    &RequestInfo<'_>,
    &Candidate<'_>,
) -> ReplicaRequest = Selection::begin;
const _: fn(&ReplicaRequest, Outcome) = ReplicaRequest::answered;
const _: fn(&ReplicaRequest) = ReplicaRequest::cancel;
const _: [fn(&ReplicaRequest, &str); 2] = [ReplicaRequest::failed, ReplicaRequest::refused];

#[expect(dead_code, reason = "it only has to compile")]
fn fields_of_updates(event: Event) -> Option<(NodeId, Url)> {
    match event {
        Event::Updated {
            id,
            name,
            url,
            may_have_restarted,
            ..
        } => {
            let _: (maia::Name, bool) = (name, may_have_restarted);
            Some((id, url))
        }
        Event::DuplicateId { id, url, .. } => Some((id, url)),
        _ => None,
    }
}

const _: fn(&View) -> bool = View::is_unreached;
const _: fn(&View) -> Option<Instant> = View::last_called;
const _: fn(&maia::Metadata) -> usize = maia::Metadata::len;
const _: fn(&maia::Metadata) -> bool = maia::Metadata::is_empty;
const _: fn(&Member, &Member) -> bool = PartialEq::eq;

#[expect(dead_code, reason = "it only has to compile")]
fn unreached_address(event: Event) -> Option<Url> {
    match event {
        Event::Unreached { url, .. } => Some(url),
        _ => None,
    }
}
