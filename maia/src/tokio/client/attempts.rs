//! The attempts of one request: which member gets it, and whether another one may get it afterwards.

use super::policy::{AffinityKey, Idempotent, Policy, Target};
use crate::choice::Choices;
use crate::id::NodeId;
use crate::tokio::member_body::MemberBody;
use crate::tokio::recipient::Recipient;
use crate::tokio::replay_body::{AttemptBody, ReplayBody};
use crate::tokio::send_error::{SendError, SendErrorKind};
use crate::tokio::sender::Deadline;
use crate::tokio::verdict::Verdict;
use crate::view::{Capability, Status};
use hyper::http::request::Parts;
use hyper::{Request, Response};
use std::io;
use std::sync::Arc;
use tokio::time::{Instant, timeout_at};

pub(super) type Outcome = Result<Response<MemberBody>, SendError>;

/// A request with all that its attempts have in common.
struct Attempts<'a> {
    policy: &'a Policy,
    head: Parts,
    body: ReplayBody,
    deadline: Deadline,
    may_run_twice: bool,
}

/// Sends a request to one member after the other, as far as `policy` allows.
pub(super) async fn send(policy: Arc<Policy>, mut head: Parts, body: ReplayBody) -> Outcome {
    let key = head.extensions.remove::<AffinityKey>();
    let is_idempotent = head.extensions.remove::<Idempotent>().is_some() || policy.is_idempotent;
    let attempts = Attempts {
        may_run_twice: is_idempotent || head.method.is_safe(),
        deadline: Deadline::after(policy.timeout),
        policy: &policy,
        head,
        body,
    };
    match &policy.target {
        Target::Service(Ok(service)) => {
            let mut members = policy.balancer.choose(Capability::Service(service));
            if let Some(key) = &key {
                members = members.for_key(key.as_str());
            }
            let none = || no_member(format!("no member offers the service \"{service}\""));
            let first = attempts.choose(&mut members).await?.ok_or_else(none)?;
            attempts.run(first, Some(&mut members)).await
        }
        Target::Service(Err(invalid)) => Err(no_member(format!(
            "the name of the service is not valid: {}",
            invalid.reason()
        ))),
        Target::Member(id) => attempts.run(attempts.find(id).await?, None).await,
        Target::Leader => {
            let leader = policy.balancer.members().view().leader.clone();
            let leader = leader.ok_or_else(|| no_member("the mesh has no leader now".into()))?;
            attempts.run(attempts.find(&leader).await?, None).await
        }
    }
}

impl Attempts<'_> {
    /// The next member that offers the service, if one is left.
    async fn choose(&self, members: &mut Choices<'_>) -> Result<Option<Recipient>, SendError> {
        let choice = timeout_at(self.deadline.at, members.next()).await;
        Ok(choice.map_err(|_| self.timed_out())?.map(Recipient::Chosen))
    }

    /// The member `id`, once it has answered at its address: another node may have invented it.
    async fn find(&self, id: &NodeId) -> Result<Recipient, SendError> {
        let members = self.policy.balancer.members();
        let member = members.view().member(id).cloned();
        let member = member.filter(|it| matches!(it.status, Status::Alive | Status::Suspect));
        let member = member.ok_or_else(|| no_member(format!("{id} is no member of the mesh")))?;
        if !member.is_local && !member.verified {
            let is_verified = timeout_at(self.deadline.at, members.verify(id)).await;
            if !is_verified.map_err(|_| self.timed_out())? {
                let cause = io::Error::other("it does not answer at its address");
                return Err(SendError::new(&member, SendErrorKind::Connect, cause));
            }
        }
        Ok(Recipient::Addressed(member))
    }

    fn timed_out(&self) -> SendError {
        SendError::without_member(SendErrorKind::Timeout, self.deadline.error())
    }

    /// Sends the request to `recipient`, and after a failure to `others`.
    async fn run(&self, mut recipient: Recipient, mut others: Option<&mut Choices<'_>>) -> Outcome {
        self.policy.budget.add_request();
        let mut body = self.body.start().expect("no attempt has read it");
        let (mut retries, mut earlier) = (self.policy.retries, None);
        loop {
            let (outcome, may_retry) = self.attempt(recipient, body).await;
            // A failed connection must not hide that an earlier member may have run the request.
            let is_unsent = outcome.as_ref().is_err_and(|error| !error.may_have_run());
            let outcome = earlier.take().filter(|_| is_unsent).unwrap_or(outcome);
            let next = match &mut others {
                Some(others) if may_retry && retries > 0 => self.prepare_retry(others).await,
                _ => None,
            };
            let Some(next) = next else {
                return outcome;
            };
            (recipient, body) = next;
            (retries, earlier) = (retries - 1, Some(outcome));
        }
    }

    /// Returns the outcome at one member, and whether the next one may get the request.
    async fn attempt(&self, recipient: Recipient, body: AttemptBody) -> (Outcome, bool) {
        let (sender, member) = (&self.policy.sender, recipient.member());
        let deadline = match self.policy.attempt_timeout {
            Some(timeout) => self.deadline.min(Deadline::after(timeout)),
            None => self.deadline,
        };
        let request = Request::from_parts(self.head.clone(), body);
        let error = match sender.exchange(member, request, Some(deadline)).await {
            Ok((head, body)) => {
                let verdict = (self.policy.classify)(&head);
                recipient.report_response(verdict);
                let may_retry = match verdict {
                    Verdict::Success | Verdict::Rejected => false,
                    Verdict::NotRun => true,
                    Verdict::Failure => self.may_run_twice,
                };
                return (Ok(sender.response(head, body, recipient)), may_retry);
            }
            Err(error) => match self.body.failure() {
                Some(failure) => {
                    let cause = format!("the body of the request has failed: {failure}");
                    SendError::new(member, SendErrorKind::RequestBody, io::Error::other(cause))
                }
                None => error,
            },
        };
        recipient.report_error(error.kind());
        let may_retry = match error.kind() {
            SendErrorKind::InvalidRequest | SendErrorKind::RequestBody => false,
            _ => self.may_run_twice || !error.may_have_run(),
        };
        (Err(error), may_retry)
    }

    /// The next member and its body, if there are time, a member and budget for a retry, and the body is still there.
    async fn prepare_retry(&self, members: &mut Choices<'_>) -> Option<(Recipient, AttemptBody)> {
        if Instant::now() >= self.deadline.at || !self.body.can_start() {
            return None;
        }
        let recipient = self.choose(members).await.ok()??;
        if !self.policy.budget.try_retry() {
            return None;
        }
        // This is last, because it ends the upload of the earlier attempt, whose response the caller gets otherwise.
        Some((recipient, self.body.start()?))
    }
}

fn no_member(reason: String) -> SendError {
    let cause = io::Error::new(io::ErrorKind::NotFound, reason);
    SendError::without_member(SendErrorKind::NoMember, cause)
}
