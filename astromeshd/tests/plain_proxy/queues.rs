//! Fixed scenes in which many requests wait for a slot.

use super::Comparison;
use super::scene::Event::{Join, Refusal};
use super::scene::{CHAT, Call, Kind, Machine, NEAR, Scene, ms};

const ONE_SLOT: Machine = Machine { slots: 1, ..NEAR };

#[tokio::test(start_paused = true)]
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
