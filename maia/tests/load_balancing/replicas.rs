//! The health of one member for one kind of request.

use maia::selector::{
    BoundedAffinity, Candidates, Conversation, Health, LeastConnections, LoadTracker, Outcome,
    ReplicaRequest, RequestInfo, RoutingTable, Selection, Selector,
};
use maia::view::{Capability, Member, View};
use maia::{Identity, Instant, Rng};
use std::sync::Arc;
use std::time::Duration;

const SUCCESS: Outcome = Outcome::Success(Duration::from_millis(20));

/// A gateway whose members host the agents `good` and `faulty`.
struct Gateway {
    loads: Arc<LoadTracker>,
    table: RoutingTable,
    rng: Rng,
}

fn view(names: &[&str]) -> View {
    let member = |name: &&str| {
        let url = format!("http://{name}:8000").parse().expect("a URL");
        Member::new(Identity {
            agents: vec![
                "faulty".parse().expect("plain"),
                "good".parse().expect("plain"),
            ],
            ..Identity::new(
                name.parse().expect("plain"),
                name.parse().expect("plain"),
                url,
            )
        })
    };
    View {
        members: names.iter().map(member).collect(),
        ..View::default()
    }
}

impl Gateway {
    fn new(names: &[&str]) -> Self {
        let loads = Arc::new(LoadTracker::default());
        let table = RoutingTable::new(Arc::clone(&loads));
        table.update(&Arc::new(view(names)));
        let rng = Rng::from_seed(1);
        Self { loads, table, rng }
    }

    fn candidates(&self, agent: &str) -> Candidates {
        self.table
            .candidates(Capability::Agent(&agent.parse().expect("plain")))
    }

    /// Returns the member that gets a request.
    fn send(&mut self, agent: &str, affinity_key: Option<&str>) -> (String, ReplicaRequest) {
        let (candidates, request) = (self.candidates(agent), RequestInfo { affinity_key });
        let rng = Rng::from_seed(self.rng.draw());
        let mut selection = Selection::new(BoundedAffinity::default(), rng);
        let chosen = selection
            .next(&candidates, &request, |_| true)
            .expect("there are members");
        let _in_flight = chosen.load.begin();
        (
            chosen.id().to_string(),
            selection.begin(&candidates, &request, &chosen),
        )
    }

    /// Sends a request that succeeds everywhere. Returns its member.
    fn succeed(&mut self, agent: &str, key: Option<&str>) -> String {
        let (member, request) = self.send(agent, key);
        request.answered(SUCCESS);
        member
    }

    /// Sends a request to `faulty`, which `fault` ends on ana, and which succeeds elsewhere.
    fn with_fault(&mut self, key: Option<&str>, fault: impl Fn(&ReplicaRequest)) {
        match self.send("faulty", key) {
            (member, request) if member == "ana" => fault(&request),
            (_, request) => request.answered(SUCCESS),
        }
    }

    fn health_of_ana(&self, agent: &str) -> Health {
        self.candidates(agent)
            .iter()
            .next()
            .expect("ana is the first")
            .health()
    }

    fn review(&self, seconds: u64) {
        self.loads
            .review(Instant::after_start(Duration::from_secs(seconds)));
    }
}

fn refuse(request: &ReplicaRequest) {
    request.refused("HTTP 401");
}

/// A gateway that has ejected `faulty` on ana, because it refuses all requests.
fn with_ejected_replica() -> Gateway {
    let mut gateway = Gateway::new(&["ana", "bob", "eve"]);
    (0..100).for_each(|_| gateway.with_fault(None, refuse));
    assert_eq!(gateway.health_of_ana("faulty"), Health::Ejected);
    gateway
}

#[test]
fn failures_of_one_agent_count_only_for_that_agent() {
    let mut gateway = Gateway::new(&["ana", "bob"]);
    for _ in 0..100 {
        gateway.with_fault(None, |request| request.failed("HTTP 500"));
        for _ in 0..10 {
            gateway.succeed("good", None);
        }
    }
    assert_eq!(gateway.health_of_ana("faulty"), Health::Ejected);
    assert_eq!(gateway.health_of_ana("good"), Health::Healthy);
    let [status] = &gateway.loads.failing_replicas()[..] else {
        panic!("one replica fails");
    };
    assert_eq!(
        (status.member.as_str(), &*status.kind),
        ("ana", "agent \"faulty\"")
    );
    let reason = status.failures.ejection.as_deref();
    assert_eq!(reason, Some("its last 5 requests failed: HTTP 500"));
}

#[test]
fn a_failed_connection_counts_for_all_agents() {
    let mut gateway = Gateway::new(&["ana", "bob"]);
    let ana = gateway.loads.member(&"ana".parse().expect("plain"));
    ana.connection_failed();
    for agent in ["good", "faulty"] {
        assert_eq!(gateway.health_of_ana(agent), Health::Unreachable);
    }
    ana.connection_succeeded();
    let _probe = ana.begin();
    let (candidates, request) = (gateway.candidates("faulty"), RequestInfo::default());
    let selection = Selection::new(LeastConnections, Rng::from_seed(gateway.rng.draw()));
    let probe = selection.begin(
        &candidates,
        &request,
        &candidates.iter().next().expect("ana is the first"),
    );
    probe.failed("HTTP 500");
    assert_eq!(
        gateway.health_of_ana("good"),
        Health::Healthy,
        "an error is an answer"
    );
}

#[test]
fn a_replica_that_refuses_what_others_accept_is_named() {
    let status = with_ejected_replica().loads.failing_replicas().remove(0);
    let reason = status.failures.ejection.expect("it is ejected");
    assert!(
        reason.starts_with("it refused its last ") && reason.ends_with(": HTTP 401"),
        "{reason}"
    );
}

#[test]
fn a_replica_is_readmitted_when_it_accepts_a_probe() {
    let mut gateway = with_ejected_replica();
    gateway.review(0);
    gateway.review(30);
    assert_eq!(gateway.health_of_ana("faulty"), Health::HalfOpen);
    gateway.with_fault(None, refuse);
    assert_eq!(gateway.health_of_ana("faulty"), Health::Ejected);
    gateway.review(30);
    gateway.review(60);
    assert_eq!(
        gateway.health_of_ana("faulty"),
        Health::Ejected,
        "the others have had no turn"
    );
    (0..4).for_each(|_| gateway.with_fault(None, refuse));
    gateway.review(61);
    assert_eq!(gateway.succeed("faulty", None), "ana");
    assert_eq!(gateway.health_of_ana("faulty"), Health::Healthy);
}

#[test]
fn a_member_that_offers_an_agent_again_begins_as_healthy() {
    let gateway = with_ejected_replica();
    let mut without = view(&["ana", "bob", "eve"]);
    Arc::make_mut(&mut without.members[0].record_mut().info)
        .agents
        .remove(0);
    gateway.table.update(&Arc::new(without));
    gateway
        .table
        .update(&Arc::new(view(&["ana", "bob", "eve"])));
    assert_eq!(gateway.health_of_ana("faulty"), Health::Healthy);
}

#[test]
fn an_ejection_is_no_longer_listed_when_nobody_sends_such_requests() {
    let gateway = with_ejected_replica();
    for (seconds, listed) in [(0, 1), (600, 1), (601, 0)] {
        gateway.review(seconds);
        assert_eq!(gateway.loads.failing_replicas().len(), listed, "{seconds}");
    }
}

#[test]
fn the_only_replica_gets_all_requests_and_no_refusal_ejects_it() {
    let mut gateway = Gateway::new(&["ana"]);
    (0..500).for_each(|_| gateway.with_fault(None, refuse));
    assert_eq!(gateway.health_of_ana("faulty"), Health::Healthy);
    (0..10).for_each(|_| gateway.with_fault(None, |request| request.failed("HTTP 500")));
    assert_eq!(gateway.succeed("faulty", None), "ana");
}

#[test]
fn bad_requests_of_one_session_cost_its_member_nothing() {
    let mut gateway = Gateway::new(&["ana", "bob"]);
    let home = gateway.succeed("good", Some("session"));
    let mut others_at_home = 0;
    for _ in 0..200 {
        for _ in 0..20 {
            let (member, request) = gateway.send("good", Some("session"));
            assert_eq!(member, home);
            refuse(&request);
        }
        others_at_home += u32::from(gateway.succeed("good", None) == home);
    }
    assert!((80..120).contains(&others_at_home), "{others_at_home}");
    assert!(gateway.loads.failing_replicas().is_empty());
}

#[test]
fn bad_requests_that_only_one_member_may_take_do_not_eject_it() {
    let mut gateway = Gateway::new(&["ana", "bob"]);
    let (candidates, request) = (gateway.candidates("good"), RequestInfo::default());
    let mut others_at_ana = 0;
    for _ in 0..200 {
        let mut selection = Selection::new(LeastConnections, Rng::from_seed(1));
        let ana = selection.next(&candidates, &request, |it| it.id().as_str() == "ana");
        refuse(&selection.begin(&candidates, &request, &ana.expect("there are members")));
        others_at_ana += u32::from(gateway.succeed("good", None) == "ana");
    }
    assert!((80..120).contains(&others_at_ana), "{others_at_ana}");
}

#[test]
fn bad_requests_move_no_session() {
    let mut gateway = Gateway::new(&["ana", "bob", "eve"]);
    let home = gateway.succeed("good", Some("session"));
    for _ in 0..200 {
        refuse(&gateway.send("good", None).1);
        assert_eq!(gateway.succeed("good", Some("session")), home);
    }
}

#[test]
fn a_replica_that_refuses_all_sessions_is_ejected() {
    let mut gateway = Gateway::new(&["ana", "bob", "eve"]);
    (0..100).for_each(|key| gateway.with_fault(Some(&key.to_string()), refuse));
    assert_eq!(gateway.health_of_ana("faulty"), Health::Ejected);
}

#[test]
fn load_decides_while_a_client_floods_all_replicas_with_bad_requests() {
    let mut gateway = Gateway::new(&["ana", "bob", "eve"]);
    gateway
        .loads
        .member(&"ana".parse().expect("plain"))
        .report(10);
    let mut at_ana = 0;
    for _ in 0..200 {
        (0..10).for_each(|_| refuse(&gateway.send("good", None).1));
        at_ana += u32::from(gateway.succeed("good", None) == "ana");
    }
    assert!(at_ana < 20, "{at_ana}");
}

#[test]
fn only_several_refusals_make_another_member_warm_up() {
    let candidates = Gateway::new(&["ana", "bob"]).candidates("good");
    let request = RequestInfo {
        affinity_key: Some("hello"),
    };
    let refuse_next = || {
        assert!(!Conversation::begin().follows_key());
        let mut selection = Selection::new(Conversation::begin(), Rng::from_seed(1));
        let chosen = selection.next(&candidates, &request, |member| {
            member.warm_up = u32::from(member.id().as_str() == "bob");
            true
        });
        let chosen = chosen.expect("there are members");
        refuse(&selection.begin(&candidates, &request, &chosen));
        chosen.id().to_string()
    };
    assert_eq!(
        [(); 4].map(|()| refuse_next()),
        ["ana", "ana", "ana", "bob"]
    );
}

/// Fails one request at each member for each of so many kinds. Returns how many replicas are tracked then.
fn tracked_replicas(members: usize, kinds: usize) -> usize {
    let names: Vec<_> = (0..members)
        .map(|number| format!("node-{number:03}"))
        .collect();
    let gateway = Gateway::new(&names.iter().map(String::as_str).collect::<Vec<_>>());
    let selection = Selection::new(LeastConnections, Rng::from_seed(1));
    for kind in 0..kinds {
        let replicas = gateway.loads.replicas(&format!("model {kind}"));
        let candidates = gateway.candidates("good").with_replicas(replicas);
        for member in candidates.iter() {
            let request = selection.begin(&candidates, &RequestInfo::default(), &member);
            request.failed("HTTP 500");
        }
    }
    gateway.review(1);
    gateway.loads.failing_replicas().len()
}

#[test]
fn the_number_of_tracked_replicas_is_limited() {
    assert_eq!(tracked_replicas(1, 1_100), 1_024);
    assert_eq!(tracked_replicas(64, 300), 16_384);
}

fn fail(request: &ReplicaRequest) {
    request.failed("HTTP 500");
}

/// A key that belongs to ana.
fn key_of_ana(gateway: &mut Gateway) -> String {
    let mut keys = (0..).map(|number: u32| number.to_string());
    keys.find(|key| gateway.succeed("faulty", Some(key)) == "ana")
        .expect("there are many")
}

#[test]
fn the_latency_of_one_conversation_is_no_sample_of_its_member() {
    let mut gateway = Gateway::new(&["ana", "bob", "eve"]);
    let key = key_of_ana(&mut gateway);
    for second in 0..200 {
        let (member, turn) = gateway.send("faulty", Some(&key));
        assert_eq!(member, "ana", "{second}");
        turn.answered(Outcome::Success(Duration::from_millis(200)));
        gateway.succeed("faulty", None);
        gateway.review(second);
    }
    assert!(gateway.loads.failing_replicas().is_empty());
}

#[test]
fn the_failures_of_one_key_eject_its_member_only_for_that_key() {
    let mut gateway = Gateway::new(&["ana", "bob"]);
    let key = key_of_ana(&mut gateway);
    (0..5).for_each(|_| gateway.with_fault(Some(&key), fail));
    assert_eq!(gateway.health_of_ana("faulty"), Health::Healthy);
    let at_ana = (0..200).filter(|_| gateway.succeed("faulty", None) == "ana");
    assert!((80..120).contains(&at_ana.count()));
    gateway.review(0);
    assert_eq!(gateway.succeed("faulty", Some(&key)), "bob");
    gateway.review(30);
    assert_eq!(gateway.succeed("faulty", Some(&key)), "ana");
}

#[test]
fn a_replica_that_fails_all_sessions_is_ejected() {
    let mut gateway = Gateway::new(&["ana", "bob", "eve"]);
    (0..100).for_each(|key| gateway.with_fault(Some(&key.to_string()), fail));
    assert_eq!(gateway.health_of_ana("faulty"), Health::Ejected);
}

#[test]
fn rare_failures_of_sessions_do_not_add_up() {
    let mut gateway = Gateway::new(&["ana", "bob"]);
    for number in 0..4_000 {
        let key = number.to_string();
        if number % 20 == 0 {
            gateway.with_fault(Some(&key), fail);
        } else {
            gateway.succeed("faulty", Some(&key));
        }
        gateway.review(number);
        assert_eq!(gateway.health_of_ana("faulty"), Health::Healthy);
    }
}

#[test]
fn a_probe_without_an_outcome_gives_way_to_others_at_growing_intervals() {
    let mut gateway = with_ejected_replica();
    gateway.review(0);
    let (mut probes, mut times) = (Vec::new(), Vec::new());
    for second in 30..140 {
        gateway.review(second);
        if gateway.health_of_ana("faulty") == Health::HalfOpen {
            probes.push(gateway.send("faulty", None).1);
            times.push(second);
            gateway.review(second);
        }
    }
    assert_eq!(times, [30, 35, 45, 65, 95, 125]);
}

#[test]
fn a_long_probe_readmits_its_replica_if_no_other_request_has_come() {
    let mut gateway = with_ejected_replica();
    gateway.review(0);
    gateway.review(30);
    let (_, probe) = gateway.send("faulty", None);
    gateway.review(30);
    gateway.review(90);
    assert_eq!(gateway.health_of_ana("faulty"), Health::HalfOpen);
    probe.answered(SUCCESS);
    assert_eq!(gateway.health_of_ana("faulty"), Health::Healthy);
}

#[test]
fn a_member_is_reachable_again_when_an_answer_begins() {
    let gateway = Gateway::new(&["ana", "bob"]);
    let (candidates, request) = (gateway.candidates("good"), RequestInfo::default());
    let ana = candidates.iter().next().expect("ana is the first");
    ana.load.connection_failed();
    ana.load.connection_succeeded();
    let _in_flight = ana.load.begin();
    let selection = Selection::new(LeastConnections, Rng::from_seed(1));
    let stream = selection.begin(&candidates, &request, &ana);
    stream.responded();
    assert_eq!(gateway.health_of_ana("good"), Health::Healthy);
}
