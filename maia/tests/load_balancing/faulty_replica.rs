//! A seeded simulation of one gateway, its clients, and replicas of which one is faulty. It compares the selector with round robin.
//!
//! `cargo test -p maia-tests --test maia faulty_replica -- --nocapture` prints the figures.

#![allow(clippy::print_stdout, reason = "the manual cites the figures")]

use maia::selector::{
    BoundedAffinity, Candidate, LoadTracker, Outcome, ReplicaRequest, RequestGuard, RequestInfo,
    RoutingTable, Selection,
};
use maia::view::{Capability, Member, View};
use maia::{Identity, Instant, Label, Rng};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use wait::sample;

const REQUESTS: u64 = 600;

/// Times are in milliseconds. A success takes from half to one and a half times this long.
const USUAL: u64 = 300;
const CLIENT_TIMEOUT: u64 = 10_000;
const REVIEW_INTERVAL: u64 = 100;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Rule {
    RoundRobin,
    /// Least connections with health for each member, which ignores refusals.
    IgnoreRefusals,
    /// The same, but a refusal stays in flight for as long as a success usually takes.
    HoldRefusals,
    /// What `Handle::choose` does.
    Replicas,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Answer {
    Success,
    /// A status from 400 to 499.
    Refusal,
    /// A status from 500.
    Error,
    /// The client gives up.
    Silence,
}

/// What the first replica does with this share of its requests, and after which time.
#[derive(Clone, Copy, Debug)]
struct Fault {
    answer: Answer,
    after: u64,
    percent: usize,
}

#[derive(Clone, Copy, Debug)]
enum Clients {
    /// So many clients send their next request when they have the answer.
    Waiting(u64),
    /// Requests arrive at random, on average after this time.
    Every(u64),
}

/// The requests that every replica refuses.
#[derive(Clone, Copy, Debug)]
enum BadRequests {
    None,
    Percent(usize),
    /// The last of each so many.
    OneOf(u64),
}

#[derive(Clone, Copy, Debug)]
struct Scenario {
    replicas: usize,
    /// Whether the first replica is on the gateway, which wins each tie.
    is_local: bool,
    clients: Clients,
    fault: Option<Fault>,
    bad_requests: BadRequests,
    /// Each second request belongs to one session, and gets this answer after this time from any replica.
    session: Option<(Answer, u64)>,
}

#[derive(Debug, Default)]
struct Figures {
    /// The good requests that failed.
    failed: u64,
    was_any_ejected: bool,
}

enum Event {
    Request,
    End(usize, Answer, u64, RequestGuard, Option<ReplicaRequest>),
    Release(RequestGuard),
}

fn table(scenario: &Scenario, loads: &Arc<LoadTracker>, agent: &Label) -> RoutingTable {
    let member = |number: usize| {
        let name = format!("node-{number}");
        let url = format!("http://{name}:8000").parse().expect("a URL");
        let mut member = Member::new(Identity {
            agents: vec![agent.clone()],
            ..Identity::new(
                name.parse().expect("plain"),
                name.parse().expect("plain"),
                url,
            )
        });
        member.is_local = number == 0 && scenario.is_local;
        member
    };
    let table = RoutingTable::new(Arc::clone(loads));
    table.update(&Arc::new(View {
        members: (0..scenario.replicas).map(member).collect(),
        ..View::default()
    }));
    table
}

fn simulate(scenario: &Scenario, rule: Rule, seed: u64) -> Figures {
    let (loads, agent) = (
        Arc::new(LoadTracker::default()),
        "echo".parse().expect("plain"),
    );
    let candidates = table(scenario, &loads, &agent).candidates(Capability::Agent(&agent));
    let members: Vec<Candidate<'_>> = candidates.iter().collect();
    let (mut rng, mut figures) = (Rng::from_seed(seed), Figures::default());
    // By their time, and then in the order in which they were planned.
    let (mut events, mut order) = (BTreeMap::new(), 0..);
    let mut plan = |events: &mut BTreeMap<_, _>, at: u64, event| {
        events.insert((at, order.next().expect("it is endless")), event);
    };
    let first_requests = match scenario.clients {
        Clients::Waiting(count) => count,
        Clients::Every(_) => 1,
    };
    (0..first_requests).for_each(|at| plan(&mut events, at, Event::Request));
    let (mut sent, mut reviewed) = (0, 0);
    while let Some(((now, _), event)) = events.pop_first() {
        if now >= reviewed + REVIEW_INTERVAL {
            // The first of the reviews since the last event starts pauses, and the last one ends them.
            for at in [reviewed + REVIEW_INTERVAL, now] {
                loads.review(Instant::after_start(Duration::from_millis(at)));
            }
            reviewed = now;
        }
        match event {
            Event::Request if sent < REQUESTS => {
                let in_session = scenario.session.filter(|_| sent % 2 == 1);
                let (place, outcome) = if rule == Rule::RoundRobin {
                    (sent as usize % members.len(), None)
                } else {
                    let affinity_key = in_session.map(|_| "session");
                    let request = RequestInfo { affinity_key };
                    let mut selection =
                        Selection::new(BoundedAffinity::default(), Rng::from_seed(rng.draw()));
                    let chosen = selection
                        .next(&candidates, &request, |_| true)
                        .expect("there are members");
                    let place = members.iter().position(|it| it.id() == chosen.id());
                    let begin = || selection.begin(&candidates, &request, &chosen);
                    (
                        place.expect("it is a member"),
                        (rule == Rule::Replicas).then(begin),
                    )
                };
                sent += 1;
                let is_bad = match scenario.bad_requests {
                    BadRequests::None => false,
                    BadRequests::Percent(percent) => rng.below(100) < percent,
                    BadRequests::OneOf(period) => sent % period == 0,
                };
                let (answer, took) = match scenario.fault {
                    Some(fault) if place == 0 && rng.below(100) < fault.percent => {
                        (fault.answer, fault.after)
                    }
                    _ if is_bad => (Answer::Refusal, 1),
                    _ => (Answer::Success, USUAL / 2 + rng.draw() % USUAL),
                };
                let (answer, took) = in_session.unwrap_or((answer, took));
                figures.failed += u64::from(answer != Answer::Success && !is_bad);
                let in_flight = members[place].load.begin();
                plan(
                    &mut events,
                    now + took,
                    Event::End(place, answer, took, in_flight, outcome),
                );
                if let Clients::Every(mean) = scenario.clients {
                    plan(
                        &mut events,
                        now + rng.draw() % (2 * mean + 1),
                        Event::Request,
                    );
                }
            }
            Event::Request => {}
            Event::End(place, answer, took, in_flight, replica) => {
                let outcome = match answer {
                    Answer::Success => Outcome::Success(Duration::from_millis(took)),
                    Answer::Refusal => Outcome::Ignored,
                    Answer::Error => Outcome::Failure,
                    Answer::Silence => Outcome::Abandoned(Duration::from_millis(took)),
                };
                match replica {
                    Some(replica) if answer == Answer::Refusal => replica.refused("HTTP 401"),
                    Some(replica) => replica.answered(outcome),
                    None => members[place].load.answered(outcome, candidates.baseline()),
                }
                if rule == Rule::HoldRefusals && answer == Answer::Refusal {
                    let until = now + USUAL.saturating_sub(took);
                    plan(&mut events, until, Event::Release(in_flight));
                }
                if let Clients::Waiting(_) = scenario.clients {
                    plan(&mut events, now, Event::Request);
                }
            }
            Event::Release(in_flight) => drop(in_flight),
        }
    }
    let mut failing = loads.failing_replicas().into_iter();
    figures.was_any_ejected = failing.any(|replica| replica.failures.ejection.is_some());
    figures
}

/// Each mesh with each kind of clients.
fn scenarios(
    fault: Option<Fault>,
    bad_requests: BadRequests,
) -> impl Iterator<Item = (u64, Scenario)> {
    use Clients::{Every, Waiting};
    let meshes = [2, 3, 8]
        .into_iter()
        .flat_map(|count| [(count, false), (count, true)]);
    let all = meshes.flat_map(move |(replicas, is_local)| {
        let clients = [
            Waiting(1),
            Waiting(6),
            Waiting(24),
            Every(30),
            Every(1_000),
            Every(60_000),
        ];
        clients.map(|clients| Scenario {
            replicas,
            is_local,
            clients,
            fault,
            bad_requests,
            session: None,
        })
    });
    (1..).zip(all)
}

/// The greatest number of failed requests in any scenario, in percent of what round robin loses on average.
fn worst(rule: Rule, fault: Fault, bad_percent: usize) -> (u64, Scenario) {
    let scenarios = scenarios(Some(fault), BadRequests::Percent(bad_percent));
    let ratios = scenarios.map(|(seed, scenario)| {
        let share = REQUESTS as usize / scenario.replicas * fault.percent * (100 - bad_percent);
        let failed = simulate(&scenario, rule, seed).failed;
        (failed * 1_000_000 / share as u64, scenario)
    });
    ratios
        .max_by_key(|(ratio, _)| *ratio)
        .expect("there are scenarios")
}

const fn fault(answer: Answer, after: u64, percent: usize) -> Fault {
    Fault {
        answer,
        after,
        percent,
    }
}

const QUICK_REFUSAL: Fault = fault(Answer::Refusal, 1, 100);

#[test]
fn no_faulty_replica_fails_more_requests_than_with_round_robin() {
    let mut faults = vec![(Answer::Silence, CLIENT_TIMEOUT)];
    for answer in [Answer::Refusal, Answer::Error] {
        faults.extend([1, USUAL, 10 * USUAL].map(|after| (answer, after)));
    }
    for (answer, after) in sample(faults, 3) {
        for (percent, bad_percent) in [(100, 0), (50, 0), (100, 30)] {
            let (ratio, scenario) =
                worst(Rule::Replicas, fault(answer, after, percent), bad_percent);
            println!(
                "{answer:?} of {percent} % after {after} ms, {bad_percent} % bad requests: {ratio} %"
            );
            assert!(ratio <= 100, "{ratio} % of round robin: {scenario:?}");
        }
    }
}

#[test]
fn simpler_rules_fail_more_requests_than_round_robin() {
    assert_eq!(worst(Rule::RoundRobin, QUICK_REFUSAL, 0).0, 100);
    for rule in [Rule::IgnoreRefusals, Rule::HoldRefusals] {
        let (ratio, scenario) = worst(rule, QUICK_REFUSAL, 0);
        println!("{rule:?}: {ratio} % of round robin in {scenario:?}");
        assert!(ratio > 200, "{rule:?}: {ratio}");
    }
}

#[test]
fn a_replica_that_refuses_everything_costs_few_requests() {
    let scenario = Scenario {
        replicas: 3,
        is_local: false,
        clients: Clients::Waiting(6),
        fault: Some(QUICK_REFUSAL),
        bad_requests: BadRequests::None,
        session: None,
    };
    for rule in [Rule::RoundRobin, Rule::IgnoreRefusals, Rule::HoldRefusals] {
        println!(
            "{rule:?}: {} of {REQUESTS} fail",
            simulate(&scenario, rule, 1).failed
        );
    }
    let figures = simulate(&scenario, Rule::Replicas, 1);
    println!("Replicas: {} of {REQUESTS} fail", figures.failed);
    assert!(
        figures.was_any_ejected && figures.failed <= 20,
        "{figures:?}"
    );
}

#[test]
fn bad_requests_eject_no_replica() {
    let random = [2, 20, 50, 90, 100].map(BadRequests::Percent);
    let regular = [2, 3, 4, 8].map(BadRequests::OneOf);
    for bad_requests in sample(random.into_iter().chain(regular), 3) {
        for (seed, scenario) in scenarios(None, bad_requests) {
            let figures = simulate(&scenario, Rule::Replicas, seed);
            assert!(!figures.was_any_ejected, "{scenario:?}");
        }
    }
}

#[test]
fn a_session_that_is_slow_or_fails_everywhere_ejects_no_replica() {
    for session in [
        (Answer::Success, 10 * USUAL),
        (Answer::Error, 1),
        (Answer::Error, 10 * USUAL),
        (Answer::Silence, CLIENT_TIMEOUT),
    ] {
        for (seed, mut scenario) in scenarios(None, BadRequests::None) {
            scenario.session = Some(session);
            let figures = simulate(&scenario, Rule::Replicas, seed);
            assert!(!figures.was_any_ejected, "{scenario:?}");
        }
    }
}
