//! The member list as targets for Prometheus.

use crate::support::child_process::ChildProcess;
use crate::support::{QUICK, TestNode, client, eventually, get, member, post, wait_for_members};
use astromesh_core::api::TargetGroup;
use astromeshd::Daemon;
use hyper::Method;
use lab::ok_if;
use maia::Url;
use maia::key::{Key, Keys, Scope};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;
use tempfile::TempDir;
use tokio::time::sleep;

async fn names(node: &Daemon) -> Vec<String> {
    let groups: Vec<TargetGroup> = get(node, "/v1/mesh/targets").await.json().unwrap();
    let mut names: Vec<_> = groups
        .into_iter()
        .map(|group| group.labels.node_name)
        .collect();
    names.sort();
    names
}

#[tokio::test(start_paused = true)]
async fn a_dead_node_stays_a_target_until_it_is_forgotten_and_one_that_has_left_or_sleeps_is_none()
{
    let gateway = member("gateway", &[], "").await;
    let [dead, left] = [
        member("dead", &[&gateway], "").await,
        member("left", &[&gateway], "").await,
    ];
    let mute = member("mute", &[&gateway], "observability: false").await;
    let asleep = member("asleep", &[&gateway], "").await;
    wait_for_members(&[&gateway, &dead, &left, &mute, &asleep]).await;
    assert_eq!(names(&gateway).await, ["asleep", "dead", "gateway", "left"]);

    let id = dead.id().clone();
    assert_eq!(
        post(&asleep, "/v1/mesh/sleep", r#"{"asleep": true}"#)
            .await
            .status,
        200
    );
    asleep.kill().await;
    dead.kill().await;
    left.stop().await;
    sleep(Duration::from_secs(180)).await;
    assert!(gateway.view().unwrap().member(&id).is_none());
    assert_eq!(names(&gateway).await, ["dead", "gateway"]);
    let forget = json!({"node_id": id.as_str()}).to_string();
    assert_eq!(post(&gateway, "/v1/mesh/forget", &forget).await.status, 200);
    assert_eq!(names(&gateway).await, ["gateway"]);
}

/// Starts Prometheus with the configuration of the recipe, which gets its targets from `gateway`.
fn start_prometheus(folder: &Path, gateway: &Daemon, token: &str) -> (ChildProcess, Url) {
    let recipe = Path::new(env!("CARGO_MANIFEST_DIR")).join("../recipes/monitoring");
    let text = fs::read_to_string(recipe.join("prometheus.yml")).unwrap();
    let text = text.replace("http://gateway:8000", gateway.url().as_str());
    fs::write(folder.join("prometheus.yml"), text).unwrap();
    fs::copy(recipe.join("alerts.yml"), folder.join("alerts.yml")).unwrap();
    fs::write(folder.join("astromesh.token"), token).unwrap();
    let address = lab::free_address();
    let mut command = Command::new("prometheus");
    command.args(["--config.file=prometheus.yml", "--storage.tsdb.path=data"]);
    command
        .arg(format!("--web.listen-address={address}"))
        .current_dir(folder)
        .stderr(Stdio::null());
    (
        ChildProcess::spawn(&mut command),
        Url::new(&format!("http://{address}")).unwrap(),
    )
}

/// Waits until `up` has these values, by the name and the role of each node.
async fn wait_for_up(prometheus: &Url, expected: [(&str, &str); 2]) {
    let expected = BTreeMap::from(expected.map(|(node, up)| (node.to_owned(), up.to_owned())));
    eventually("Prometheus has these targets", async || {
        let answer = client()
            .send(prometheus, Method::GET, "/api/v1/query?query=up", None)
            .await;
        let answer: Value = answer
            .ok()
            .and_then(|it| it.json().ok())
            .unwrap_or_default();
        let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
        let series = answer["data"]["result"].as_array().into_iter().flatten();
        let node =
            |it: &Value| text(&it["metric"]["node_name"]) + "/" + &text(&it["metric"]["node_role"]);
        let up: BTreeMap<_, _> = series.map(|it| (node(it), text(&it["value"][1]))).collect();
        ok_if(up == expected, up)
    })
    .await;
}

async fn prometheus_finds_the_nodes(keys: Option<Keys>) {
    let folder = TempDir::new().unwrap();
    let key = keys.as_ref().map(Keys::expose).unwrap_or_default();
    let member = |name| TestNode::new(name).mesh(QUICK).key(&key);
    let gateway = member("gateway").start().await;
    let worker = member("worker").seed(&gateway).start().await;
    let token = keys.map(|keys| keys.sign_token("prometheus", [Scope::Read]).unwrap());
    let (_process, url) = start_prometheus(folder.path(), &gateway, &token.unwrap_or_default());
    wait_for_up(&url, [("gateway/test", "1"), ("worker/test", "1")]).await;
    worker.kill().await;
    wait_for_up(&url, [("gateway/test", "1"), ("worker/test", "0")]).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs prometheus"]
async fn prometheus_finds_the_nodes_with_and_without_a_key_and_names_a_dead_one() {
    tokio::join!(
        prometheus_finds_the_nodes(None),
        prometheus_finds_the_nodes(Some(Key::generate().into()))
    );
}
