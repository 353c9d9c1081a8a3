//! Fixed scenes with nodes that stop, are killed or move, with dead connections, and with bad requests.

use super::Comparison;
use super::scene::Event::{Forget, Kill, Move, Stop};
use super::scene::{CHAT, Call, KINDS, Kind, Machine, NEAR, Scene, ms};

const ONE_SLOT: Machine = Machine { slots: 1, ..NEAR };

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_queue_at_the_gateway_does_not_delay_a_stop() {
    for kind in [Kind::Stream, Kind::AgentRun] {
        let scene = Scene::new(&[ONE_SLOT; 2])
            .with_calls(
                50,
                ms(10),
                Call {
                    kind,
                    tokens: 5,
                    ..CHAT
                },
            )
            .with_event(ms(2_000), Stop(1));
        let (comparison, mesh) = Comparison::of(&scene).await;
        assert_eq!(comparison.faults, [""; 0], "{kind:?}");
        let took = mesh.nodes[1].stopped_after.get().unwrap();
        assert!(took < ms(2_000), "{kind:?}: {took:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn forgotten_idle_connections_cost_no_request() {
    for (has_key, quiet) in [(true, 10_000), (false, 3_000)] {
        let mut scene = Scene::new(&[Machine { slots: 64, ..NEAR }]);
        scene.has_key = has_key;
        for kind in KINDS {
            let call = Call { kind, ..CHAT };
            let later = Call {
                at: ms(1_000 + quiet),
                ..call
            };
            scene = scene
                .with_calls(4, ms(0), call)
                .with_calls(4, ms(100), later);
        }
        scene = scene.with_event(ms(900 + quiet), Forget(0));
        Comparison::of(&scene).await.0.assert_no_worse();
    }
}

#[tokio::test(start_paused = true)]
async fn forgotten_idle_connections_cost_no_quote() {
    let call = Call {
        prompt_bytes: 50_000,
        ..CHAT
    };
    let scene = Scene::new(&[NEAR; 2])
        .with_calls(12, ms(0), call)
        .with_event(ms(9_000), Forget(0))
        .with_event(ms(9_000), Forget(1))
        .with_calls(
            8,
            ms(200),
            Call {
                at: ms(10_000),
                ..call
            },
        );
    let (comparison, mesh) = Comparison::of(&scene).await;
    comparison.assert_no_worse();
    // The first quote of each node waits for a new connection.
    let late = mesh.metric("astromesh_quotes_total{result=\"late\"}").await;
    assert!(late <= 2, "{late}");
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn all_requests_of_a_killed_node_move_beyond_the_retry_budget() {
    for kind in [Kind::WholeAnswer, Kind::Stream] {
        let machine = Machine {
            slots: 300,
            token_gap: ms(1_000),
            ..NEAR
        };
        let scene = Scene::new(&[machine; 2])
            .with_calls(
                260,
                ms(5),
                Call {
                    kind,
                    tokens: 6,
                    ..CHAT
                },
            )
            .with_event(ms(4_000), Kill(1));
        let (comparison, mesh) = Comparison::of(&scene).await;
        assert!(mesh.placements()[1].len() > 120, "the budget allows 100");
        comparison.assert_no_worse();
        // A stream that waits for the budget pauses for 10 s.
        let longest = comparison.mesh.longest();
        assert!(longest < ms(10_500), "{kind:?}: {longest:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn the_queue_goes_on_when_the_only_node_changes_its_address() {
    for kind in [Kind::Stream, Kind::WholeAnswer] {
        let scene = Scene::new(&[ONE_SLOT])
            .with_calls(8, ms(50), Call { kind, ..CHAT })
            .with_event(ms(2_500), Move(0));
        let (comparison, _) = Comparison::of(&scene).await;
        comparison.assert_no_worse();
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn bad_requests_do_not_delay_the_others() {
    for count in [1, 2, 4] {
        let call = Call {
            kind: Kind::WholeAnswer,
            tokens: 2,
            ..CHAT
        };
        let mut scene = Scene::new(&vec![ONE_SLOT; count]).with_calls(80, ms(2), call);
        for call in scene.calls.iter_mut().skip(4).step_by(9) {
            call.is_bad = true;
        }
        Comparison::of(&scene).await.0.assert_no_worse();
    }
}
