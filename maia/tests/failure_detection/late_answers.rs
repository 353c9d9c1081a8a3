//! Late answers do not multiply the calls of a member, and machines that are off do not slow it down.

use crate::intercepted;
use maia::message::MeshRequest;
use maia::node::Input;
use maia::sim::Sim;
use maia::{Config, Event, Rng, Status};
use std::collections::BTreeSet;
use std::sync::mpsc;
use std::time::Duration;
use wait::search_size;

const ROUND: Duration = secs(2);

const fn secs(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

fn name(number: usize) -> String {
    format!("n{number}")
}

/// The ids are random, as those of real members are.
fn start(mesh: &mut Sim, number: usize) {
    let id = Rng::from_seed(mesh.trace_hash() ^ number as u64).draw();
    mesh.start_as(&name(number), &format!("{id:016x}"), &["n0"]);
}

fn formed(seed: u64, size: usize) -> Sim {
    let mut mesh = Sim::empty(seed, Config::default());
    (0..size).for_each(|number| start(&mut mesh, number));
    mesh.run_for(secs(30));
    assert!(mesh.is_whole());
    mesh
}

/// Each round trip takes between half of `mean` and one and a half times as long.
fn set_round_trip(mesh: &mut Sim, mean: Duration) {
    mesh.network().delay_at_least = mean / 4;
    mesh.network().delay_at_most = mean * 3 / 4;
}

fn calls(mesh: &Sim) -> u64 {
    mesh.running().iter().map(|it| mesh.calls_to(it)).sum()
}

fn deaths(mesh: &Sim) -> usize {
    let events = mesh.events().iter();
    events
        .filter(|it| matches!(it.event, Event::Dead(_)))
        .count()
}

/// The calls and the bytes of the next rounds.
fn cost(mesh: &mut Sim, rounds: u32) -> (f64, f64) {
    let before = (calls(mesh), mesh.bytes());
    mesh.run_for(rounds * ROUND);
    (
        (calls(mesh) - before.0) as f64,
        (mesh.bytes() - before.1) as f64,
    )
}

/// From answers that are seldom late to answers that always are.
fn sweep_round_trips(size: usize) {
    let mut faults = Vec::new();
    for seed in 0..search_size(1, 2) {
        for millis in [1_200, 1_500, 2_000, 3_000, 4_000] {
            let mut mesh = formed(seed, size);
            mesh.weigh();
            let idle = cost(&mut mesh, 5);
            set_round_trip(&mut mesh, Duration::from_millis(millis));
            let (mut calls, mut bytes) = (0.0_f64, 0.0_f64);
            for _ in 0..4 {
                let late = cost(&mut mesh, 5);
                (calls, bytes) = (calls.max(late.0 / idle.0), bytes.max(late.1 / idle.1));
            }
            set_round_trip(&mut mesh, Duration::from_millis(2));
            let recovery = mesh.run_until(secs(10), Sim::is_whole);
            let deaths = deaths(&mesh);
            if calls > 2.0 || bytes > 3.0 || deaths > 0 || recovery.is_none() {
                faults.push(format!(
                    "{millis} ms, seed {seed}: {calls:.1} times the calls, {bytes:.1} times the bytes, {deaths} deaths, whole after {recovery:?}"
                ));
            }
        }
    }
    assert!(faults.is_empty(), "{faults:#?}");
}

#[test]
fn late_answers_do_not_multiply_the_calls_of_thirty_members() {
    sweep_round_trips(30);
}

#[test]
#[ignore = "slow"]
fn late_answers_do_not_multiply_the_calls_of_a_hundred_members() {
    sweep_round_trips(100);
}

/// A mesh whose members share a processor. Each message waits for those before it.
struct SharedProcessor {
    mesh: Sim,
    /// The processor time of a message.
    message_time: Duration,
    queue: Duration,
}

impl SharedProcessor {
    const STEP: Duration = Duration::from_millis(20);
    /// The callers of older messages have closed their connections.
    const MAX_QUEUE: Duration = secs(5);

    /// Starts the members, with `headroom` times the processor time that they need when idle, for three messages a second.
    fn start(seed: u64, size: usize, headroom: u32) -> Self {
        let mut host = Self {
            mesh: Sim::empty(seed, Config::default()),
            message_time: secs(1) / (headroom * 3 * size as u32),
            queue: Duration::ZERO,
        };
        for number in 0..size {
            start(&mut host.mesh, number);
            host.run_for(Self::STEP);
        }
        host
    }

    fn run_for(&mut self, time: Duration) {
        let end = self.mesh.now() + time;
        while self.mesh.now() < end {
            let before = self.mesh.messages();
            self.mesh.run_for(Self::STEP);
            self.queue += self.message_time * (self.mesh.messages() - before) as u32;
            self.queue = self.queue.saturating_sub(Self::STEP).min(Self::MAX_QUEUE);
            set_round_trip(&mut self.mesh, 2 * (self.queue + self.message_time));
        }
    }

    /// Whether the mesh is whole and quick from `limit` on at the latest, and stays so for ten rounds.
    fn calms_within(&mut self, limit: Duration) -> bool {
        let (start, mut since) = (self.mesh.now(), self.mesh.now());
        while since.since(start) <= limit {
            self.run_for(secs(1));
            let has_leader = self.mesh.acting_leaders().len() == 1;
            if self.queue > secs(1) / 4 || !has_leader || !self.mesh.is_whole() {
                since = self.mesh.now();
            } else if self.mesh.now().since(since) >= 10 * ROUND {
                return true;
            }
        }
        false
    }
}

fn assert_forms_and_recovers(size: usize) {
    for seed in 0..search_size(1, 3) {
        let mut host = SharedProcessor::start(seed, size, 4);
        assert!(host.calms_within(secs(60)), "seed {seed}: no mesh");
        assert_eq!(deaths(&host.mesh), 0, "seed {seed}");

        // The mesh gets a third of what it needs.
        host.message_time *= 12;
        host.run_for(secs(20));
        host.message_time /= 12;
        assert!(host.calms_within(secs(40)), "seed {seed}: no recovery");
    }
}

#[test]
fn thirty_members_on_one_processor_form_a_mesh_and_recover_from_a_busy_time() {
    assert_forms_and_recovers(30);
}

#[test]
#[ignore = "slow"]
fn a_hundred_members_on_one_processor_form_a_mesh_and_recover_from_a_busy_time() {
    assert_forms_and_recovers(100);
}

#[test]
#[ignore = "slow"]
fn eighty_members_form_a_mesh_with_twice_the_time_that_they_need_when_idle() {
    for seed in 0..search_size(1, 3) {
        let mut host = SharedProcessor::start(seed, 80, 2);
        assert!(host.calms_within(secs(60)), "seed {seed}: no mesh");
    }
}

/// All newcomers call the seed, and know no other member until it has verified some.
#[test]
#[ignore = "slow"]
fn a_slow_seed_lets_a_hundred_members_join() {
    for seed in 0..search_size(1, 3) {
        let mut mesh = Sim::empty(seed, Config::default());
        (0..100).for_each(|number| start(&mut mesh, number));
        mesh.starve("n0", Some(Duration::from_millis(54)));
        mesh.run_for(secs(60));
        assert!(mesh.is_whole(), "seed {seed}");
    }
}

#[test]
fn a_newcomer_on_a_slow_link_introduces_itself_for_only_a_round() {
    let mut mesh = formed(1, 64);
    set_round_trip(&mut mesh, Duration::from_millis(800));
    start(&mut mesh, 64);
    mesh.run_for(secs(10));
    let view = mesh.node("n64").expect("it runs").view();
    let called = view.members.iter().filter(|it| it.verified).count();
    assert!(mesh.agrees_on_members() && called < 48, "{called}");
}

/// Most or all calls of the remaining members time out, although nobody is overloaded.
#[test]
fn a_small_mesh_soon_avoids_machines_that_are_off_and_soon_finds_them_again() {
    for seed in 0..search_size(2, 10) {
        for size in 2..=5 {
            for remaining in 1..size {
                let scene = format!("{remaining} of {size}, seed {seed}");
                let mut mesh = formed(seed, size);
                let off: Vec<String> = (remaining..size).map(name).collect();
                off.iter().for_each(|it| mesh.isolate(it));
                let avoids_all = |mesh: &Sim| {
                    let view = mesh.node("n0").expect("it runs").view();
                    let mut members = off
                        .iter()
                        .map(|it| view.member(mesh.id(it).expect("it runs")));
                    members.all(|member| member.expect("it is listed").is_unreachable)
                };
                // Among five, a round leaves one member out.
                let limit = secs(if size < 5 { 7 } else { 13 });
                assert!(mesh.run_until(limit, avoids_all).is_some(), "{scene}");

                mesh.run_for(secs(100 + seed));
                mesh.heal();
                let has_all = |mesh: &Sim| {
                    off.iter()
                        .all(|it| mesh.belief("n0", it) == Some(Status::Alive))
                };
                let limit = ROUND + Duration::from_millis(50);
                assert!(mesh.run_until(limit, has_all).is_some(), "{scene}");
            }
        }
    }
}

/// Three members are paused. Four others ignore requests for indirect probes, and answer all other calls.
#[test]
fn the_timeout_of_a_helper_causes_no_probe_of_that_helper() {
    let mut mesh = Sim::new(1, &["n0"]);
    let (sender, probed) = mpsc::channel();
    for number in 1..8 {
        let sender = sender.clone();
        intercepted::start(&mut mesh, &name(number), "n0", move |node, now, input| {
            if let Input::Receive { request, .. } = &input
                && let MeshRequest::Heartbeat { ask: Some(id), .. } = request
            {
                sender.send(id.to_string()).expect("the test runs");
                return Vec::new();
            }
            node.handle(now, input)
        });
        mesh.run_for(Duration::from_millis(330));
    }
    mesh.run_for(secs(30));
    let paused: BTreeSet<String> = (5..8).map(name).collect();
    paused.iter().for_each(|name| mesh.pause(name));
    mesh.run_for(secs(25));
    assert_eq!(BTreeSet::from_iter(probed.try_iter()), paused);
}

/// A silent member gets one direct probe, and few get more.
#[test]
fn a_member_without_any_answer_makes_few_calls() {
    let mut mesh = formed(1, 30);
    (1..30).for_each(|number| mesh.pause(&name(number)));
    let before = calls(&mesh);
    mesh.run_for(14 * ROUND);
    let (made, gossip) = (calls(&mesh) - before, 14 * 3);
    assert!(made <= gossip + 2 * 29, "{made}");
}

#[test]
fn a_join_and_a_leave_are_known_at_once_while_most_machines_are_off() {
    for seconds in [4, 8, 12, 16, 20, 28, 60] {
        let mut mesh = formed(seconds, 24);
        (6..24).for_each(|number| mesh.suspend(&name(number)));
        mesh.run_for(secs(seconds));
        mesh.leave("n5");
        start(&mut mesh, 24);
        mesh.run_for(Duration::from_millis(100));
        assert_eq!(mesh.belief("n0", "n24"), Some(Status::Alive), "{seconds} s");
        for by in (0..5).map(name) {
            assert_eq!(mesh.belief(&by, "n5"), Some(Status::Left), "{seconds} s");
        }
    }
}
