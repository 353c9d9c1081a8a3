//! The fallback of a node still answers for a server that is really broken.

use super::scene::{
    Form, LUCKY, Layout, Place, Scene, UNLUCKY, ask, ask_exactly, ask_many, slowly,
    with_trusted_tls,
};
use lab::servers::known_errors::KnownError;
use lab::servers::raw::{Step, answer, stream};

const LAYOUTS: [Layout; 2] = [Layout::Fallback, Layout::FallbackBehindGateway];
const GARBLED: &str = "Failed to parse input";

fn trouble(place: Place, words: &str) -> Vec<Step> {
    place.steps(KnownError::with(words)).unwrap()
}

#[tokio::test(start_paused = true)]
async fn a_server_that_fails_everything_costs_few_runs_and_answers() {
    with_trusted_tls(async |tls| {
        for layout in LAYOUTS {
            // The runs at the server, and the answers of the fallback, for five requests.
            for (name, trouble, expected) in [
                ("500", trouble(Place::Status, GARBLED), (5, 5)),
                ("failed check", trouble(Place::Status, GARBLED), (1, 5)),
                ("failed load", trouble(Place::Status, "cudaMalloc"), (1, 5)),
                ("dead GPU", trouble(Place::Status, "Compute error"), (1, 5)),
                (
                    "dead GPU in a stream",
                    trouble(Place::FirstEvent, "Compute error"),
                    (1, 5),
                ),
                ("cut", vec![stream(), Step::Cut], (2, 5)),
                ("first event", trouble(Place::FirstEvent, GARBLED), (2, 5)),
                ("text", trouble(Place::AfterText, GARBLED), (4, 3)),
                ("tool call", trouble(Place::InToolCall, GARBLED), (2, 3)),
            ] {
                let scene = Scene::start(layout, tls).await;
                scene.own.set_trouble(trouble.clone());
                scene.own.set_breakdown(Some(trouble));
                if name == "failed check" {
                    scene.own.mock.respond_to_list_with(vec![answer(500, "")]);
                }
                let mut paid = 0;
                for _ in 0..5 {
                    paid += usize::from(ask(&scene.nodes[0], UNLUCKY, Form::Plain).await == "paid");
                }
                assert_eq!(
                    (scene.own.unlucky_runs(), paid),
                    expected,
                    "{layout:?}, {name}"
                );
                scene.stop().await;
            }
        }
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_queue_is_answered_if_its_server_fails_everything_before_output() {
    with_trusted_tls(async |tls| {
        for layout in LAYOUTS {
            for place in [Place::Status, Place::FirstEvent] {
                let scene = Scene::start(layout, tls).await;
                scene.own.set_trouble(trouble(place, GARBLED));
                let got = ask_many(&scene.nodes[0], UNLUCKY, Form::Plain, 10).await;
                assert_eq!(got, ["paid"; 10], "{layout:?}, {place:?}");
                scene.stop().await;
            }
        }
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn broken_streams_and_slow_errors_between_complete_answers_move_nobody() {
    with_trusted_tls(async |tls| {
        for layout in LAYOUTS {
            let scene = Scene::start(layout, tls).await;
            // After a text, the request for the rest breaks at the same server.
            let breaks = [Place::InToolCall, Place::AfterText, Place::FirstEvent];
            let breaks = breaks.map(|place| trouble(place, GARBLED));
            let errors = [Place::Status; 3].map(|place| slowly(trouble(place, GARBLED)));
            for (step, failure) in breaks.into_iter().chain(errors).enumerate() {
                scene.own.set_trouble(failure);
                ask(&scene.nodes[0], UNLUCKY, Form::Plain).await;
                let got = ask(&scene.nodes[0], LUCKY, Form::Plain).await;
                assert_eq!(got, "own", "{layout:?}, step {step}");
            }
            scene.stop().await;
        }
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_queue_does_not_wait_for_a_server_that_keeps_failing_slowly() {
    with_trusted_tls(async |tls| {
        for layout in LAYOUTS {
            for (passes_probe, runs) in [(false, 2), (true, 8)] {
                let scene = Scene::start(layout, tls).await;
                let error = slowly(trouble(Place::Status, GARBLED));
                scene.own.set_trouble(error.clone());
                scene.own.set_breakdown((!passes_probe).then_some(error));
                let got = ask_many(&scene.nodes[0], UNLUCKY, Form::Plain, 10).await;
                assert_eq!(got, ["paid"; 10], "{layout:?}");
                assert_eq!(scene.own.unlucky_runs(), runs, "{layout:?}");
                scene.stop().await;
            }
        }
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_request_whose_stream_breaks_twice_moves_alone() {
    with_trusted_tls(async |tls| {
        for layout in LAYOUTS {
            for place in [Place::InToolCall, Place::AfterText] {
                let scene = Scene::start(layout, tls).await;
                let node = &scene.nodes[0];
                scene.own.set_trouble(trouble(place, GARBLED));
                for _ in 0..2 {
                    assert_ne!(ask_exactly(node, UNLUCKY, Form::Plain).await, "paid");
                }
                let third_try = ask_exactly(node, UNLUCKY, Form::Plain).await;
                let other = ask(node, LUCKY, Form::Plain).await;
                assert_eq!([third_try, other], ["paid", "own"], "{layout:?}, {place:?}");
                scene.stop().await;
            }
        }
    })
    .await;
}
