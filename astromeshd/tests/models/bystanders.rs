//! One client's request meets each known error of a healthy server, at each place of the response. Another client has requests
//! waiting, and sends more. One check judges all: these are answered, none is paid for, and after a refusal both machines get some.
//! The error comes at once, or comes slowly and again for each retry.
//!
//! `EXHAUSTIVE=1 cargo test --test astromeshd bystanders::` runs all scenes.

mod bad_requests;
mod blocks;
mod broken_servers;
mod other_machines;
mod own_fallbacks;
mod restarts;
pub(super) mod scene;

use astromesh_core::random;
use lab::servers::known_errors::KnownError;
use scene::{
    Form, LUCKY, Layout, Place, Scene, UNLUCKY, WORK, ask_exactly, ask_many, slowly, unique,
    with_trusted_tls,
};
use tokio::time::sleep;
use tokio_rustls::TlsAcceptor;

/// The quick search takes one scene in so many, and two errors of requests with tools that servers often send.
const SAMPLE: u64 = 250;
const COMMON: [&str; 2] = ["invalid tool call arguments", "Failed to parse input"];

/// The form of the requests, and the retries of the unlucky one.
const CLIENTS: [(Form, usize); 5] = [
    (Form::Plain, 0),
    (Form::Tools, 0),
    (Form::Picture, 0),
    (Form::Tools, 1),
    (Form::Plain, 2),
];

/// The servers that answer the other client: first its waiting requests, and then its later ones.
async fn answers_beside_error(scene: &Scene, form: Form, retries: usize) -> [Vec<String>; 2] {
    let node = &scene.nodes[0];
    // Of two machines, chance decides which one gets the unlucky request.
    for _ in 0..40 {
        let question = unique(UNLUCKY);
        for _ in 0..retries {
            ask_exactly(node, &question, form).await;
        }
        let others = async {
            sleep(WORK / 2).await;
            ask_many(node, LUCKY, form, 3).await
        };
        let (_, waiting) = tokio::join!(ask_exactly(node, &question, form), others);
        if scene.own.unlucky_runs() > 0 {
            return [waiting, ask_many(node, LUCKY, form, 6).await];
        }
    }
    panic!("no unlucky request reaches the server");
}

/// Whether the server blames the request. An event has no status, and says that only by its code or its type.
fn is_refusal(error: KnownError, place: Place) -> bool {
    let signs = ["400", "invalid_request_error"];
    let has_status = place == Place::Status || signs.iter().any(|it| error.body.contains(it));
    error.subject == "Blocked" || error.status < 500 && has_status
}

async fn sweep(layout: Layout, tls: &TlsAcceptor) {
    lab::seed_nodes();
    let (mut rng, mut count, mut wrong) = (random::rng(), 0, Vec::new());
    let mut scene = Scene::start(layout, tls).await;
    for error in KnownError::all().filter(|it| it.is_about_request()) {
        for place in Place::ALL {
            let Some(trouble) = place.steps(error) else {
                continue;
            };
            for (form, retries) in CLIENTS {
                let is_common = matches!((place, form), (Place::Status, Form::Tools))
                    && COMMON.iter().any(|it| error.body.contains(it));
                if !is_common && !rng.draw().is_multiple_of(lab::search_size(SAMPLE, 1)) {
                    continue;
                }
                let steps = trouble.clone();
                scene
                    .own
                    .set_trouble(if retries == 0 { steps } else { slowly(steps) });
                let [waiting, later] = answers_beside_error(&scene, form, retries).await;
                scene = scene.restart(layout).await;

                let are_free = waiting
                    .iter()
                    .chain(&later)
                    .all(|it| it == "own" || it == "other");
                let must_share = layout == Layout::TwoMachines && is_refusal(error, place);
                if !are_free || must_share && later.iter().all(|it| *it == later[0]) {
                    wrong.push(format!(
                        "{place:?}, {form:?}, {retries} retries, {}: {waiting:?}, then {later:?}",
                        error.body
                    ));
                }
                count += 1;
            }
        }
    }
    scene.stop().await;
    assert!(
        count > 0 && wrong.is_empty(),
        "{} of {count} scenes are wrong:\n{}",
        wrong.len(),
        wrong.join("\n")
    );
}

#[tokio::test(start_paused = true)]
async fn each_error_beside_a_fallback() {
    with_trusted_tls(async |tls| sweep(Layout::Fallback, tls).await).await;
}

#[tokio::test(start_paused = true)]
async fn each_error_beside_a_fallback_behind_a_gateway() {
    with_trusted_tls(async |tls| sweep(Layout::FallbackBehindGateway, tls).await).await;
}

#[tokio::test(start_paused = true)]
async fn each_error_on_one_of_two_machines() {
    with_trusted_tls(async |tls| sweep(Layout::TwoMachines, tls).await).await;
}
