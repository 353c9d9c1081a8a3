//! The slots that other members hold for the requests of this one.
//!
//! A reservation serves the requests of all runtimes, so it runs on the protocol thread.

use super::sender::{Deadline, Sender};
use crate::load_balancing::selector::Reservation;
use crate::runtimes::tokio::protocol_thread;
use crate::runtimes::tokio::replay_body::AttemptBody;
use crate::runtimes::tokio::slot_messages::{
    self, AGE, CLIENT, RELEASE_PATH, RESERVE_PATH, SLOT, WANTED,
};
use crate::values::view::Member;
use http_body_util::Full;
use hyper::http::request::Builder;
use hyper::{HeaderMap, Request};
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::Handle as Runtime;

/// A member frees a held slot by itself after this time.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(1);

/// A slot that a member holds. It is given back if this is dropped.
pub(crate) struct ReservedSlot {
    sender: Arc<Sender>,
    member: Member,
    runtime: Runtime,
    /// `None` once a request has it.
    number: Option<u64>,
}

impl ReservedSlot {
    /// The number with which a request claims the slot.
    pub(crate) fn into_number(mut self) -> Option<u64> {
        self.number.take()
    }
}

impl Drop for ReservedSlot {
    fn drop(&mut self) {
        let Some(number) = self.number else {
            return;
        };
        let sender = Arc::clone(&self.sender);
        let member = self.member.clone();
        self.runtime.spawn(async move {
            let request = Request::post(RELEASE_PATH).header(SLOT, number);
            call(
                &sender,
                &member,
                request,
                Some(Deadline::after(RELEASE_TIMEOUT)),
            )
            .await;
        });
    }
}

/// Asks a member for slots, for as long as requests wait for it.
pub(crate) fn keep(sender: &Arc<Sender>, reservation: Reservation<ReservedSlot>) {
    let sender = Arc::clone(sender);
    let member = reservation.member().clone();
    protocol_thread::runtime().spawn(reservation.keep_many(move |client, age, count| {
        let millis = u64::try_from(age.as_millis()).unwrap_or(u64::MAX);
        let request = Request::post(RESERVE_PATH)
            .header(CLIENT, client)
            .header(AGE, millis)
            .header(WANTED, count);
        reserve(Arc::clone(&sender), member.clone(), request)
    }));
}

async fn reserve(sender: Arc<Sender>, member: Member, request: Builder) -> Vec<ReservedSlot> {
    let headers = call(&sender, &member, request, None)
        .await
        .unwrap_or_default();
    let slot = |number| ReservedSlot {
        sender: Arc::clone(&sender),
        member: member.clone(),
        runtime: Runtime::current(),
        number: Some(number),
    };
    slot_messages::granted(&headers)
        .into_iter()
        .map(slot)
        .collect()
}

/// Sends a request without a body, and returns the headers of its response.
async fn call(
    sender: &Sender,
    member: &Member,
    request: Builder,
    deadline: Option<Deadline>,
) -> Option<HeaderMap> {
    let request = request.body(AttemptBody::from(Full::default())).ok()?;
    let (head, _) = sender.exchange(member, request, deadline).await.ok()?;
    Some(head.headers)
}
