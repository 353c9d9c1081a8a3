//! Tests `/metrics`: the values are correct, and clients cannot create new label values.

use crate::support::{
    CHAT, TestNode, eventually, get, kill_and_wait, member, node_that_ran, post, post_with, run,
    start_node, wait_for_members,
};
use astromeshd::Daemon;
use hyper::HeaderMap;
use hyper::header::CONTENT_TYPE;
use lab::ok_if;
use std::io::Write;
use std::process::{Command, Stdio};

/// The metrics of a node at one moment.
#[derive(Debug)]
struct Scraped(String);

impl Scraped {
    async fn of(daemon: &Daemon) -> Self {
        let answer = get(daemon, "/metrics").await;
        assert_eq!(answer.status, 200, "{}", answer.detail());
        assert!(
            answer.headers[CONTENT_TYPE]
                .to_str()
                .unwrap()
                .starts_with("text/plain; version=0.0.4")
        );
        Self(String::from_utf8(answer.body).unwrap())
    }

    /// Sums all series called `name` that have all `labels`, each written as `name="value"`.
    fn sum(&self, name: &str, labels: &[&str]) -> f64 {
        let lines = self.0.lines().filter(|line| {
            let rest = line
                .strip_prefix("astromesh_")
                .and_then(|line| line.strip_prefix(name));
            let is_named = rest.is_some_and(|rest| rest.starts_with([' ', '{']));
            is_named && labels.iter().all(|label| line.contains(label))
        });
        let values = lines.map(|line| line.rsplit(' ').next().unwrap().parse::<f64>().unwrap());
        values.sum()
    }
}

/// Scrapes `daemon` until `holds` returns true.
async fn until(daemon: &Daemon, what: &str, holds: impl Fn(&Scraped) -> bool) -> Scraped {
    eventually(what, async || {
        let scraped = Scraped::of(daemon).await;
        ok_if(holds(&scraped), scraped)
    })
    .await
}

const GATEWAY: &str = "agents: false, inference: false";
const RUN: &str = r#"route="/v1/agents/{name}/run""#;

/// Checks the metrics with `promtool`, the linter of Prometheus.
fn promtool_check(scraped: &Scraped) {
    let promtool = Command::new("promtool")
        .args(["check", "metrics"])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn();
    let mut promtool = promtool.expect("this test needs promtool");
    let mut input = promtool.stdin.take().unwrap();
    input.write_all(scraped.0.as_bytes()).unwrap();
    drop(input);
    let output = promtool.wait_with_output().unwrap();
    let problems = [output.stdout, output.stderr].concat();
    let problems = String::from_utf8_lossy(&problems);
    assert!(
        output.status.success() && problems.is_empty(),
        "{problems}\n{}",
        scraped.0
    );
}

#[tokio::test(start_paused = true)]
async fn request_duration_includes_a_failed_first_attempt() {
    let silent = lab::listen();
    let url = format!("http://{}", silent.local_addr().unwrap());
    let gateway = TestNode::new("gateway")
        .services("agents: false")
        .peer("a", &url)
        .limits("node_first_byte_timeout: 200ms")
        .start()
        .await;
    assert_eq!(run(&gateway, "x", "hello").await.status, 504);
    let scraped = Scraped::of(&gateway).await;
    let took = scraped.sum("request_duration_seconds_sum", &[RUN]);
    assert!(took >= 0.2, "{took}");
}

/// Alerts find a restart by a change of this value.
#[tokio::test(start_paused = true)]
async fn the_start_time_is_the_same_in_each_scrape() {
    let node = start_node("node", "services: {agents: false}").await;
    let start_time = async || Scraped::of(&node).await.sum("start_time_seconds", &[]);
    let first = start_time().await;
    assert!(first > 1e9, "{first}");
    for _ in 0..20 {
        assert_eq!(start_time().await, first);
    }
}

#[tokio::test(start_paused = true)]
async fn metrics_count_requests_members_and_mesh_events() {
    count_requests_and_events(|_| ()).await;
}

async fn count_requests_and_events(lint: fn(&Scraped)) {
    let gateway = member("gateway", &[], GATEWAY).await;
    let worker = member("worker", &[&gateway], "").await;
    wait_for_members(&[&gateway, &worker]).await;
    for _ in 0..3 {
        // On the paused clock, a request would take no time.
        let take_time = async {
            while gateway.in_flight() == 0 {
                tokio::task::yield_now().await;
            }
            tokio::time::advance(std::time::Duration::from_millis(5)).await;
        };
        let (answer, ()) = tokio::join!(run(&gateway, "echo", "hello"), take_time);
        assert_eq!(node_that_ran(&answer), "worker");
    }
    assert_eq!(run(&gateway, "nobody", "hello").await.status, 404);

    let scraped = Scraped::of(&gateway).await;
    lint(&scraped);
    let ok = [RUN, r#"node="worker""#, r#"code="200""#];
    assert_eq!(scraped.sum("requests_total", &ok), 3.0, "{}", scraped.0);
    let error = [RUN, r#"node="""#, r#"code="404""#];
    assert_eq!(scraped.sum("requests_total", &error), 1.0, "{}", scraped.0);
    assert_eq!(scraped.sum("request_duration_seconds_count", &ok[..2]), 3.0);
    assert!(scraped.sum("request_duration_seconds_sum", &ok[..2]) > 0.0);
    assert_eq!(scraped.sum("members", &[r#"status="alive""#]), 2.0);
    assert_eq!(scraped.sum("members", &[r#"status="dead""#]), 0.0);
    assert_eq!(scraped.sum("leader", &[]), 1.0);
    assert_eq!(scraped.sum("joined", &[]), 1.0);
    assert_eq!(scraped.sum("ready", &[]), 1.0);
    for label in [r#"at="here""#, r#"at="elsewhere""#] {
        let series = format!("requests_in_flight{{{label}}}");
        assert!(scraped.0.contains(&series), "{series}: {}", scraped.0);
    }
    assert_eq!(
        scraped.sum("mesh_events_total", &[r#"event="joined""#]),
        1.0
    );
    assert!(
        scraped.sum(
            "gossip_messages_total",
            &[r#"direction="in""#, r#"call="join""#]
        ) >= 1.0
    );
    assert!(scraped.sum("gossip_bytes_total", &[r#"direction="in""#]) > 100.0);
    assert_eq!(
        scraped.sum("configuration_loads_total", &[r#"result="taken""#]),
        1.0
    );
    assert!(
        scraped
            .0
            .contains(r#"configuration_loads_total{result="refused"} 0"#)
    );
    assert_eq!(scraped.sum("node_info", &[r#"name="gateway""#]), 1.0);
    assert_eq!(scraped.sum("build_info", &[env!("CARGO_PKG_VERSION")]), 1.0);
    assert!(scraped.sum("view_age_seconds", &[]) < 10.0);

    let later = until(&gateway, "the gateway has sent an exchange", |scraped| {
        let call = [r#"call="exchange""#];
        scraped.sum("gossip_exchange_duration_seconds_count", &call) > 0.0
    })
    .await;
    assert!(
        later.sum("heartbeat_age_max_seconds", &[]) < 3.0,
        "{}",
        later.0
    );

    kill_and_wait(worker).await;
    assert_eq!(run(&gateway, "echo", "hello").await.status, 503);
    let dead = until(&gateway, "the worker is dead", |scraped| {
        scraped.sum("members", &[r#"status="dead""#]) == 1.0
    })
    .await;
    assert_eq!(dead.sum("members", &[r#"status="alive""#]), 1.0);
    assert_eq!(dead.sum("mesh_events_total", &[r#"event="dead""#]), 1.0);
    assert!(dead.sum("gossip_messages_total", &[r#"result="failed""#]) >= 1.0);
    lint(&dead);
    gateway.kill().await;
}

#[tokio::test(start_paused = true)]
async fn the_ejection_of_an_unreachable_peer_is_counted() {
    let url = format!("http://{}", lab::free_address());
    let gateway = TestNode::new("gateway")
        .services("agents: false")
        .peer("a", &url)
        .start()
        .await;
    assert_eq!(run(&gateway, "x", "hello").await.status, 503);
    until(&gateway, "the peer is ejected", |scraped| {
        scraped.sum("ejections_total", &[]) == 1.0
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn the_inference_node_counts_tokens_and_first_token_latency() {
    count_tokens(|_| ()).await;
}

async fn count_tokens(lint: fn(&Scraped)) {
    let gateway = member("gateway", &[], GATEWAY).await;
    let inference = member("inference", &[&gateway], "agents: false").await;
    wait_for_members(&[&gateway, &inference]).await;
    for stream in ["false", r#"true,"stream_options":{"include_usage":true}"#] {
        let body = format!(
            r#"{{"model":"echo","messages":[{{"role":"user","content":"one two three"}}],"stream":{stream}}}"#
        );
        let answer = post(&gateway, CHAT, &body).await;
        assert_eq!(answer.status, 200, "{}", answer.detail());
    }
    let scraped = until(&inference, "both requests are counted", |scraped| {
        scraped.sum("model_tokens_total", &[r#"kind="completion""#]) >= 6.0
    })
    .await;
    let tokens = |kind| scraped.sum("model_tokens_total", &[r#"model="echo""#, kind]);
    assert_eq!(tokens(r#"kind="prompt""#), tokens(r#"kind="completion""#));
    assert_eq!(
        scraped.sum("model_first_token_seconds_count", &[r#"model="echo""#]),
        1.0
    );
    lint(&scraped);
    inference.kill().await;
    gateway.kill().await;
}

/// Label values from requests would let a client create any number of series.
#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn requests_cannot_create_label_values() {
    send_made_up_labels(|_| ()).await;
}

async fn send_made_up_labels(lint: fn(&Scraped)) {
    let node = start_node("node", "").await;
    for n in 0..200 {
        get(&node, &format!("/v1/agents/made-up-{n}")).await;
        get(&node, &format!("/made-up-{n}")).await;
        let body = format!(r#"{{"model":"made-up-{n}","messages":[]}}"#);
        post(&node, CHAT, &body).await;
        let mut headers = HeaderMap::new();
        for name in ["x-astromesh-routed-to", "x-astromesh-node-id"] {
            headers.insert(name, format!("made-up-{n}").parse().unwrap());
        }
        let query = r#"{"query":"hello"}"#;
        let answer = post_with(&node.url(), "/v1/agents/echo/run", query, headers).await;
        assert_eq!(answer.status, 200);
    }
    let scraped = Scraped::of(&node).await;
    assert!(!scraped.0.contains("made-up"), "{}", scraped.0);
    let labels = [RUN, r#"node="node""#];
    assert_eq!(scraped.sum("requests_total", &labels), 200.0);
    assert_eq!(scraped.sum("requests_total", &[r#"route="other""#]), 200.0);
    assert!(scraped.0.lines().count() < 250, "{}", scraped.0);
    lint(&scraped);
    node.kill().await;
}

#[tokio::test(start_paused = true)]
#[ignore = "needs promtool"]
async fn metrics_follow_the_rules_of_prometheus() {
    count_requests_and_events(promtool_check).await;
    count_tokens(promtool_check).await;
    send_made_up_labels(promtool_check).await;
}

#[tokio::test(start_paused = true)]
async fn metrics_return_404_if_observability_is_disabled() {
    let node = start_node("node", "services: {observability: false}").await;
    assert_eq!(get(&node, "/metrics").await.status, 404);
    node.kill().await;
    let node = start_node("node", "").await;
    assert_eq!(post(&node, "/metrics", "").await.status, 405);
    node.kill().await;
}
