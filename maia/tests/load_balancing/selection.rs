//! The selection of the member that runs a request.

use maia::Rng;
use maia::node::Node;
use maia::record::Timestamp;
use maia::selector::{
    BoundedAffinity, Candidates, Conversation, Health, LeastConnections, LoadTracker, MemberLoad,
    Outcome, RequestInfo, RoutingTable, Selection, Selector, Trust,
};
use maia::sim::WALL_AT_START;
use maia::view::Status;
use maia::view::{Capability, Member, View};
use maia::{Config, Identity, Instant, Label, Load, NodeId};
use std::sync::Arc;
use std::time::Duration;

fn id(name: &str) -> NodeId {
    name.parse().expect("a plain id")
}

fn label(text: &str) -> Label {
    text.parse().expect("plain")
}

fn millis(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

fn at(seconds: u64) -> Instant {
    Instant::after_start(Duration::from_secs(seconds))
}

/// An alive member that hosts the agent `echo`.
fn member(name: &str) -> Member {
    let url = format!("http://{name}:8000").parse().expect("a URL");
    let mut member = Member::new(Identity {
        agents: vec![label("echo")],
        ..Identity::new(id(name), name.parse().expect("a plain name"), url)
    });
    member.is_local = name == "me";
    member
}

fn view(members: Vec<Member>) -> View {
    View {
        members,
        ..View::default()
    }
}

/// `names` must be in the order of a real view: `me` first, the others sorted.
fn view_of(names: &[&str]) -> View {
    view(names.iter().map(|name| member(name)).collect())
}

fn busy(active_requests: u32) -> Load {
    Load::new(10.0, 10.0, active_requests).expect("percentages")
}

fn table_of(view: &View) -> RoutingTable {
    let table = RoutingTable::default();
    table.update(&Arc::new(view.clone()));
    table
}

fn echo(table: &RoutingTable) -> Candidates {
    table.candidates(Capability::Agent(&label("echo")))
}

fn alive(names: &[&str]) -> Candidates {
    echo(&table_of(&view_of(names)))
}

fn choose(candidates: &Candidates, tried: &[&str], rng: &mut Rng) -> Option<String> {
    let available = candidates.available(|member| !tried.contains(&member.id().as_str()));
    let chosen = LeastConnections.select(&RequestInfo::default(), &available, rng)?;
    Some(chosen.id().to_string())
}

fn chosen(candidates: &Candidates) -> String {
    choose(candidates, &[], &mut Rng::from_seed(1)).expect("there are some")
}

fn load<'a>(candidates: &'a Candidates, name: &str) -> &'a Arc<MemberLoad> {
    let mut members = candidates.iter();
    let member = members.find(|member| member.id().as_str() == name);
    member.expect("it is one of them").load
}

/// Records `times` successful requests with this latency.
fn record_successes(candidates: &Candidates, name: &str, latency: Duration, times: usize) {
    for _ in 0..times {
        load(candidates, name).answered(Outcome::Success(latency), candidates.baseline());
    }
}

#[test]
fn the_member_with_the_fewest_requests_in_flight_is_chosen() {
    let candidates = alive(&["ana", "bob"]);
    load(&candidates, "ana").report(3);
    load(&candidates, "bob").report(2);
    assert_eq!(chosen(&candidates), "bob");
    let _two = [(); 2].map(|()| load(&candidates, "bob").begin());
    assert_eq!(chosen(&candidates), "ana");
}

#[test]
fn suspect_and_unverified_members_are_chosen_if_no_better_one_is_left() {
    let mut view = view_of(&["alive", "reported", "silent"]);
    view.members[1].confirmed = false;
    view.members[2].status = Status::Suspect;
    let candidates = echo(&table_of(&view));
    load(&candidates, "alive").report(99);
    let (mut tried, mut rng) = (Vec::new(), Rng::from_seed(1));
    for expected in ["alive", "silent", "reported"] {
        let chosen = choose(&candidates, &tried, &mut rng);
        assert_eq!(chosen.as_deref(), Some(expected));
        tried.push(expected);
    }
    assert_eq!(choose(&candidates, &tried, &mut rng), None);
}

#[test]
fn this_node_runs_the_request_if_it_is_no_busier() {
    let candidates = alive(&["me", "ana"]);
    load(&candidates, "ana").report(1);
    let _one = load(&candidates, "me").begin();
    assert_eq!(chosen(&candidates), "me");
    let _two = load(&candidates, "me").begin();
    assert_eq!(chosen(&candidates), "ana");
}

#[test]
fn a_tie_is_decided_at_random() {
    let names = ["ana", "bob", "eve"];
    let candidates = alive(&names);
    let mut rng = Rng::from_seed(3);
    let chosen: Vec<_> = (0..3_000)
        .filter_map(|_| choose(&candidates, &[], &mut rng))
        .collect();
    for name in names {
        let times = chosen.iter().filter(|chosen| *chosen == name).count();
        assert!((900..1_100).contains(&times), "{name} {times}");
    }
}

#[test]
fn requests_of_this_node_adjust_the_reported_load() {
    let ana = Arc::new(MemberLoad::default());
    let before = ana.begin();
    ana.report(5);
    assert_eq!(
        ana.in_flight(),
        5,
        "the report includes the request in flight"
    );
    let after = [ana.begin(), ana.begin()];
    assert_eq!(ana.in_flight(), 7);
    drop(before);
    assert_eq!(ana.in_flight(), 6);
    ana.report(1);
    assert_eq!(ana.in_flight(), 2, "at least the requests of this node");
    drop(after);
    assert_eq!((ana.from_here(), ana.in_flight()), (0, 0));
}

#[test]
fn a_member_that_rejected_a_request_is_full_until_it_runs_fewer() {
    let ana = Arc::new(MemberLoad::default());
    ana.report(5);
    assert!(!ana.is_full(), "its maximum is unknown");
    ana.rejected_at(5);
    assert!(ana.is_full());
    ana.report(4);
    assert!(!ana.is_full());
    let _one = ana.begin();
    assert!(ana.is_full());
}

/// The load comes from gossip alone: no response has reported it.
#[test]
fn a_member_that_reports_many_requests_gets_none() {
    let mut view = view_of(&["ana", "bob"]);
    view.members[1].load = busy(500);
    let candidates = echo(&table_of(&view));
    let mut rng = Rng::from_seed(1);
    let in_flight: Vec<_> = (0..400)
        .map(|_| {
            let name = choose(&candidates, &[], &mut rng).expect("two");
            load(&candidates, &name).begin()
        })
        .collect();
    assert_eq!(load(&candidates, "ana").from_here(), 400);
    drop(in_flight);
}

#[test]
fn an_unchanged_load_in_a_heartbeat_is_ignored() {
    let mut view = view_of(&["ana", "bob"]);
    let table = table_of(&view);
    let candidates = echo(&table);
    let bob = load(&candidates, "bob");
    bob.report(5); // as a response does
    let version = &mut view.members[1].record_mut().version;
    version.heartbeat = Timestamp::from_unix_millis(1_000).expect("before 2100");
    table.update(&Arc::new(view.clone()));
    assert_eq!(bob.in_flight(), 5, "the old load came with a new heartbeat");
    view.members[1].load = busy(1);
    table.update(&Arc::new(view.clone()));
    assert_eq!(bob.in_flight(), 1);
    // The removal of another member does not change it either.
    bob.report(5);
    view.members.remove(0);
    table.update(&Arc::new(view));
    assert_eq!(bob.in_flight(), 5);
}

/// Requests that have ended since a report would look like those of other nodes.
#[test]
fn a_report_by_gossip_waits_while_responses_bring_fresher_ones() {
    let mut view = view_of(&["ana", "bob"]);
    let table = table_of(&view);
    let candidates = echo(&table);
    let bob = load(&candidates, "bob");
    bob.report(0);
    view.members[1].load = busy(3);
    table.update(&Arc::new(view.clone()));
    assert_eq!(bob.in_flight(), 0);
    table.update(&Arc::new(view));
    assert_eq!(bob.in_flight(), 3, "no response has come since");
}

/// Each change of a member makes a view, so several can come between a quote and the choice that needs it.
#[test]
fn a_burst_of_views_does_not_replace_a_fresh_report() {
    let url = "http://me:8000".parse().expect("a URL");
    let me = Identity::new(id("me"), "me".parse().expect("a plain name"), url);
    let node = Node::new(
        Config::default(),
        me,
        Instant::START,
        WALL_AT_START,
        Rng::from_seed(1),
    );
    let me = node.expect("valid settings").view().members[0].clone();
    let mut view = view(vec![me, member("bob")]);
    let table = table_of(&view);
    let candidates = echo(&table);
    let bob = load(&candidates, "bob");
    bob.report(1);
    view.members[1].load = busy(0);
    for (second, expected) in [(10, 1), (10, 1), (10, 1), (12, 0)] {
        view.published = at(second);
        table.update(&Arc::new(view.clone()));
        assert_eq!(bob.in_flight(), expected, "at {second} s");
    }
}

/// A report is some seconds old when it arrives.
#[test]
fn requests_that_have_ended_since_a_report_are_not_those_of_others() {
    let mut view = view_of(&["ana", "bob"]);
    let table = table_of(&view);
    let candidates = echo(&table);
    let bob = load(&candidates, "bob");
    drop([bob.begin(), bob.begin(), bob.begin()]);
    for (reported, from_others) in [(3, 0), (5, 2)] {
        view.members[1].load = busy(reported);
        table.update(&Arc::new(view.clone()));
        assert_eq!(bob.in_flight(), from_others, "{reported}");
        drop([bob.begin(), bob.begin(), bob.begin()]);
    }
}

#[test]
fn loads_of_removed_members_are_kept_only_while_requests_are_in_flight() {
    let loads = Arc::new(LoadTracker::default());
    let table = RoutingTable::new(Arc::clone(&loads));
    let running = loads.member(&id("ana")).begin();
    for restart in 0..50 {
        table.update(&Arc::new(view_of(&[&format!("bob-{restart:02}")])));
    }
    assert_eq!(loads.member(&id("ana")).from_here(), 1);
    drop(running);
    table.update(&Arc::new(View::default()));
    assert_eq!(loads.total(), 0);
    assert_eq!(format!("{loads:?}").matches("MemberLoad").count(), 0);
}

#[test]
fn the_count_is_exact_with_many_threads() {
    let loads = Arc::new(LoadTracker::default());
    let count = |loads: Arc<LoadTracker>| {
        for _ in 0..10_000 {
            drop(loads.member(&id("ana")).begin());
        }
        loads.member(&id("ana")).begin()
    };
    #[allow(clippy::disallowed_methods, reason = "the test needs several threads")]
    let threads = [(); 4].map(|()| {
        let loads = Arc::clone(&loads);
        std::thread::spawn(move || count(loads))
    });
    let running = threads.map(|thread| thread.join().expect("no panic"));
    assert_eq!(loads.total(), 4);
    drop(running);
    assert_eq!(loads.total(), 0);
}

#[test]
fn an_unreachable_member_gets_no_requests_until_a_health_check_succeeds() {
    let candidates = alive(&["ana", "bob", "eve"]);
    let bob = load(&candidates, "bob");
    let _busy = ["ana", "eve"].map(|name| load(&candidates, name).begin());
    assert_eq!(chosen(&candidates), "bob");
    bob.connection_failed();
    assert_ne!(chosen(&candidates), "bob");

    bob.connection_succeeded();
    assert_eq!(bob.health(), Health::HalfOpen);
    assert_eq!(chosen(&candidates), "bob");
    let probe = bob.begin();
    assert_ne!(chosen(&candidates), "bob", "only one probe at a time");
    bob.answered(Outcome::Success(millis(5)), candidates.baseline());
    drop(probe);
    assert_eq!(chosen(&candidates), "bob");
}

/// A node that is back opens new connections and has nothing in its caches.
#[test]
fn a_member_that_is_reachable_again_may_be_slow_at_first() {
    let loads = Arc::new(LoadTracker::default());
    let table = RoutingTable::new(Arc::clone(&loads));
    table.update(&Arc::new(view_of(&["ana", "bob", "eve"])));
    let candidates = echo(&table);
    for name in ["ana", "bob", "eve"] {
        record_successes(&candidates, name, millis(5), 50);
    }
    loads.review(at(1));
    let bob = load(&candidates, "bob");
    bob.connection_failed();
    bob.connection_succeeded();
    let _probe = bob.begin();
    bob.answered(Outcome::Success(millis(500)), candidates.baseline());
    assert_eq!(bob.health(), Health::Healthy);

    record_successes(&candidates, "bob", millis(500), 20);
    loads.review(at(2));
    assert_eq!(bob.health(), Health::Ejected, "it stays slow");
}

/// Without a health check, the updates of the view end the pause.
#[test]
fn an_unreachable_member_is_half_open_after_a_pause() {
    let mut view = view_of(&["ana", "bob"]);
    let table = table_of(&view);
    let candidates = echo(&table);
    let bob = load(&candidates, "bob");
    let mut half_open_after = |mut seconds: std::ops::Range<u64>| {
        bob.connection_failed();
        seconds.find(|second| {
            view.published = at(*second);
            table.update(&Arc::new(view.clone()));
            bob.health() == Health::HalfOpen
        })
    };
    assert_eq!(half_open_after(100..200), Some(105));
    let probe = bob.begin();
    assert_eq!(half_open_after(200..300), Some(210), "the probe failed");
    drop(probe);
    let probe = bob.begin();
    bob.answered(Outcome::Success(millis(5)), candidates.baseline());
    drop(probe);
    assert_eq!(bob.health(), Health::Healthy);
}

#[test]
fn a_failed_health_check_prolongs_the_pause() {
    let loads = LoadTracker::default();
    let bob = loads.member(&id("bob"));
    for second in 0..100 {
        bob.connection_failed();
        assert_eq!(loads.review(at(second)), [id("bob")]);
    }
}

#[test]
fn a_delayed_member_is_the_last_choice_until_it_answers() {
    let table = table_of(&view_of(&["ana", "bob"]));
    let candidates = echo(&table);
    let bob = load(&candidates, "bob");
    bob.set_delayed(true);
    let busy: Vec<_> = (0..5).map(|_| load(&candidates, "ana").begin()).collect();
    assert_eq!(chosen(&candidates), "ana");
    assert_eq!(bob.health(), Health::Healthy, "it is not ejected");
    bob.answered(Outcome::Abandoned(millis(1)), candidates.baseline());
    assert!(bob.is_delayed(), "it has not answered");
    bob.answered(Outcome::Success(millis(1)), candidates.baseline());
    assert_eq!(chosen(&candidates), "bob");
    drop(busy);
}

#[test]
fn a_probe_without_an_outcome_is_repeated() {
    let bob = Arc::new(MemberLoad::default());
    bob.connection_failed();
    bob.connection_succeeded();
    drop(bob.begin());
    assert_eq!(bob.health(), Health::HalfOpen);
    let probe = bob.begin();
    bob.connection_failed();
    drop(probe);
    assert_eq!(bob.health(), Health::Unreachable);
}

#[test]
fn a_slow_member_is_ejected_and_probed_now_and_then() {
    let loads = Arc::new(LoadTracker::default());
    let table = RoutingTable::new(Arc::clone(&loads));
    table.update(&Arc::new(view_of(&["ana", "bob", "eve"])));
    let candidates = echo(&table);
    for name in ["ana", "eve"] {
        record_successes(&candidates, name, millis(20), 20);
    }
    record_successes(&candidates, "bob", millis(200), 20);
    loads.review(at(1));
    let bob = load(&candidates, "bob");
    assert_eq!(bob.health(), Health::Ejected);

    record_successes(&candidates, "ana", millis(20), 300);
    for second in 2..4 {
        loads.review(at(second));
    }
    assert_eq!(
        bob.health(),
        Health::Ejected,
        "the pause starts with the next review"
    );
    record_successes(&candidates, "eve", millis(20), 300);
    loads.review(at(4));
    assert_eq!(bob.health(), Health::HalfOpen);
    assert_eq!(chosen(&candidates), "bob");

    let probe = bob.begin();
    record_successes(&candidates, "bob", millis(200), 1);
    drop(probe);
    assert_eq!(bob.health(), Health::Ejected, "the probe was slow");
    loads.review(at(5));
    record_successes(&candidates, "eve", millis(20), 300);
    loads.review(at(6));
    let probe = bob.begin();
    record_successes(&candidates, "bob", millis(20), 1);
    drop(probe);
    assert_eq!(bob.health(), Health::Healthy);
}

#[test]
fn a_slow_agent_does_not_eject_the_nodes_that_host_it() {
    let mut view = view_of(&["ana", "bob", "eve"]);
    for member in &mut view.members[1..] {
        let info = Arc::make_mut(&mut member.record_mut().info);
        info.agents.push(label("slow"));
    }
    let loads = Arc::new(LoadTracker::default());
    let table = RoutingTable::new(Arc::clone(&loads));
    table.update(&Arc::new(view));
    let (quick, slow) = (
        echo(&table),
        table.candidates(Capability::Agent(&label("slow"))),
    );
    for name in ["ana", "bob", "eve"] {
        record_successes(&quick, name, millis(5), 20);
    }
    for name in ["bob", "eve"] {
        record_successes(&slow, name, millis(5_000), 20);
    }
    loads.review(at(1));
    assert_eq!(loads.unhealthy(), []);
}

#[test]
fn repeated_quick_failures_eject_a_member() {
    let loads = Arc::new(LoadTracker::default());
    let table = RoutingTable::new(Arc::clone(&loads));
    table.update(&Arc::new(view_of(&["ana", "bob", "eve"])));
    let candidates = echo(&table);
    for name in ["ana", "bob", "eve"] {
        record_successes(&candidates, name, millis(20), 20);
    }
    loads.review(at(1));
    let bob = load(&candidates, "bob");
    bob.answered(Outcome::Failure, candidates.baseline());
    assert_eq!(bob.health(), Health::Healthy, "one failure is not enough");
    for _ in 0..5 {
        bob.answered(Outcome::Failure, candidates.baseline());
    }
    assert_eq!(bob.health(), Health::Ejected);
}

/// A member that hangs may never reach the 16 answers that are otherwise needed for an ejection.
#[test]
fn a_member_that_never_answers_is_ejected_after_a_few_requests() {
    let loads = Arc::new(LoadTracker::default());
    let table = RoutingTable::new(Arc::clone(&loads));
    table.update(&Arc::new(view_of(&["ana", "bob", "eve"])));
    let candidates = echo(&table);
    record_successes(&candidates, "ana", millis(100), 5);
    let [bob, eve] = ["bob", "eve"].map(|name| load(&candidates, name));
    let abandon = |member: &MemberLoad, after, times| {
        for _ in 0..times {
            member.answered(Outcome::Abandoned(after), candidates.baseline());
        }
    };
    abandon(bob, millis(1_000), 5);
    assert_eq!(bob.health(), Health::Ejected);

    // A member that answers in between is not ejected. Requests that a client abandons early do not count.
    for _ in 0..3 {
        abandon(eve, millis(1_000), 4);
        record_successes(&candidates, "eve", millis(100), 1);
    }
    abandon(eve, millis(100), 50);
    assert_eq!(eve.health(), Health::Healthy);

    for second in [1, 40] {
        loads.review(at(second));
    }
    assert_eq!(bob.health(), Health::HalfOpen);
    let probe = bob.begin();
    abandon(bob, millis(1_000), 1);
    drop(probe);
    assert_eq!(bob.health(), Health::Ejected);
}

#[test]
fn unreachable_members_come_last_even_if_most_are() {
    let names = ["ana", "bob", "eve", "joe", "kim"];
    let candidates = alive(&names);
    for name in &names[2..] {
        load(&candidates, name).connection_failed();
    }
    let _busy = ["ana", "bob"].map(|name| load(&candidates, name).begin());
    let mut rng = Rng::from_seed(1);
    let first = choose(&candidates, &[], &mut rng).expect("five");
    assert!(["ana", "bob"].contains(&first.as_str()), "{first}");
    assert!(choose(&candidates, &["ana", "bob"], &mut rng).is_some());
}

#[test]
fn members_whose_gossip_times_out_are_the_last_candidates() {
    let mut view = view_of(&["ana", "bob"]);
    view.members[1].is_unreachable = true;
    let candidates = echo(&table_of(&view)).with_unreachable();
    load(&candidates, "ana").connection_failed();
    assert_eq!(chosen(&candidates), "ana");
    assert_eq!(
        choose(&candidates, &["ana"], &mut Rng::from_seed(1)).as_deref(),
        Some("bob")
    );
    view.members[0].is_unreachable = true;
    assert_eq!(echo(&table_of(&view)).available(|_| true).len(), 2);
}

#[test]
fn routes_follow_the_members() {
    let mut view = view_of(&["ana", "bob"]);
    let table = table_of(&view);
    for (change, expected) in [
        (|bob| bob.is_unreachable = true, 1),
        (|bob| bob.is_unreachable = false, 2),
        (|bob| bob.status = Status::Dead, 1),
    ] as [(fn(&mut Member), usize); 3]
    {
        change(&mut view.members[1]);
        table.update(&Arc::new(view.clone()));
        assert_eq!(echo(&table).iter().count(), expected);
    }
    assert_eq!(
        table
            .candidates(Capability::Agent(&label("x")))
            .iter()
            .count(),
        0
    );
}

#[test]
fn a_routing_update_does_not_change_existing_candidates() {
    let mut view = view_of(&["ana", "bob"]);
    (view.members[1].confirmed, view.members[1].verified) = (false, false);
    let table = table_of(&view);
    let existing = echo(&table);
    (view.members[1].confirmed, view.members[1].verified) = (true, true);
    table.update(&Arc::new(view));
    let bob = |candidates: &Candidates| {
        let bob = candidates.iter().nth(1).expect("two candidates");
        (bob.trust, bob.verified)
    };
    assert_eq!(bob(&existing), (Trust::Unverified, false));
    assert_eq!(bob(&echo(&table)), (Trust::Alive, true));
    let _request = load(&existing, "bob").begin();
    assert_eq!(load(&echo(&table), "bob").in_flight(), 1);
}

/// An application may remove members from its copy of the view.
#[test]
fn a_view_may_be_filtered() {
    let mut view = view_of(&["me", "ana", "bob"]);
    view.members.retain(|member| !member.is_local);
    view.members.remove(0);
    assert_eq!(view.with_agent(&label("echo")).count(), 1);
    assert_eq!(echo(&table_of(&view)).iter().count(), 1);
    assert!(view.me().is_none() && view.member(&id("ana")).is_none());
    assert!(view.member(&id("bob")).is_some());
}

/// The member that [`BoundedAffinity`] chooses for a request with this key.
fn by_affinity(candidates: &Candidates, key: &str) -> String {
    let request = RequestInfo {
        affinity_key: Some(key),
    };
    let available = candidates.available(|_| true);
    let selector = BoundedAffinity::default();
    let member = selector.select(&request, &available, &mut Rng::from_seed(1));
    member.expect("all are alive").id().to_string()
}

#[test]
fn only_the_keys_of_a_lost_member_move() {
    let (all, rest) = (alive(&["a", "b", "c", "d"]), alive(&["d", "b", "a"]));
    let mut keys_of_c = 0;
    for key in (0..1_000).map(|key| key.to_string()) {
        let member = by_affinity(&all, &key);
        match member.as_str() {
            "c" => keys_of_c += 1,
            _ => assert_eq!(member, by_affinity(&rest, &key)),
        }
    }
    assert!((200..300).contains(&keys_of_c), "{keys_of_c}");
}

#[test]
fn an_overloaded_member_gets_no_requests_for_its_affinity_keys() {
    let candidates = alive(&["a", "b", "c", "d"]);
    let preferred = by_affinity(&candidates, "key");
    let member = candidates
        .iter()
        .find(|member| member.id().as_str() == preferred);
    let load = member.expect("it was chosen").load;
    // The limit is 1.25 times the average load, plus two.
    load.report(2);
    assert_eq!(by_affinity(&candidates, "key"), preferred);
    load.report(3);
    let next = by_affinity(&candidates, "key");
    assert_ne!(next, preferred);
    for member in candidates.iter() {
        member.load.report(3);
    }
    assert_eq!(by_affinity(&candidates, "key"), preferred);
}

/// Chooses among members with these numbers of servers and requests in flight.
fn chosen_by_servers(members: &[(&str, u32, u32)]) -> String {
    let names: Vec<&str> = members.iter().map(|(name, ..)| *name).collect();
    let candidates = alive(&names);
    for (name, _, in_flight) in members {
        load(&candidates, name).report(*in_flight);
    }
    let mut selection = Selection::new(LeastConnections, Rng::from_seed(1));
    let chosen = selection.next(&candidates, &RequestInfo::default(), |member| {
        let mut known = members.iter();
        let known = known.find(|(name, ..)| member.id().as_str() == *name);
        member.servers = known.expect("it is one of them").1;
        true
    });
    chosen.expect("there are some").id().to_string()
}

#[test]
fn a_member_with_more_servers_gets_more_requests() {
    for (requests, expected) in [
        ([0, 1], "four"),
        ([3, 1], "four"),
        ([3, 0], "one"),
        ([5, 1], "four"),
        ([9, 1], "one"),
    ] {
        let members = [("four", 4, requests[0]), ("one", 1, requests[1])];
        assert_eq!(chosen_by_servers(&members), expected, "{requests:?}");
    }
}

#[test]
fn each_member_is_chosen_once_and_preferred_ones_first() {
    let candidates = alive(&["ana", "bob", "eve", "tom"]);
    load(&candidates, "ana").connection_failed();
    load(&candidates, "bob").report(9);
    load(&candidates, "eve").report(1);
    let mut selection = Selection::new(LeastConnections, Rng::from_seed(1));
    let mut next = || {
        let chosen = selection.next(&candidates, &RequestInfo::default(), |member| {
            member.preference = u8::from(member.id().as_str() == "eve");
            member.warm_up = 10 * u32::from(member.id().as_str() == "tom");
            true
        });
        chosen.map(|member| member.id().to_string())
    };
    let order: Vec<String> = std::iter::from_fn(&mut next).collect();
    assert_eq!(order, ["bob", "tom", "ana", "eve"]);
}

#[test]
fn a_conversation_begins_at_the_least_busy_member_and_stays_there() {
    let names = ["ana", "bob", "eve", "tom"];
    let candidates = alive(&names);
    let choose = |selector: &Conversation, key| {
        let request = RequestInfo {
            affinity_key: Some(key),
        };
        let available = candidates.available(|_| true);
        let chosen = selector.select(&request, &available, &mut Rng::from_seed(1));
        chosen.expect("there are some").id().clone()
    };
    let keys: Vec<String> = (0..100).map(|key| key.to_string()).collect();
    for key in &keys {
        // Idle members are equal, so that other nodes find the member by the key.
        let first = choose(&Conversation::begin(), key);
        assert_eq!(choose(&Conversation::resume(None), key), first);
        // One request makes a difference for the beginning, and none for later requests.
        let _busy = load(&candidates, first.as_str()).begin();
        let other = choose(&Conversation::begin(), key);
        assert_ne!(other, first);
        assert_eq!(choose(&Conversation::resume(None), key), first);
        assert_eq!(
            choose(&Conversation::resume(Some(other.clone())), key),
            other
        );
    }
    let last = Conversation::resume(Some(id("ana")));
    load(&candidates, "ana").report(20);
    assert_ne!(
        choose(&last, "0"),
        id("ana"),
        "it is much busier than the others"
    );
}

#[test]
fn a_shared_conversation_leaves_its_member_only_under_a_much_higher_load() {
    let candidates = alive(&["ana", "bob"]);
    let choose = || {
        let request = RequestInfo {
            affinity_key: Some("key"),
        };
        let available = candidates.available(|_| true);
        let chosen = Conversation::shared().select(&request, &available, &mut Rng::from_seed(1));
        chosen.expect("there are some").id().clone()
    };
    let home = choose();
    let begin = |_| load(&candidates, home.as_str()).begin();
    let _five: Vec<_> = (0..5).map(begin).collect();
    assert_eq!(choose(), home);
    let _sixth = begin(5);
    assert_ne!(choose(), home);
}
