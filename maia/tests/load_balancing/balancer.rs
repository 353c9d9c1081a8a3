//! A balancer over members that come from no mesh.

use maia::selector::{Candidate, RequestInfo};
use maia::{
    Balancer, Clock, Identity, Instant, Membership, Rng, Selector, StaticMembership, UnixTime,
};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// A clock that shows the seconds that the test sets.
#[derive(Clone, Default)]
struct ManualClock(Arc<AtomicU64>);

impl Clock for ManualClock {
    fn now(&self) -> Instant {
        Instant::after_start(Duration::from_secs(self.0.load(Ordering::Relaxed)))
    }

    fn wall(&self) -> UnixTime {
        UnixTime::default()
    }

    fn sleep_until(&self, _: Instant) -> impl Future<Output = ()> + Send + 'static {
        std::future::pending()
    }
}

/// Chooses the available member with the smallest id.
struct First;

impl Selector for First {
    fn select<'a>(
        &self,
        _: &RequestInfo<'_>,
        available: &[Candidate<'a>],
        _: &mut Rng,
    ) -> Option<Candidate<'a>> {
        Some(available[0])
    }
}

fn servers(names: &[&str]) -> StaticMembership {
    StaticMembership::new(names.iter().map(|name| {
        let url = format!("http://{name}:80").parse().expect("a valid URL");
        let (id, name) = (name.parse().expect("an id"), name.parse().expect("a name"));
        Identity {
            services: vec!["mail".parse().expect("a label")],
            ..Identity::new(id, name, url)
        }
    }))
}

async fn next(members: &Balancer) -> maia::Choice {
    members
        .choose_service("mail")
        .next()
        .await
        .expect("a member")
}

#[test]
fn a_fixed_list_finds_its_members_by_id_in_any_order() {
    let view = servers(&["eve", "ana", "bob"]).view();
    for name in ["ana", "bob", "eve"] {
        assert!(
            view.member(&name.parse().expect("an id")).is_some(),
            "{name}"
        );
    }
}

#[tokio::test]
async fn clones_of_a_balancer_share_the_requests_in_flight() {
    let members = Balancer::new(servers(&["ana", "bob"]), ManualClock::default());
    let (clone, busy) = (members.clone(), next(&members).await);
    for _ in 0..20 {
        let other = next(&clone).await;
        assert_ne!(other.id(), busy.id());
        other.answered();
    }
}

#[tokio::test]
async fn an_unreachable_member_of_a_fixed_list_is_tried_again_later() {
    let clock = ManualClock::default();
    let members = Balancer::new(servers(&["ana", "bob"]), clock.clone()).with_selector(First);
    next(&members).await.unreachable();
    let mut chosen = Vec::new();
    for seconds in [0, 1, 120] {
        clock.0.store(seconds, Ordering::Relaxed);
        chosen.push(next(&members).await.name().to_string());
    }
    assert_eq!(chosen, ["bob", "bob", "ana"]);
}

/// Accepts only the member with this name.
struct Only(&'static str);

impl Selector for Only {
    fn select<'a>(
        &self,
        _: &RequestInfo<'_>,
        available: &[Candidate<'a>],
        _: &mut Rng,
    ) -> Option<Candidate<'a>> {
        let mut members = available.iter().copied();
        members.find(|member| member.name().as_str() == self.0)
    }
}

#[tokio::test]
async fn a_selector_that_accepts_no_healthy_member_is_offered_the_others() {
    let members = Balancer::new(servers(&["ana", "bob"]), ManualClock::default());
    let members = members.with_selector(Only("bob"));
    next(&members).await.unreachable();
    let mut choices = members.choose_service("mail");
    let member = choices.next().await.expect("the unreachable member");
    assert_eq!(member.name().as_str(), "bob");
    assert!(choices.next().await.is_none());
}

#[tokio::test]
async fn a_selector_is_not_asked_to_choose_among_none() {
    let members = Balancer::new(servers(&["ana"]), ManualClock::default()).with_selector(First);
    assert!(members.choose_service("unknown").next().await.is_none());
    let mut choices = members.choose_service("mail");
    choices.next().await.expect("a member").unreachable();
    assert!(choices.next().await.is_none());
}
