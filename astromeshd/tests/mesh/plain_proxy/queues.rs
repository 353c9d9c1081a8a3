//! Fixed scenes in which many requests wait for a slot.

use super::Comparison;
use super::scene::Event::{Join, Refusal};
use super::scene::{CHAT, Call, Kind, Machine, NEAR, Scene, ms};

const ONE_SLOT: Machine = Machine { slots: 1, ..NEAR };

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_burst_fills_the_slots_of_a_distant_node() {
    for kind in [Kind::WholeAnswer, Kind::AgentRun] {
        let mut scene = Scene::new(&[Machine {
            slots: 32,
            round_trip: ms(100),
            token_gap: ms(37),
            ..NEAR
        }]);
        for number in 0..200 {
            scene.calls.push(Call {
                kind,
                tokens: 17 + number * 8 % 21,
                ..CHAT
            });
        }
        Comparison::of(&scene).await.0.assert_no_worse();
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_waiting_prompt_is_uploaded_once() {
    for (kind, gap) in [(Kind::Stream, 0), (Kind::Stream, 500), (Kind::AgentRun, 0)] {
        let call = Call {
            at: ms(100),
            kind,
            prompt_bytes: 200_000,
            ..CHAT
        };
        let scene = Scene::new(&[Machine {
            round_trip: ms(40),
            megabits: 20,
            ..ONE_SLOT
        }])
        .with_calls(
            1,
            ms(0),
            Call {
                kind,
                tokens: 50,
                ..CHAT
            },
        )
        .with_calls(8, ms(gap), call);
        let (comparison, mesh) = Comparison::of(&scene).await;
        comparison.assert_no_worse();
        let bytes = mesh.nodes[0].link.uploaded_bytes();
        assert!(bytes < 8 * 220_000, "{kind:?}: {bytes}");
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn waiting_and_new_requests_outlast_a_short_pause_of_the_only_server() {
    for (status, slots) in [(503, 1), (429, 1), (503, 64), (429, 64)] {
        let scene = Scene::new(&[Machine { slots, ..NEAR }])
            .with_calls(30, ms(150), CHAT)
            .with_event(ms(1_500), Refusal(0, status));
        let (comparison, _) = Comparison::of(&scene).await;
        assert_eq!(comparison.mesh.failures(), [""; 0], "{status}, {slots}");
        assert_eq!(comparison.mesh.0.iter().flatten().count(), 29);
    }
}

#[tokio::test(start_paused = true)]
async fn waiting_requests_can_use_a_new_node_after_an_error() {
    let scene = Scene::new(&[ONE_SLOT; 2])
        .with_calls(40, ms(0), CHAT)
        .with_event(ms(1_500), Refusal(0, 500))
        .with_event(ms(5_000), Join(1));
    let (comparison, mesh) = Comparison::of(&scene).await;
    comparison.assert_no_worse();
    let placements = mesh.placements();
    assert!(placements[1].len() >= 12, "{placements:?}");
}

const FAR: Machine = Machine {
    slots: 4,
    token_gap: ms(50),
    round_trip: ms(200),
    ..NEAR
};

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn short_answers_keep_the_slots_of_a_distant_node_busy() {
    for kind in [Kind::WholeAnswer, Kind::Stream] {
        let call = Call {
            kind,
            tokens: 1,
            ..CHAT
        };
        let scene = Scene::new(&[FAR]).with_calls(240, ms(0), call);
        Comparison::of(&scene).await.0.assert_at_most(1.5);
    }
}

/// How many more answers arrive within one round trip than reservations alone can bring: one for each slot, or two if a grant is late.
async fn most_sent_ahead(machine: Machine, call: Call) -> usize {
    let scene = Scene::new(&[machine]).with_calls(100, ms(0), call);
    let (comparison, _) = Comparison::of(&scene).await;
    assert_eq!(comparison.faults, [""; 0]);
    let mut ends: Vec<_> = comparison.mesh.0.iter().flatten().collect();
    ends.sort();
    let in_round_trip = |first: usize| {
        ends[first..].partition_point(|end| **end < *ends[first] + machine.round_trip)
    };
    let most = (0..ends.len()).map(in_round_trip).max().unwrap();
    most.saturating_sub(2 * machine.slots)
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn only_requests_that_may_run_twice_are_sent_ahead() {
    let short = Call {
        kind: Kind::WholeAnswer,
        tokens: 1,
        ..CHAT
    };
    assert!(most_sent_ahead(FAR, short).await > 0);
    let run = Call {
        kind: Kind::AgentRun,
        ..short
    };
    assert_eq!(most_sent_ahead(FAR, run).await, 0);
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn no_request_is_sent_ahead_behind_a_long_answer_or_on_a_lan() {
    for (round_trip, tokens) in [(200, 40), (0, 1)] {
        let machine = Machine {
            slots: 1,
            round_trip: ms(round_trip),
            ..FAR
        };
        let call = Call {
            kind: Kind::WholeAnswer,
            tokens,
            ..CHAT
        };
        // When the answer of a minute begins, both machines have finished some others.
        let scene = Scene::new(&[machine; 2])
            .with_calls(8, ms(0), call)
            .with_calls(
                1,
                ms(0),
                Call {
                    at: ms(10),
                    tokens: 1_200,
                    ..call
                },
            )
            .with_calls(8, ms(0), Call { at: ms(20), ..call });
        let (comparison, _) = Comparison::of(&scene).await;
        let mut late = comparison
            .mesh
            .0
            .iter()
            .flatten()
            .filter(|took| **took > ms(60_000));
        assert!(
            late.nth(1).is_none(),
            "{round_trip} ms: {:?}",
            comparison.mesh
        );
    }
}
