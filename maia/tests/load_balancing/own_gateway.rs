//! Reading the member list, and choosing the member that runs a request.

use crate::support::Result;
use maia::selector::{
    BoundedAffinity, Candidate, Health, LatencyBaseline, LoadTracker, Outcome, RequestInfo,
    RoutingTable, Trust,
};
use maia::view::{Capability, Counters, Member, SeedView, Status, View};
use maia::{
    Host, Identity, Instant, Label, LeastConnections, Load, Metadata, NodeId, Reason, Rng,
    Selector, Url,
};
use std::sync::Arc;
use std::time::Duration;
use tokio::task::yield_now;

/// A member that hosts the agent `echo` and offers the service `jobs`.
fn member(name: &str, metadata: &[(&str, &str)], active_requests: u32) -> Result<Member> {
    let mut member = Member::new(Identity {
        id: name.parse()?,
        name: name.parse()?,
        url: Url::from_parts(Host::Name(name.into()), 8000),
        services: vec!["jobs".parse()?],
        agents: vec!["echo".parse()?],
        version: Some("1.2".parse()?),
        metadata: Metadata::new(metadata.iter().copied())?,
    });
    member.load = Load::new(0.0, 0.0, active_requests)?;
    Ok(member)
}

/// The member list of the node `zoe`. The others are in order of id.
fn view() -> Result<Arc<View>> {
    let mut zoe = member("zoe", &[], 0)?;
    zoe.is_local = true;
    let others = [
        member("ana", &[], 1)?,
        member("bob", &[("gpu", "2")], 5)?,
        member("eve", &[], 3)?,
    ];
    Ok(Arc::new(View {
        version: 1,
        published: Instant::START,
        leader: Some(zoe.id().clone()),
        leader_since: Instant::START,
        joined: true,
        left: false,
        seeds: vec![SeedView {
            url: others[0].url().clone(),
            outcome: Some(Err("connection refused".to_owned())),
        }],
        counters: Counters {
            refused_requests: 0,
            skipped_records: 0,
            forbidden_addresses: 0,
            rationed: 0,
            crowded_out: 0,
            failed_exchanges: 1,
            refutations: 0,
        },
        members: [zoe].into_iter().chain(others).collect(),
    }))
}

#[test]
fn the_view_finds_members() -> Result {
    let (view, echo): (Arc<View>, Label) = (view()?, "echo".parse()?);
    assert_eq!(view.me().map(Member::id), view.leader.as_ref());
    let bob = view.member(&"bob".parse()?).expect("it is a member");
    assert_eq!((bob.id().as_str(), bob.name().as_str()), ("bob", "bob"));
    assert_eq!(bob.url().as_str(), "http://bob:8000");
    assert_eq!(
        (bob.services()[0].as_str(), bob.agents()),
        ("jobs", &[echo.clone()][..])
    );
    assert_eq!(bob.release().map(|release| release.as_str()), Some("1.2"));
    assert_eq!(bob.metadata().get("gpu"), Some("2"));
    assert_eq!(view.with(Capability::Service(&echo)).count(), 0);
    assert_eq!(view.with_agent(&echo).count(), 4);
    Ok(())
}

/// A program can keep its own list of members and their status.
#[test]
fn a_member_is_alive_and_verified_at_first() -> Result {
    let mut member = member("ana", &[], 0)?;
    assert!(member.confirmed && member.verified && member.takes_requests());
    assert!(!member.is_local && !member.is_unreachable && !member.is_draining());
    assert_eq!(
        (member.since, member.heard),
        (Instant::START, Instant::START)
    );
    assert_eq!((member.status, member.reason), (Status::Alive, None));
    (member.status, member.reason) = (Status::Dead, Some(Reason::Timeout));
    assert!(!member.takes_requests());
    let shown = [Status::Alive, Status::Suspect, Status::Dead, Status::Left].map(|status| {
        let is_present = match status {
            Status::Alive | Status::Suspect => true,
            Status::Dead | Status::Left => false,
        };
        format!("{status} {is_present}")
    });
    assert_eq!(
        shown,
        ["alive true", "suspect true", "dead false", "left false"]
    );
    Ok(())
}

/// Prefers members with a GPU, and of those the one that is least likely to fail.
struct GpuFirst;

impl Selector for GpuFirst {
    fn select<'a>(
        &self,
        request: &RequestInfo<'_>,
        available: &[Candidate<'a>],
        rng: &mut Rng,
    ) -> Option<Candidate<'a>> {
        let risk = |candidate: &Candidate<'_>| {
            let trust = match candidate.trust {
                Trust::Alive => 0,
                Trust::Suspect => 1,
                Trust::Unverified => 2,
            };
            let health = match candidate.load.health() {
                Health::Healthy | Health::HalfOpen => 0,
                Health::Ejected | Health::Probing => 1,
                Health::Unreachable => 2,
            };
            (trust, health)
        };
        let gpus = available.iter().copied();
        let gpus = gpus.filter(|candidate| candidate.member.metadata().get("gpu").is_some());
        let best = gpus.min_by_key(risk);
        best.or_else(|| LeastConnections.select(request, available, rng))
    }
}

#[test]
fn a_selector_chooses_a_member() -> Result {
    const STRICT: BoundedAffinity = BoundedAffinity::new(1.0, 0.0);
    let (table, echo) = (RoutingTable::default(), "echo".parse()?);
    table.update(&view()?);
    let candidates = table.candidates(Capability::Agent(&echo));
    let available = candidates.available(|candidate| !candidate.is_local);
    let selectors: [(Box<dyn Selector>, &str); 4] = [
        (Box::new(LeastConnections), "ana"),
        (Box::new(BoundedAffinity::default()), "ana"),
        (Box::new(STRICT), "ana"),
        (Box::new(GpuFirst), "bob"),
    ];
    let mut rng = Rng::from_seed(7);
    for (selector, expected) in selectors {
        let chosen = selector.select(&RequestInfo::default(), &available, &mut rng);
        assert_eq!(chosen.expect("there are three").id().as_str(), expected);
        assert!(
            selector
                .select(&RequestInfo::default(), &[], &mut rng)
                .is_none()
        );
    }
    Ok(())
}

/// During a rolling upgrade, old and new nodes must choose the same member for a session.
#[test]
fn an_affinity_key_has_the_same_member_in_each_release() -> Result {
    let (table, jobs) = (RoutingTable::default(), "jobs".parse()?);
    table.update(&view()?);
    let candidates = table.candidates(Capability::Service(&jobs));
    let available = candidates.available(|candidate| !candidate.is_local);
    for (key, expected) in [("a", "eve"), ("c", "bob"), ("d", "ana")] {
        let request = RequestInfo {
            affinity_key: Some(key),
        };
        let any_load = BoundedAffinity::new(1.0, 100.0);
        let chosen = any_load.select(&request, &available, &mut Rng::from_seed(7));
        assert_eq!(chosen.expect("there are three").id().as_str(), expected);
    }
    Ok(())
}

/// Tries one member after the other, as a gateway does while all connections fail.
async fn forward(table: Arc<RoutingTable>, service: Label) -> Vec<NodeId> {
    let candidates = table.candidates(Capability::Service(&service));
    let mut tried = Vec::new();
    loop {
        let (member, _in_flight) = {
            let available = candidates.available(|member| !tried.contains(member.id()));
            let (request, mut rng) = (RequestInfo::default(), Rng::from_seed(7));
            let Some(member) = LeastConnections.select(&request, &available, &mut rng) else {
                return tried;
            };
            (member, member.load.begin())
        };
        yield_now().await; // for the response
        member.load.connection_failed();
        tried.push(member.id().clone());
    }
}

#[tokio::test]
async fn a_request_is_retried_on_the_next_member() -> Result {
    let table = Arc::new(RoutingTable::default());
    table.update(&view()?);
    let tried = tokio::spawn(forward(table, "jobs".parse()?)).await?;
    let tried: Vec<&str> = tried.iter().map(NodeId::as_str).collect();
    assert_eq!(tried, ["zoe", "ana", "eve", "bob"]);
    Ok(())
}

#[test]
fn requests_in_flight_are_counted() -> Result {
    let loads = Arc::new(LoadTracker::default());
    let ana = loads.member(&"ana".parse()?);
    let request = ana.begin();
    ana.report(3);
    assert_eq!((ana.from_here(), ana.in_flight(), loads.total()), (1, 3, 1));
    ana.rejected_at(3);
    assert!(ana.is_full());
    drop(request);
    assert_eq!((ana.in_flight(), ana.is_full()), (2, false));
    // The table uses the loads of the program.
    let table = RoutingTable::new(Arc::clone(&loads));
    table.update(&view()?);
    let candidates = table.candidates(Capability::Agent(&"echo".parse()?));
    assert!(
        candidates
            .iter()
            .any(|candidate| Arc::ptr_eq(candidate.load, &ana))
    );
    Ok(())
}

#[test]
fn failures_eject_a_member() -> Result {
    let (table, echo) = (RoutingTable::default(), "echo".parse()?);
    table.update(&view()?);
    let candidates = table.candidates(Capability::Agent(&echo));
    let baseline: &Arc<LatencyBaseline> = candidates.baseline();
    let loads = LoadTracker::default();
    let id: NodeId = "ana".parse()?;
    let ana = loads.member(&id);

    let quick = Duration::from_millis(1);
    for outcome in [
        Outcome::Success(quick),
        Outcome::Abandoned(quick),
        Outcome::Ignored,
    ] {
        ana.answered(outcome, baseline);
        assert_eq!(ana.health(), Health::Healthy);
    }
    let mut failures = (0..100).map(|_| ana.answered(Outcome::Failure, baseline));
    assert!(failures.any(|()| ana.health() == Health::Ejected));

    ana.connection_failed();
    assert_eq!(ana.health(), Health::Unreachable);
    assert_eq!(loads.review(Instant::START), std::slice::from_ref(&id));
    assert_eq!(loads.unhealthy(), [id]);
    ana.connection_succeeded();
    assert_eq!(ana.health(), Health::HalfOpen);
    let _request = ana.begin();
    assert_eq!(ana.health(), Health::Probing);
    ana.answered(Outcome::Success(quick), baseline);
    assert_eq!(ana.health(), Health::Healthy);
    Ok(())
}
