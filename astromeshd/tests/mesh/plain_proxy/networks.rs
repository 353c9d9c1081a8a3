//! Fixed scenes with pauses, slow links and distant nodes.

use super::Comparison;
use super::clients::Gateways;
use super::mesh::Mesh;
use super::scene::Event::{Join, Pause, Stop};
use super::scene::{CHAT, Call, KINDS, Kind, Machine, NEAR, Scene, ms};
use tokio::time::{Instant, sleep};

const EJECTIONS: &str = "astromesh_ejections_total";

fn at_distance(millis: u64) -> Machine {
    Machine {
        round_trip: ms(millis),
        ..NEAR
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn running_and_new_requests_outlast_a_pause_of_all_nodes() {
    for (count, has_key) in [(1, true), (1, false), (2, true)] {
        let mut scene = Scene::new(&vec![Machine { slots: 64, ..NEAR }; count]);
        scene.has_key = has_key;
        for machine in 0..count {
            scene = scene.with_event(ms(2_000), Pause(machine, ms(10_000)));
        }
        for kind in KINDS {
            scene = scene.with_calls(
                8,
                ms(1_500),
                Call {
                    kind,
                    tokens: 40,
                    ..CHAT
                },
            );
        }
        Comparison::of(&scene).await.0.assert_no_worse();
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn only_requests_that_can_move_leave_a_paused_node() {
    for (kind, can_move) in KINDS.into_iter().zip([true, true, false, false]) {
        let scene = Scene::new(&[NEAR; 2])
            .with_calls(
                4,
                ms(10),
                Call {
                    kind,
                    tokens: 20,
                    ..CHAT
                },
            )
            .with_event(ms(1_000), Pause(0, ms(10_000)));
        let (comparison, _) = Comparison::of(&scene).await;
        comparison.assert_no_worse();
        let longest = comparison.mesh.longest();
        assert_eq!(longest < ms(6_500), can_move, "{kind:?}: {longest:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn an_answer_that_has_just_moved_waits_for_its_second_node() {
    let scene = Scene::new(&[NEAR; 2])
        .with_calls(4, ms(10), Call { tokens: 60, ..CHAT })
        .with_event(ms(1_000), Pause(0, ms(4_000)))
        .with_event(ms(5_000), Pause(1, ms(8_000)));
    assert_eq!(Comparison::of(&scene).await.0.mesh.failures(), [""; 0]);
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_node_that_stops_in_a_pause_waits_for_the_requests_on_their_way() {
    for has_key in [true, false] {
        for kind in KINDS {
            let call = Call {
                kind,
                tokens: 2,
                ..CHAT
            };
            // The first requests leave idle connections, on which the others are sent.
            let mut scene = Scene::new(&[NEAR; 2])
                .with_calls(8, ms(0), call)
                .with_event(ms(1_000), Pause(1, ms(10_000)))
                .with_calls(
                    4,
                    ms(10),
                    Call {
                        at: ms(1_100),
                        ..call
                    },
                )
                .with_event(ms(1_200), Stop(1));
            scene.has_key = has_key;
            Comparison::of(&scene).await.0.assert_no_worse();
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_node_that_stops_waits_for_a_silent_member_only_for_some_seconds() {
    for (pause, seconds) in [(0, 0..2), (3_000, 3..5), (600_000, 4..8)] {
        let mesh = Mesh::start(&Scene::new(&[NEAR; 2])).await;
        mesh.apply(Pause(0, ms(pause))).await;
        let start = Instant::now();
        mesh.apply(Stop(1)).await;
        let took = start.elapsed();
        assert!(seconds.contains(&took.as_secs()), "{pause}: {took:?}");
    }
}

/// The second node joins through the gateway, and stops before the first one has ever answered it.
async fn seconds_to_stop_after_joining(mesh: &Mesh) -> u64 {
    mesh.apply(Join(1)).await;
    sleep(ms(1_000)).await;
    let start = Instant::now();
    mesh.apply(Stop(1)).await;
    start.elapsed().as_secs()
}

#[tokio::test(start_paused = true)]
async fn a_node_that_stops_waits_for_a_silent_member_that_it_knows_only_from_gossip() {
    for has_key in [true, false] {
        let mut scene = Scene::new(&[NEAR; 2]).with_event(ms(0), Join(1));
        scene.has_key = has_key;
        let mesh = Mesh::start(&scene).await;
        mesh.apply(Pause(0, ms(4_500))).await;
        let seconds = seconds_to_stop_after_joining(&mesh).await;
        assert!((3..6).contains(&seconds), "{has_key}: {seconds} s");
    }
}

#[tokio::test(start_paused = true)]
async fn a_node_that_stops_does_not_wait_for_a_member_that_has_crashed() {
    let mut scene = Scene::new(&[NEAR; 2]).with_event(ms(0), Join(1));
    // The link accepts connections in any case. Only the handshake of TLS fails.
    scene.has_key = true;
    let mesh = Mesh::start(&scene).await;
    mesh.kill(0).await;
    let seconds = seconds_to_stop_after_joining(&mesh).await;
    assert!(seconds < 2, "{seconds} s");
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn uploads_share_a_slow_link() {
    let machine = Machine {
        slots: 64,
        megabits: 2,
        ..at_distance(20)
    };
    let scene = Scene::new(&[machine]).with_calls(
        40,
        ms(0),
        Call {
            prompt_bytes: 100_000,
            ..CHAT
        },
    );
    let (comparison, mesh) = Comparison::of(&scene).await;
    comparison.assert_no_worse();
    assert_eq!(mesh.metric(EJECTIONS).await, 0);
}

#[tokio::test(start_paused = true)]
async fn an_upload_outlasts_a_pause() {
    let mut scene = Scene::new(&[Machine {
        megabits: 2,
        ..NEAR
    }])
    .with_event(ms(200), Pause(0, ms(10_000)));
    for kind in KINDS {
        scene = scene.with_calls(
            1,
            ms(0),
            Call {
                kind,
                prompt_bytes: 100_000,
                ..CHAT
            },
        );
    }
    Comparison::of(&scene).await.0.assert_no_worse();
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_distant_node_is_not_slow_if_answers_take_much_longer_than_the_way() {
    let machines = [NEAR, at_distance(200)].map(|it| Machine {
        token_gap: ms(40),
        ..it
    });
    let call = Call { tokens: 50, ..CHAT };
    let scene = Scene::new(&machines)
        .with_calls(75, ms(333), call)
        .with_calls(
            120,
            ms(166),
            Call {
                at: ms(25_000),
                ..call
            },
        );
    let (comparison, mesh) = Comparison::of(&scene).await;
    comparison.assert_no_worse();
    assert_eq!(mesh.metric(EJECTIONS).await, 0);
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn waiting_requests_take_the_slots_of_a_slow_replica() {
    let slow = Machine {
        slots: 32,
        token_gap: ms(600),
        ..NEAR
    };
    let call = Call {
        kind: Kind::WholeAnswer,
        tokens: 2,
        ..CHAT
    };
    let scene = Scene::new(&[Machine { slots: 1, ..NEAR }, slow])
        .with_calls(120, ms(400), call)
        .with_calls(
            200,
            ms(60),
            Call {
                at: ms(50_000),
                ..call
            },
        );
    let (comparison, mesh) = Comparison::of(&scene).await;
    assert_eq!(comparison.mesh.failures(), [""; 0]);
    assert!(mesh.metric(EJECTIONS).await > 0);
    // It takes 1.2 s, and a request waits at most as long for the other one.
    let longest = comparison.mesh.longest();
    assert!(longest <= ms(2_400), "{longest:?}");
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn rare_questions_find_their_document_on_distant_nodes() {
    for (round_trip, has_key) in [(50, true), (200, true), (200, false)] {
        let call = Call {
            prompt_bytes: 12_000,
            document: Some(1),
            ..CHAT
        };
        let mut scene = Scene::new(&[at_distance(round_trip); 3]).with_calls(11, ms(7_000), call);
        scene.has_key = has_key;
        let (comparison, mesh) = Comparison::of(&scene).await;
        let placements = mesh.placements();
        assert!(placements.iter().any(|it| it.len() == 11), "{placements:?}");
        if has_key {
            // One round trip is for the quotes, one for the request, and none for a handshake.
            let longest = comparison.mesh.longest();
            assert!(longest < ms(1_000 + 3 * round_trip), "{longest:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn requests_at_near_nodes_do_not_wait_for_the_quote_of_a_distant_one() {
    let call = Call {
        prompt_bytes: 8_000,
        tokens: 1,
        ..CHAT
    };
    let scene = Scene::new(&[NEAR, NEAR, at_distance(150)]).with_calls(30, ms(500), call);
    let (comparison, mesh) = Comparison::of(&scene).await;
    let near = mesh.placements()[..2].concat();
    assert!(!near.is_empty());
    for number in near {
        let took = comparison.mesh.0[number].clone().unwrap();
        assert!(took < ms(150), "request {number}: {took:?}");
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn quotes_and_handshakes_at_a_silent_node_do_not_grow_with_the_load() {
    let call = Call {
        at: ms(10),
        prompt_bytes: 8_000,
        ..CHAT
    };
    let scene = Scene::new(&[Machine { slots: 256, ..NEAR }; 2])
        .with_calls(150, ms(4), call)
        .with_event(ms(0), Pause(0, ms(4_000)));
    let (comparison, mesh) = Comparison::of(&scene).await;
    comparison.assert_no_worse();
    let connections = mesh.nodes[0].link.connections();
    assert!(connections < 50, "{connections}");
    assert!(mesh.metric("astromesh_quotes_total{result=\"late\"}").await > 0);
}
