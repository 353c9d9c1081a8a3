//! An error counts as a crash only if its server then fails a health check.

use super::{ENGINE_DIED, Fleet, GOOD, LAYOUTS, Layout, WHOLE, question};
use crate::support::CHAT;
use lab::servers::scripted::{MockServer, reply, reply_json};
use serde_json::json;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::time::{Instant, sleep};

const JSON: &str = "application/json";
const DEAD_GPU: &str = r#"{"error":{"code":500,"message":"Compute error.","type":"server_error"}}"#;
const SECOND: Duration = Duration::from_secs(1);

/// What a server does with a chat.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Run {
    /// A whole answer as a stream.
    Stream,
    Full,
    Error,
    /// A stream whose first event is an error.
    ErrorEvent,
    /// The error of a llama.cpp whose GPU has failed. Its checks still pass.
    DeadGpu,
    /// The same as the first event of a stream.
    DeadGpuEvent,
    /// From now on it answers chats with 500, and checks with this status or not at all.
    Breaks(Option<u16>),
}

const CRASH: Run = Run::Breaks(Some(503));

/// Five servers that take their runs from one list, and answer when that is used up.
struct Scene {
    fleet: Fleet,
    runs: Arc<AtomicUsize>,
    _servers: Vec<MockServer>,
}

impl Scene {
    async fn start(layout: Layout, owner: &'static str, script: &[Run]) -> Self {
        Self::with_settings(layout, owner, script, "").await
    }

    /// `more` continues the settings of each provider.
    async fn with_settings(
        layout: Layout,
        owner: &'static str,
        script: &[Run],
        more: &str,
    ) -> Self {
        let runs = Arc::new(AtomicUsize::new(0));
        let (mut servers, mut providers) = (Vec::new(), Vec::new());
        for number in 0..5 {
            let server = server(owner, script.to_vec(), Arc::clone(&runs)).await;
            providers.push(format!(
                "{{name: s{number}, base_url: '{}'{more}}}",
                server.url("/v1")
            ));
            servers.push(server);
        }
        let fleet = Fleet::with_providers(layout, &providers).await;
        sleep(SECOND).await;
        Self {
            fleet,
            runs,
            _servers: servers,
        }
    }

    /// Returns the client's status, whether it may retry, and the runs so far.
    async fn ask(&self, body: &str) -> (u16, bool, usize) {
        let answer = self.fleet.ask(body).await;
        for name in ["x-astromesh-broken", "x-astromesh-failed-runs"] {
            assert_eq!(answer.headers.get(name), None, "only nodes get {name}");
        }
        let may_retry = !answer.headers.contains_key("x-should-retry");
        (answer.status.as_u16(), may_retry, self.runs.load(SeqCst))
    }
}

async fn server(owner: &'static str, script: Vec<Run>, runs: Arc<AtomicUsize>) -> MockServer {
    let broken = OnceLock::<Option<u16>>::new();
    // vLLM lists its models also without its engine.
    let check = if owner == "vllm" {
        "/health"
    } else {
        "/v1/models"
    };
    MockServer::with_list(
        move |request, _| match (request.path.as_str(), broken.get()) {
            (path, Some(status)) if path == check => reply((*status)?, JSON, "{}"),
            // SGLang answers this only after a second or more.
            ("/health", _) if owner == "sglang" => None,
            ("/health", _) => reply(200, JSON, "{}"),
            ("/v1/models", _) => {
                reply_json(200, &json!({"data": [{"id": "m", "owned_by": owner}]}))
            }
            (CHAT, Some(_)) => reply(500, JSON, ENGINE_DIED),
            (CHAT, None) => match script.get(runs.fetch_add(1, SeqCst)) {
                None => reply(200, JSON, GOOD),
                Some(Run::ErrorEvent) => {
                    reply(200, "text/event-stream", format!("data: {ENGINE_DIED}\n\n"))
                }
                Some(Run::Stream) => {
                    let choice = json!({"delta": {"content": "Lisbon"}, "finish_reason": "stop"});
                    let event = json!({"choices": [choice]});
                    reply(
                        200,
                        "text/event-stream",
                        format!("data: {event}\n\ndata: [DONE]\n\n"),
                    )
                }
                Some(Run::DeadGpu) => reply(500, JSON, DEAD_GPU),
                Some(Run::DeadGpuEvent) => {
                    reply(200, "text/event-stream", format!("data: {DEAD_GPU}\n\n"))
                }
                Some(Run::Full) => reply(429, JSON, "{}"),
                Some(Run::Error) => reply(500, JSON, r#"{"error":"cannot parse the tool call"}"#),
                Some(Run::Breaks(status)) => {
                    broken.set(*status).unwrap();
                    reply(500, JSON, ENGINE_DIED)
                }
            },
            _ => reply(404, JSON, "{}"),
        },
    )
    .await
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn each_order_of_errors_and_crashes_ends_at_two_crashes_or_four_runs() {
    check_orders_after(Vec::new()).await;
}

#[tokio::test(start_paused = true)]
async fn the_fourth_run_is_the_last_after_a_crash_and_two_errors() {
    check_orders_after(vec![CRASH, Run::Error, Run::Error]).await;
}

async fn check_orders_after(beginning: Vec<Run>) {
    let mut scripts = vec![beginning];
    while let Some(script) = scripts.pop() {
        let crashes = script.iter().filter(|run| **run == CRASH).count();
        let expected = if crashes == 2 {
            (500, false, script.len())
        } else if script.len() == 4 {
            (500, true, 4)
        } else {
            scripts.extend([Run::Error, CRASH].map(|run| [&script[..], &[run]].concat()));
            (200, true, script.len() + 1)
        };
        for layout in LAYOUTS {
            let scene = Scene::start(layout, "vllm", &script).await;
            assert_eq!(scene.ask(WHOLE).await, expected, "{layout:?}: {script:?}");
            scene.fleet.stop().await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn the_check_decides_within_seconds() {
    let (crashed, survived) = ((500, false, 2), (200, true, 3));
    for (owner, status, expected) in [
        ("vllm", Some(200), survived),
        // A proxy does not forward the path.
        ("vllm", Some(404), crashed),
        ("vllm", Some(401), crashed),
        ("somebody", Some(404), survived),
        ("vllm", None, crashed),
        ("llamacpp", Some(502), crashed),
        // An unknown server may do one thing at a time.
        ("somebody", None, survived),
    ] {
        let scene = Scene::start(Layout::OneNode, owner, &[Run::Breaks(status); 2]).await;
        let start = Instant::now();
        assert_eq!(scene.ask(WHOLE).await, expected, "{owner}: {status:?}");
        assert!(start.elapsed() < 3 * SECOND, "{owner}: {status:?}");
        scene.fleet.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn the_retry_after_an_error_of_sglang_does_not_wait() {
    let scene = Scene::start(Layout::OneNode, "sglang", &[Run::Error; 2]).await;
    let start = Instant::now();
    assert_eq!(scene.ask(WHOLE).await, (200, true, 3));
    assert!(start.elapsed() < SECOND, "{:?}", start.elapsed());
    scene.fleet.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_crash_counts_also_if_the_settings_name_the_models() {
    for more in [", models: [m]", ", models: [fast: m]"] {
        let scene = Scene::with_settings(Layout::OneNode, "vllm", &[CRASH; 5], more).await;
        // With `models`, only the periodic check reads the list.
        sleep(10 * SECOND).await;
        assert_eq!(scene.ask(WHOLE).await, (500, false, 2), "{more}");
        scene.fleet.stop().await;
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_crash_counts_also_after_an_earlier_failure_of_the_server() {
    for layout in LAYOUTS {
        for earlier in [&[Run::Full; 5][..], &[Run::Error; 4]] {
            let scene = Scene::start(layout, "vllm", &[earlier, &[CRASH; 5]].concat()).await;
            assert_eq!(scene.ask(&question(1)).await.2, earlier.len());
            sleep(8 * SECOND).await;
            assert_eq!(
                scene.ask(WHOLE).await,
                (500, false, earlier.len() + 2),
                "{layout:?}"
            );
            scene.fleet.stop().await;
        }
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn servers_that_have_crashed_before_end_no_later_request() {
    for layout in LAYOUTS {
        let scene = Scene::start(layout, "vllm", &[CRASH; 4]).await;
        for number in 0..12 {
            let expected = if number < 2 { 500 } else { 200 };
            assert_eq!(
                scene.ask(&question(number)).await.0,
                expected,
                "{layout:?}: {number}"
            );
            sleep(2 * SECOND).await;
        }
        scene.fleet.stop().await;
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_stream_that_fails_before_its_first_word_keeps_the_count() {
    let streamed = WHOLE.replacen('{', r#"{"stream":true,"#, 1);
    for script in [
        &[CRASH, Run::ErrorEvent, CRASH][..],
        &[CRASH, Run::Error, Run::Error, Run::ErrorEvent],
        &[Run::ErrorEvent, CRASH],
        &[Run::ErrorEvent, Run::ErrorEvent],
        &[Run::Error, Run::ErrorEvent, Run::Error, Run::Error],
    ] {
        let scene = Scene::start(Layout::Mesh, "vllm", script).await;
        assert_eq!(scene.ask(&streamed).await.2, script.len(), "{script:?}");
        scene.fleet.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn an_error_event_after_a_crash_ends_no_request() {
    let streamed = WHOLE.replacen('{', r#"{"stream":true,"#, 1);
    for layout in LAYOUTS {
        let scene = Scene::start(layout, "vllm", &[CRASH, Run::ErrorEvent, Run::Stream]).await;
        let text = String::from_utf8(scene.fleet.ask(&streamed).await.body).unwrap();
        assert!(text.contains("Lisbon") && !text.contains("error"), "{text}");
        scene.fleet.stop().await;
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_prompt_ends_at_most_two_gpus_of_llama_cpp() {
    let streamed = WHOLE.replacen('{', r#"{"stream":true,"#, 1);
    for layout in LAYOUTS {
        for (script, body, expected) in [
            ([Run::Error; 2], WHOLE, (200, true, 3)),
            ([Run::DeadGpu; 2], WHOLE, (500, false, 2)),
            ([Run::DeadGpuEvent; 2], streamed.as_str(), (200, true, 2)),
            (
                [Run::DeadGpu, Run::DeadGpuEvent],
                streamed.as_str(),
                (200, true, 2),
            ),
            (
                [Run::DeadGpuEvent, Run::DeadGpu],
                streamed.as_str(),
                (200, true, 2),
            ),
        ] {
            let scene = Scene::start(layout, "llamacpp", &script).await;
            assert_eq!(scene.ask(body).await, expected, "{layout:?}: {script:?}");
            scene.fleet.stop().await;
        }
    }
}
