//! Late binding: a request that finds no free slot waits here, for the first one of any member.

use super::{Attempt, Attempts, no_member};
use crate::load_balancing::choice::{Choice, Choices};
use crate::load_balancing::selector::QueueKey;
use crate::runtimes::tokio::outbound::client::policy::ClientName;
use crate::runtimes::tokio::outbound::recipient::Recipient;
use crate::runtimes::tokio::outbound::reserved_slot::{self, ReservedSlot};
use crate::runtimes::tokio::outbound::send_error::{SendError, SendErrorKind};
use crate::runtimes::tokio::replay_body::AttemptBody;
use crate::runtimes::tokio::slot_messages::{CLIENT, DECLINED_BYTES, IF_FREE, SLOT};
use crate::values::view::Member;
use hyper::HeaderMap;
use hyper::body::Body;
use hyper::header::HeaderValue;
use std::io;
use tokio::time::timeout_at;

impl Attempts<'_> {
    /// As [`Attempts::attempt`], but if `choice` has no free slot, the attempt is made at the member
    /// that has one first. Waiting for it uses up no retry.
    pub(super) async fn attempt_with_slot(
        &self,
        mut choice: Choice,
        mut body: AttemptBody,
        members: &mut Choices<'_>,
    ) -> Attempt {
        let client = ClientName::header_of(&self.head);
        let limit = self.policy.replay_bytes.min(DECLINED_BYTES) as u64;
        let is_short = body.size_hint().upper().is_some_and(|bytes| bytes <= limit);
        let mut held = None;
        loop {
            let member = Member::clone(&choice);
            if choice.may_decline() && !is_short {
                choice.cancel();
                drop(choice);
            } else {
                let mut headers = HeaderMap::new();
                headers.insert(CLIENT, client.clone());
                if let Some(number) = held {
                    headers.insert(SLOT, HeaderValue::from(number));
                } else if choice.may_decline() {
                    headers.insert(SLOT, IF_FREE);
                }
                let attempt = self.attempt(Recipient::from(choice), body, headers).await;
                if !attempt.is_declined {
                    return attempt;
                }
                let Some(again) = self.body.start() else {
                    return attempt;
                };
                body = again;
            }
            (choice, held) = match self.wait_for_slot(&client, members).await {
                Ok(next) => next,
                Err(error)
                    if error.kind() == SendErrorKind::NoMember
                        && self.is_shutting_down(&member) =>
                {
                    let mut headers = HeaderMap::new();
                    headers.insert(CLIENT, client);
                    return self
                        .attempt(Recipient::Addressed(Box::new(member)), body, headers)
                        .await;
                }
                Err(error) => return Attempt::failed(error, false),
            };
        }
    }

    /// Whether `member` drains or has just left. It still works off its queue, which is the last chance for the requests that have
    /// waited for it.
    fn is_shutting_down(&self, member: &Member) -> bool {
        let view = self.policy.balancer.members().view();
        view.member(member.id()).is_none_or(Member::is_draining)
    }

    /// The member that has a slot first, with the number of that slot. Without a number, no member
    /// takes reservations, and the request is to wait in the queue of this one.
    async fn wait_for_slot(
        &self,
        client: &HeaderValue,
        members: &mut Choices<'_>,
    ) -> Result<(Choice, Option<u64>), SendError> {
        let sender = &self.policy.sender;
        let key = QueueKey {
            queue: self.policy.target.service(),
            client: client.to_str().unwrap_or_default(),
        };
        let keep = |reservation| reserved_slot::keep(sender, reservation);
        let waiting = members.wait_as(&self.policy.waiting, key, keep);
        match timeout_at(self.deadline.at, waiting).await {
            Ok(Some((choice, slot))) => Ok((choice, slot.and_then(ReservedSlot::into_number))),
            Ok(None) => Err(no_member(format!(
                "no member offers the service \"{}\" any longer",
                key.queue
            ))),
            Err(_) => {
                let reason = format!("no member had a free slot, and {}", self.deadline.error());
                let cause = io::Error::new(io::ErrorKind::TimedOut, reason);
                Err(SendError::without_member(SendErrorKind::Timeout, cause))
            }
        }
    }
}
