//! What members that keep jobs ask each other.

use super::folder::{Kind, split};
use super::{Found, Keeper, MAX_BYTES, refused};
use crate::jobs::{Input, Jobs, KeeperId, ListId, Message, Refusal};
use crate::runtimes::driver::Handle;
use crate::runtimes::tokio::network::body::{BoxError, read_body};
use crate::runtimes::tokio::protocol_thread;
use crate::store::{Backend, blocking};
use crate::values::id::Label;
use crate::values::identity::{Command, Metadata};
use crate::values::view::{Member, Status};
use http_body_util::Full;
use hyper::body::Bytes;
use hyper::{Request, StatusCode};
use serde::{Deserialize, Serialize};
use std::cmp::Reverse;
use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

/// The path at which members ask each other.
pub(crate) const PATH: &str = "/v1/mesh/jobs";

/// How long a member waits for the result of a job before it answers that there is none yet.
const WAIT: Duration = Duration::from_secs(5);

/// How long a member has for its whole answer.
const TIMEOUT: Duration = Duration::from_secs(10);

/// The longest first line of a file.
const MAX_HEAD_BYTES: usize = 64 * 1_024;

/// The least time between two questions for a result. A member that leaves answers at once that it has none.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// A question to a member that keeps the jobs `name`.
#[derive(Debug, Deserialize, Serialize)]
pub(super) struct Question<'a> {
    pub(super) name: &'a str,
    pub(super) call: Call,
}

#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Call {
    /// Nothing but to tell what the sender has.
    Tell { from: KeeperId, message: Message },
    /// A job.
    Job(ListId),
    /// The result of a job that this member has, even if no other one has it.
    Result(ListId),
    /// The result that a client may see.
    Wait(ListId),
}

/// The pair of the metadata by which the other members find the jobs `name` of `keeper`.
pub(super) fn announcement(name: &Label, keeper: KeeperId) -> Metadata {
    let pair = Metadata::new([(name.as_str(), &*format!("{:016x}", keeper.0))]);
    pair.expect("a label and 16 digits are valid")
}

/// Checks that `node` can add `pair` to its metadata.
pub(super) fn check_room(node: &Handle, pair: &Metadata, record_bytes: usize) -> io::Result<()> {
    let view = node.view();
    let checked = view
        .me()
        .map_or(Ok(()), |me| me.record.check_room(pair, record_bytes));
    checked.map_err(|invalid| {
        let bytes: usize = pair.iter().map(|(key, value)| key.len() + value.len()).sum();
        let reason = format!(
            "the metadata of this member is full, so other members cannot find its jobs; leave {bytes} bytes of it free ({invalid})"
        );
        io::Error::new(ErrorKind::InvalidInput, reason)
    })
}

impl Keeper {
    /// Tells the others that this member keeps the jobs. The program may have removed the pair.
    pub(super) fn announce(&self) -> io::Result<()> {
        let pair = announcement(&self.name, self.me());
        let view = self.node.view();
        let key = self.name.as_str();
        if view.me().and_then(|me| me.metadata().get(key)) != pair.get(key) {
            check_room(&self.node, &pair, self.record_bytes)?;
            self.node.tell(Command::UpdateMetadata(pair));
        }
        Ok(())
    }

    /// The other members that answer and keep the jobs.
    pub(super) fn members(&self) -> Vec<(KeeperId, Member)> {
        let view = self.node.view();
        let members = view.members.iter();
        let members = members.filter_map(|it| Some((self.id_of(it)?, it.clone())));
        members.collect()
    }

    /// The id under which another member keeps the jobs. `None` if it does not keep them, or does not answer.
    pub(super) fn id_of(&self, member: &Member) -> Option<KeeperId> {
        if member.is_local || !member.confirmed || member.status != Status::Alive {
            return None;
        }
        self.announced_id(member)
    }

    pub(super) fn announced_id(&self, member: &Member) -> Option<KeeperId> {
        // Such a member sends nothing to this one. If it still got heartbeats, it would wait for
        // the jobs and acknowledgements of this member for ever.
        if member.rejects_this_node {
            return None;
        }
        let digits = member.metadata().get(self.name.as_str())?;
        u64::from_str_radix(digits, 16).ok().map(KeeperId)
    }

    pub(super) async fn answer(self: &Arc<Self>, call: Call) -> io::Result<Option<Vec<u8>>> {
        match call {
            Call::Tell { from, message } => {
                self.store.tell(Input::Receive { from, message });
                Ok(None)
            }
            Call::Job(id) => self.read_file(id, Kind::Job).await.map(Some),
            Call::Result(id) => self.read_file(id, Kind::Result).await.map(Some),
            Call::Wait(id) => match self.wait_for_result(id).await {
                Err(error) if error.kind() == ErrorKind::NotFound => {
                    Err(self.store.lack_of_object(&self.conditions()).into())
                }
                result => result,
            },
        }
    }

    /// Asks one member. `None`: it has no result yet. The error is `NotFound` if it says that it lacks the job, and otherwise
    /// `NotConnected`.
    async fn ask(&self, member: &Member, call: Call) -> io::Result<Option<Bytes>> {
        let question = Question {
            name: self.name.as_str(),
            call,
        };
        let question = serde_json::to_vec(&question)?;
        let request = Request::post(PATH).body(Full::from(question));
        let request = request.map_err(io::Error::other)?;
        let answer = async {
            // Another node may have invented the member.
            if !self.node.verify(member.id()).await {
                return Err(ErrorKind::NotConnected.into());
            }
            let answer = self.transport.request(member.url(), request).await;
            let answer = answer.map_err(not_connected)?;
            let status = answer.status();
            let body = read_body(answer.into_body(), MAX_BYTES + MAX_HEAD_BYTES);
            let body = body.await.map_err(not_connected)?;
            match status {
                StatusCode::OK => Ok(Some(body)),
                StatusCode::ACCEPTED => Ok(None),
                StatusCode::NOT_FOUND => Err(ErrorKind::NotFound.into()),
                _ => Err(ErrorKind::NotConnected.into()),
            }
        };
        timeout(TIMEOUT, answer).await.map_err(not_connected)?
    }

    /// Asks a keeper. After a restart, the member list may still have its earlier process.
    pub(super) async fn ask_keeper(
        &self,
        keeper: KeeperId,
        call: Call,
    ) -> io::Result<Option<Bytes>> {
        let mut answer = Err(ErrorKind::NotConnected.into());
        let view = self.node.view();
        let members = view.members.iter();
        let mut members: Vec<_> = members
            .filter(|it| self.id_of(it) == Some(keeper))
            .collect();
        members.sort_by_key(|member| Reverse(member.heard));
        for member in members {
            answer = self.ask(member, call.clone()).await;
            if answer.is_ok() {
                break;
            }
        }
        answer
    }

    /// Gets a file of a job, within the limit on the bandwidth.
    pub(super) async fn download(&self, id: ListId, from: KeeperId, call: Call) -> Option<Bytes> {
        let bytes = self.ask_keeper(from, call).await.ok()??;
        let pause = self.store.jobs().pace(self.store.now(), id, bytes.len());
        if !pause.is_zero() {
            sleep(pause).await;
        }
        Some(bytes)
    }

    /// Looks for a result here, or else at all other members.
    pub(super) async fn find_result(self: &Arc<Self>, id: ListId) -> io::Result<Found> {
        if self.store.has_stopped() {
            return Err(refused(Refusal::Stopped));
        }
        let (conditions, start) = (self.conditions(), self.store.now());
        let here = match self.wait_for_result(id).await {
            Ok(Some(bytes)) => return found(&bytes),
            Ok(None) if self.follows(&self.store.jobs(), id) => return Ok(Found::NotYet),
            here => here,
        };
        let mut answers = JoinSet::new();
        for (_, member) in self.members() {
            let own = Arc::clone(self);
            let ask = async move { own.ask(&member, Call::Wait(id)).await };
            answers.spawn_on(ask, &protocol_thread::runtime());
        }
        let (mut is_known, mut is_incomplete) =
            (here.is_ok(), self.store.may_miss_objects(&conditions));
        while let Some(answer) = answers.join_next().await {
            match answer {
                Ok(Ok(Some(bytes))) => return found(&bytes),
                Ok(Ok(None)) => is_known = true,
                Ok(Err(error)) if error.kind() == ErrorKind::NotFound => {}
                _ => is_incomplete = true,
            }
        }
        if self.node.view().left {
            return Err(refused(Refusal::Leaving));
        }
        if is_known {
            sleep(POLL_INTERVAL.saturating_sub(self.store.now().since(start))).await;
            return Ok(Found::NotYet);
        }
        match here {
            Err(error) if error.kind() != ErrorKind::NotFound => Err(error),
            _ if is_incomplete => Err(not_connected(
                "members that may have the job do not answer: ask again",
            )),
            _ => Ok(Found::Nothing),
        }
    }

    /// Whether this member will get the result of a job that it has.
    fn follows(&self, jobs: &Jobs, id: ListId) -> bool {
        !self.store.is_leaving() && !self.node.view().left && !jobs.is_behind(id)
    }

    /// Waits some seconds until all members that keep a job and answer have its result. Then it stays.
    async fn wait_for_result(self: &Arc<Self>, id: ListId) -> io::Result<Option<Vec<u8>>> {
        let is_done =
            |jobs: &Jobs| jobs.get(id).is_none() || jobs.open_lines(id) == 0 && jobs.is_copied(id);
        let is_over = (self.store).wait_until(|jobs| is_done(jobs) || !self.follows(jobs, id));
        drop(timeout(WAIT, is_over).await);
        if !is_done(&self.store.jobs()) {
            return Ok(None);
        }
        self.read_file(id, Kind::Result).await.map(Some)
    }

    pub(super) async fn read_file(self: &Arc<Self>, id: ListId, kind: Kind) -> io::Result<Vec<u8>> {
        let own = Arc::clone(self);
        blocking(move || own.folder.read(id, kind)).await
    }
}

fn found(bytes: &[u8]) -> io::Result<Found> {
    let (result, output) = split(bytes)?;
    Ok(Found::Done(result, output.to_vec()))
}

fn not_connected(cause: impl Into<BoxError>) -> io::Error {
    io::Error::new(ErrorKind::NotConnected, cause)
}
