//! The released items with which a service calls its other instances, restarts and stops. This file does not compile if a signature
//! changes.

use super::spawnable;
use http::response::Parts;
use maia::election::{Bully, Election, QuorumProblem};
use maia::failure_detector::HeartbeatIntervals;
use maia::tokio::{
    AffinityKey, ClientName, GracefulServer, HttpTransport, Idempotent, RetryBudget, SendError,
    SendErrorKind, ServeError, Verdict,
};
use maia::view::{Member, View};
use maia::{
    Client, Command, Config, DriverBuilder, Event, FormerMember, Invalid, Jobs, Mesh, MeshBuilder,
    Metadata, Name, NodeId, Url,
};
use std::io;
use std::time::Duration;

type Former = Vec<FormerMember>;

// The client.
const _: fn(Client, Duration) -> Client = Client::attempt_timeout;
const _: fn(Client, usize) -> Client = Client::replay_limit;
const _: fn(Client, u32) -> Client = Client::retries;
const _: fn(Client) -> Client = |client| client.idempotent().classify(Verdict::of);
const _: fn(Client) -> Client = Client::late_binding;
const _: fn(&Client) -> Client = Client::to_leader;
const _: fn(&Client, &NodeId) -> Client = Client::to_member;
const _: fn(&Parts) -> Verdict = Verdict::of;
const _: [Verdict; 4] = [
    Verdict::Success,
    Verdict::Failure,
    Verdict::Rejected,
    Verdict::NotRun,
];
const _: fn(&SendError) -> (SendErrorKind, bool) = |error| (error.kind(), error.may_have_run());
const _: fn(&SendError) -> Option<&Name> = SendError::member_name;
const _: fn(&SendError) -> Option<&Url> = SendError::member_url;
const _: [SendErrorKind; 7] = [
    SendErrorKind::Connect,
    SendErrorKind::InvalidRequest,
    SendErrorKind::MemberEnded,
    SendErrorKind::NoMember,
    SendErrorKind::NoResponse,
    SendErrorKind::RequestBody,
    SendErrorKind::Timeout,
];
const _: Idempotent = Idempotent;
const _: fn(String) -> AffinityKey = AffinityKey::new;
const _: fn(&AffinityKey) -> &str = AffinityKey::as_str;
const _: fn(&str) -> ClientName = ClientName::new;
const _: fn(&RetryBudget) = RetryBudget::add_request;
const _: fn(&RetryBudget) -> bool = RetryBudget::try_retry;
const _: fn(HttpTransport, Duration) -> HttpTransport = HttpTransport::with_exchange_timeout;

// Restarts, and the leader.
const _: fn(NodeId, Name, Url) -> FormerMember = FormerMember::new;
const _: fn(Url) -> FormerMember = FormerMember::at;
const _: [fn(MeshBuilder, Former) -> MeshBuilder; 2] = [
    MeshBuilder::former_members,
    MeshBuilder::members_left_behind,
];
const _: [fn(DriverBuilder, Former) -> DriverBuilder; 2] = [
    DriverBuilder::former_members,
    DriverBuilder::members_left_behind,
];
const _: fn(MeshBuilder, Duration) -> MeshBuilder = MeshBuilder::lease_duration;
const _: fn(DriverBuilder, Duration) -> DriverBuilder = DriverBuilder::lease_duration;
const _: fn(&Config, Duration) -> Result<(), Invalid> = Config::check_lease_duration;
const _: fn(&Bully, &Member) -> u64 = Election::priority;
const _: fn(&View) -> &[QuorumProblem] = View::quorum_problems;
const _: fn(&View, &Url) -> bool = View::is_forgotten;
const _: fn(u64) -> Event = |term| Event::LeaderTaskReturned { term };
const _: fn(Vec<Member>) -> View = View::from_iter;
const _: fn() -> [Command; 3] = || {
    [
        Command::AddLeaderTask,
        Command::RemoveLeaderTask,
        Command::Decommission,
    ]
};
const _: fn(&mut HeartbeatIntervals, Duration) = HeartbeatIntervals::add;
const _: fn(&HeartbeatIntervals) -> (u32, Duration, Duration) =
    |it| (it.count(), it.mean(), it.deviation());
const _: usize = Metadata::MAX_BYTES;

// Jobs, and the shutdown.
const _: fn(&Jobs) -> Option<io::Error> = Jobs::take_disk_error;
const _: [fn(io::Error) -> ServeError; 2] = [ServeError::Handover, ServeError::Signal];
const _: fn() -> ServeError = || ServeError::Stopped;

#[expect(dead_code, reason = "it only has to compile")]
async fn futures(mesh: Mesh, server: GracefulServer) -> super::Result {
    let jobs = mesh.jobs_builder("reports", "folder").concurrency_limit(2);
    let _: Jobs = jobs.run(|input: Vec<u8>| async { input }).await?;
    spawnable(mesh.try_leave()).await?;
    let server = server.response_timeout(Duration::ZERO).signal(async {});
    let shutdown = spawnable(server.into_future()).await?;
    let _: bool = shutdown.has_finished_responses;
    let _: bool = shutdown.has_handed_over;
    Ok(())
}
