//! Late binding moves no request to a member that its selector refuses.

use super::Workers;
use crate::load_balancing::client::servers::post;
use maia::selector::{Candidate, RequestInfo, Selector};
use maia::{Command, Rng};
use std::time::Duration;
use wait::eventually;

struct OnlyAna {
    /// Whether `spill_delay` says so too.
    limits_spilling: bool,
}

impl Selector for OnlyAna {
    fn select<'a>(
        &self,
        _: &RequestInfo<'_>,
        all: &[Candidate<'a>],
        _: &mut Rng,
    ) -> Option<Candidate<'a>> {
        all.iter()
            .copied()
            .find(|member| member.name().as_str() == "ana")
    }

    fn spill_delay(
        &self,
        _: &RequestInfo<'_>,
        _: &Candidate<'_>,
        other: &Candidate<'_>,
    ) -> Option<Duration> {
        (!self.limits_spilling || other.name().as_str() == "ana").then_some(Duration::ZERO)
    }
}

#[tokio::test]
async fn a_waiting_request_goes_to_no_refused_member_even_if_its_own_drains() {
    for limits_spilling in [true, false] {
        let mut workers = Workers::start(100).await;
        let client = workers.client().selector(OnlyAna { limits_spilling });
        let _long = client.send(post("long")).await.expect("a response");
        let running = workers.next().await;
        let response = tokio::spawn(client.send(post("short")));
        let (ana, limit, _) = &workers.workers[0];
        eventually("it waits at the sender", || {
            limit.reservations() == 1 || response.is_finished()
        })
        .await;
        ana.node().tell(Command::Drain);
        eventually("it has moved", || {
            limit.queued() == 1 || response.is_finished()
        })
        .await;
        drop(running);
        assert_eq!(workers.next().await.member, "ana");
    }
}

/// Chooses ana, and waits an hour for its slot.
struct PrefersAna;

impl Selector for PrefersAna {
    fn select<'a>(
        &self,
        _: &RequestInfo<'_>,
        all: &[Candidate<'a>],
        _: &mut Rng,
    ) -> Option<Candidate<'a>> {
        all.iter()
            .copied()
            .min_by_key(|member| member.name().as_str() != "ana")
    }

    fn spill_delay(
        &self,
        _: &RequestInfo<'_>,
        _: &Candidate<'_>,
        _: &Candidate<'_>,
    ) -> Option<Duration> {
        Some(Duration::from_secs(3_600))
    }
}

#[tokio::test]
async fn a_request_does_not_wait_out_its_delay_for_a_member_that_drains() {
    let mut workers = Workers::start(100).await;
    let client = workers.client().selector(PrefersAna);
    let _long = client.send(post("long")).await.expect("a response");
    let _running = workers.next().await;
    tokio::spawn(client.send(post("short")));
    let (ana, limit, _) = &workers.workers[0];
    eventually("it waits at the sender", || limit.reservations() == 1).await;
    ana.node().tell(Command::Drain);
    assert_eq!(workers.next().await.member, "bob");
}
