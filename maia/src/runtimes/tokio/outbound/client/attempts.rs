//! The attempts of one request: which member gets it, and whether another one may get it afterwards.

mod late_binding;

use super::policy::{AffinityKey, Idempotent, Policy, Target};
use crate::load_balancing::choice::Choices;
use crate::load_balancing::selector::SLOTS_KEY;
use crate::runtimes::tokio::grpc;
use crate::runtimes::tokio::outbound::member_body::MemberBody;
use crate::runtimes::tokio::outbound::recipient::Recipient;
use crate::runtimes::tokio::outbound::response_report::ResponseReport;
use crate::runtimes::tokio::outbound::send_error::{SendError, SendErrorKind};
use crate::runtimes::tokio::outbound::sender::{Deadline, RawBody};
use crate::runtimes::tokio::outbound::verdict::Verdict;
use crate::runtimes::tokio::replay_body::{AttemptBody, ReplayBody};
use crate::runtimes::tokio::slot_messages::{DECLINED, FULL, IF_FREE, RETURNED, SERVICE, SLOT};
use crate::values::id::NodeId;
use crate::values::view::{Capability, Status};
use hyper::body::Body;
use hyper::header::HeaderValue;
use hyper::http::request::Parts;
use hyper::http::response;
use hyper::{HeaderMap, Request, Response, StatusCode};
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep_until, timeout_at};

const DEFAULT_TIMEOUT: Duration = Duration::from_secs(30);

pub(super) type Outcome = Result<Response<MemberBody>, SendError>;

/// A request with all that its attempts have in common.
struct Attempts<'a> {
    policy: &'a Policy,
    head: Parts,
    body: ReplayBody,
    /// For the head of the response.
    deadline: Deadline,
    /// For a whole gRPC call.
    call_deadline: Option<Deadline>,
    may_run_twice: bool,
}

/// How a request went at one member.
struct Attempt {
    outcome: Outcome,
    /// Whether the next member may get the request.
    may_retry: bool,
    /// Whether the member had no free slot, and was asked to decline the request then.
    is_declined: bool,
    /// Whether the member shuts down, and has returned the request from its queue.
    is_returned: bool,
}

/// Sends a request to one member after the other, as far as `policy` allows.
pub(super) async fn send(policy: Arc<Policy>, mut head: Parts, body: ReplayBody) -> Outcome {
    let key = head.extensions.remove::<AffinityKey>();
    let is_idempotent = head.extensions.remove::<Idempotent>().is_some() || policy.is_idempotent;
    // A handler may forward a request with the header of its own sender.
    head.headers.remove(SERVICE);
    let call_deadline = grpc::timeout(head.version, &head.headers).map(Deadline::after);
    let deadline = match (policy.timeout.map(Deadline::after), call_deadline) {
        (Some(own), Some(call)) => own.min(call),
        (Some(only), None) | (None, Some(only)) => only,
        (None, None) => Deadline::after(DEFAULT_TIMEOUT),
    };
    let attempts = Attempts {
        may_run_twice: is_idempotent || head.method.is_safe(),
        deadline,
        call_deadline,
        policy: &policy,
        head,
        body,
    };
    let outcome = attempts.send(key.as_ref()).await;
    #[cfg(feature = "tonic")]
    if grpc::is_call(attempts.head.version, &attempts.head.headers) {
        return outcome.map_err(grpc::status::attach);
    }
    outcome
}

impl Attempts<'_> {
    async fn send(&self, key: Option<&AffinityKey>) -> Outcome {
        let balancer = &self.policy.balancer;
        if balancer.is_frozen() {
            let reason = "the node of this client has stopped; keep the `Mesh` for as long as its clients are used";
            return Err(no_member(reason.into()));
        }
        match &self.policy.target {
            Target::Service(Ok(service)) => {
                let mut members = balancer.choose(Capability::Service(service));
                if let Some(key) = key {
                    members = members.for_key(key.as_str());
                }
                if self.policy.binds_late {
                    members = members.expecting_members();
                }
                let none = || no_member(format!("no member offers the service \"{service}\""));
                let first = self.choose(&mut members).await?.ok_or_else(none)?;
                self.run(first, Some(&mut members)).await
            }
            Target::Service(Err(invalid)) => Err(no_member(format!(
                "the name of the service is not valid: {}",
                invalid.reason()
            ))),
            Target::Member(id) => self.run(self.find(id).await?, None).await,
            Target::Leader => {
                let leader = balancer.members().view().leader.clone();
                let leader =
                    leader.ok_or_else(|| no_member("the mesh has no leader now".into()))?;
                self.run(self.find(&leader).await?, None).await
            }
        }
    }

    /// The next member that offers the service, if one is left.
    async fn choose(&self, members: &mut Choices<'_>) -> Result<Option<Recipient>, SendError> {
        // The block makes its timer only if the choice has to wait, which is rare.
        let deadline = async { sleep_until(self.deadline.at).await };
        tokio::select! {
            biased;
            choice = members.next() => Ok(choice.map(Recipient::from)),
            () = deadline => Err(self.timed_out()),
        }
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
        Ok(Recipient::Addressed(Box::new(member)))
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
            let Attempt {
                outcome,
                may_retry,
                is_returned,
                ..
            } = match (recipient, &mut others) {
                (Recipient::Chosen(choice), Some(members)) if self.policy.binds_late => {
                    // Other requests need none of the memory for this.
                    Box::pin(self.attempt_with_slot(*choice, body, members)).await
                }
                (recipient, _) => self.attempt(recipient, body, HeaderMap::new()).await,
            };
            // A failed connection must not hide that an earlier member may have run the request.
            let is_unsent =
                is_returned || outcome.as_ref().is_err_and(|error| !error.may_have_run());
            let outcome = earlier.take().filter(|_| is_unsent).unwrap_or(outcome);
            let Some(others) = &mut others else {
                return outcome;
            };
            if !may_retry || (!is_unsent && retries == 0) {
                return outcome;
            }
            let Some(next) = self.prepare_retry(others, is_unsent).await else {
                return outcome;
            };
            (recipient, body) = next;
            earlier = Some(outcome);
            if !is_unsent {
                retries -= 1;
            }
        }
    }

    /// Sends the request to one member, with `headers` in addition to its own.
    async fn attempt(
        &self,
        recipient: Recipient,
        body: AttemptBody,
        mut headers: HeaderMap,
    ) -> Attempt {
        let (sender, member) = (&self.policy.sender, recipient.member());
        let deadline = match self.policy.attempt_timeout {
            Some(timeout) => self.deadline.min(Deadline::after(timeout)),
            None => self.deadline,
        };
        if let Some(service) = self.movable_within(&recipient, &body) {
            headers.insert(SERVICE, service);
        }
        let mut request = Request::from_parts(self.head.clone(), body);
        let mut may_decline = false;
        for (name, value) in &headers {
            may_decline |= name == SLOT && value == IF_FREE;
            if let Err(full) = request.headers_mut().try_insert(name, value.clone()) {
                let error = SendError::new(
                    member,
                    SendErrorKind::InvalidRequest,
                    io::Error::other(full),
                );
                recipient.report_error(error.kind());
                return Attempt::failed(error, false);
            }
        }
        let call_deadline = self.call_deadline.map(|it| it.at);
        if let Some(at) = call_deadline {
            grpc::set_timeout(request.headers_mut(), at);
        }
        let error = match sender.exchange(member, request, Some(deadline)).await {
            // The member ends the call at the same deadline, which is no failure of its own.
            Ok(_) if call_deadline.is_some_and(|at| Instant::now() >= at) => {
                SendError::new(member, SendErrorKind::Timeout, self.deadline.error())
            }
            Ok(response) => return self.judge(recipient, response, may_decline),
            Err(error) => match self.body.failure() {
                Some(failure) => {
                    let cause = format!("the body of the request has failed: {failure}");
                    SendError::new(member, SendErrorKind::RequestBody, io::Error::other(cause))
                }
                // The short timeout of a whole request says nothing about the member.
                None if error.kind() == SendErrorKind::Timeout
                    && !error.may_have_run()
                    && deadline < self.deadline =>
                {
                    error.not_connected()
                }
                None => error,
            },
        };
        recipient.report_error(error.kind());
        let may_retry = match error.kind() {
            SendErrorKind::InvalidRequest | SendErrorKind::RequestBody => false,
            _ => self.may_run_twice || !error.may_have_run(),
        };
        Attempt::failed(error, may_retry)
    }

    /// The name of the service, if `recipient` has a queue, and another member could get the request from there.
    fn movable_within(&self, recipient: &Recipient, body: &AttemptBody) -> Option<HeaderValue> {
        let Recipient::Chosen(member) = recipient else {
            return None;
        };
        let is_too_long = body.size_hint().lower() > self.policy.replay_bytes as u64;
        if is_too_long || member.metadata().get(SLOTS_KEY).is_none() {
            return None;
        }
        HeaderValue::from_str(self.policy.target.service()).ok()
    }

    /// Judges a response by its head.
    fn judge(
        &self,
        recipient: Recipient,
        (mut head, body): (response::Parts, RawBody),
        may_decline: bool,
    ) -> Attempt {
        // A handler that passes this response on has run, so its caller must not see the mark.
        let mark = match head.status {
            StatusCode::TOO_MANY_REQUESTS => head.headers.remove(SLOT),
            _ => None,
        };
        let is_declined = may_decline && mark == Some(DECLINED);
        let is_returned = mark == Some(FULL) && head.headers.remove(RETURNED).is_some();
        if is_declined || is_returned {
            recipient.report_declined();
        }
        let rule = self.policy.classify.clone();
        let verdict = if is_declined || mark == Some(FULL) {
            Verdict::NotRun
        } else {
            Verdict::by(rule.as_ref(), &head)
        };
        let report = ResponseReport::new(recipient, verdict, rule, self.body.watch_failure());
        let may_retry = match verdict {
            Verdict::Success | Verdict::Rejected => false,
            Verdict::NotRun => true,
            Verdict::Failure => self.may_run_twice,
        };
        let call_deadline = self.call_deadline.map(|it| it.at);
        Attempt {
            outcome: Ok(self
                .policy
                .sender
                .response(head, body, report, call_deadline)),
            may_retry,
            is_declined,
            is_returned,
        }
    }

    /// The next member and its body, if there are time, a member and budget for a retry, and the body is still there. An attempt
    /// that `was_unsent` has added no load, so its retry needs no budget.
    async fn prepare_retry(
        &self,
        members: &mut Choices<'_>,
        was_unsent: bool,
    ) -> Option<(Recipient, AttemptBody)> {
        if Instant::now() >= self.deadline.at || !self.body.can_start() {
            return None;
        }
        let recipient = self.choose(members).await.ok()??;
        if !was_unsent && !self.policy.budget.try_retry() {
            return None;
        }
        // This is last, because it ends the upload of the earlier attempt, whose response the caller gets otherwise.
        Some((recipient, self.body.start()?))
    }
}

impl Attempt {
    fn failed(error: SendError, may_retry: bool) -> Self {
        Self {
            outcome: Err(error),
            may_retry,
            is_declined: false,
            is_returned: false,
        }
    }
}

fn no_member(reason: String) -> SendError {
    let cause = io::Error::new(io::ErrorKind::NotFound, reason);
    SendError::without_member(SendErrorKind::NoMember, cause)
}
