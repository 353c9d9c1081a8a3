//! No view says that all is well while it is not: for a real mesh in each state of failure, the dashboard, `mesh status`, `mesh top`,
//! `doctor` and the JSON of every gateway name the same problems.

mod mesh;
mod setup;

use crate::stage::daemons::wait_for_status;
use lab::{eventually, ok_if};
use maia::view::Status;
use mesh::{Mesh, Node};
use serde_json::{Value, json};
use std::time::Duration;
use tokio::time::sleep;

/// Longer than a dead member stays in the member list.
const REMOVAL_TIME: Duration = Duration::from_secs(70);

/// Longer than a failed request is a problem.
const QUIET_TIME: Duration = Duration::from_secs(100);

/// The exit codes of `mesh status --check`.
const PASSES: i32 = 0;
const FAILS: i32 = 4;

/// What the views of one node say.
#[derive(Debug)]
struct Views {
    headline: String,
    /// Whether a count, a badge or a row of the overview is red or yellow.
    has_alarm: bool,
    /// The current problems in each view, sorted.
    page: Vec<String>,
    status: Vec<String>,
    top: Vec<String>,
    json: Vec<String>,
    doctor: String,
    doctor_code: i32,
    check_code: i32,
}

impl Views {
    async fn of(node: &Node) -> Self {
        let page = node.page().await;
        let list = between(&page, r#"<ul class="problems">"#, "</ul>");
        let rows = list.lines().filter(|row| is_alarm(row));
        let (status, top) = (node.cli("mesh status").await, node.cli("mesh top").await);
        let check = node.cli("mesh status --check --json").await;
        let json: Value = serde_json::from_str(&check.stdout).expect("JSON");
        let json = json["problems"].as_array().into_iter().flatten();
        let json = json.filter(|it| it["severity"] == "error" || it["severity"] == "warning");
        let doctor = node.cli("doctor").await;
        Self {
            headline: text_of(between(&page, "<header class=\"heading\">", "</h1>")),
            has_alarm: is_alarm(between(&page, "<body", r#"<div class="columns">"#)),
            page: sorted(rows.map(text_of)),
            status: marked_lines(&status.stdout),
            top: marked_lines(&top.stdout),
            json: sorted(json.map(|it| it["text"].as_str().expect("a text").to_owned())),
            doctor: without_numbers(&doctor.stdout),
            doctor_code: doctor.code,
            check_code: check.code,
        }
    }

    fn agree(&self) -> bool {
        let others = [&self.status, &self.top, &self.json];
        others.into_iter().all(|other| *other == self.page)
    }

    fn name(&self, words: &str) -> bool {
        let words = without_numbers(words);
        self.agree()
            && self
                .headline
                .starts_with(&format!("{} problem", self.page.len()))
            && self.page.iter().any(|line| line.contains(&words))
            && self.doctor.contains(&words)
            && self.doctor_code == 4
    }

    fn are_well(&self) -> bool {
        self.agree()
            && self.page.is_empty()
            && self.headline == "No problems"
            && !self.has_alarm
            && (self.doctor_code, self.check_code) == (0, PASSES)
    }
}

fn is_alarm(html: &str) -> bool {
    html.contains("bad\"") || html.contains("warning\"")
}

fn between<'a>(text: &'a str, start: &str, end: &str) -> &'a str {
    let (_, rest) = text.split_once(start).expect(start);
    rest.split_once(end).expect(end).0
}

fn text_of(html: &str) -> String {
    let parts = html.split('<');
    let text: String = (parts.map(|part| part.split_once('>').map_or(part, |it| it.1))).collect();
    let entities = [("&#34;", "\""), ("&#39;", "'"), ("&#38;", "&")];
    let unescape = |text: String, (entity, plain)| text.replace(entity, plain);
    entities.into_iter().fold(text.trim().to_owned(), unescape)
}

/// Ages grow between two looks.
fn without_numbers(text: &str) -> String {
    text.replace(|c: char| c.is_ascii_digit(), "")
}

fn sorted(lines: impl Iterator<Item = String>) -> Vec<String> {
    let mut lines: Vec<String> = lines.map(|line| without_numbers(&line)).collect();
    lines.sort();
    lines
}

fn marked_lines(output: &str) -> Vec<String> {
    let lines = output.lines().filter_map(|line| line.strip_prefix("! "));
    sorted(lines.map(str::to_owned))
}

/// Waits until the views of both gateways pass a test. Looks are slow on the real clock, so they are a second apart.
async fn wait_for_views(mesh: &Mesh, what: &str, pass: impl Fn(&Views) -> bool) {
    for gateway in &mesh.gateways {
        for second in 1.. {
            let views = Views::of(gateway).await;
            if pass(&views) {
                break;
            }
            assert!(second < 20, "{what}: {views:#?}");
            sleep(Duration::from_secs(1)).await;
        }
    }
}

async fn assert_named(mesh: &Mesh, words: &[&str], check_code: i32) {
    let are_named = |views: &Views| {
        words.iter().all(|words| views.name(words)) && views.check_code == check_code
    };
    wait_for_views(mesh, &words.join(", "), are_named).await;
}

async fn assert_well(mesh: &Mesh) {
    wait_for_views(mesh, "all is well", Views::are_well).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn the_drain_of_a_last_replica_is_a_problem_that_blocks_no_upgrade() {
    let mesh = Mesh::start().await;
    assert_well(&mesh).await;
    let drain = mesh.worker().cli("mesh drain").await;
    let warning = "\n! worker has the last replica of agent billing, agent echo, model big and 1 more: their requests fail now\n";
    assert!(drain.stdout.ends_with(warning), "{drain:?}");
    assert_named(
        &mesh,
        &["agent billing, agent echo, model big and 1 more are down"],
        PASSES,
    )
    .await;

    assert_eq!(mesh.worker().cli("mesh undrain").await.code, 0);
    assert_well(&mesh).await;

    let _spare = mesh.start_worker("spare").await;
    let drain = mesh.worker().cli("mesh drain").await;
    assert_eq!(drain.stdout.lines().count(), 1, "{drain:?}");
    assert_well(&mesh).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn requests_that_reach_no_replica_are_counted_and_named() {
    let mut mesh = Mesh::start().await;
    assert_eq!(mesh.run().await, 200);
    mesh.take_worker().daemon.stop().await;
    assert_well(&mesh).await;
    for _ in 0..3 {
        assert_eq!(mesh.run().await, 503);
    }
    // A gateway that shows no page asks only for the lists that have changed.
    sleep(Duration::from_secs(5)).await;
    let status = mesh.gateways[1].cli("mesh status").await.stdout;
    assert!(
        status.contains("! 3 requests of clients failed"),
        "{status}"
    );
    assert_named(&mesh, &["requests of clients failed", "billing"], PASSES).await;
    for gateway in &mesh.gateways {
        let page = gateway.page().await;
        let tile = text_of(between(&page, r#"<li class="traffic">"#, "</li>"));
        assert!(
            tile.contains("min 4") && tile.ends_with("3 failed (75%)"),
            "{tile}"
        );
    }
    sleep(QUIET_TIME).await;
    let status = mesh.gateways[1].cli("mesh status").await.stdout;
    assert!(
        status.contains("  3 requests of clients failed in 10 min, none in"),
        "{status}"
    );
    assert_well(&mesh).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_killed_node_is_a_problem_until_one_node_is_told_to_forget_it() {
    for wait in [Duration::ZERO, REMOVAL_TIME] {
        let mut mesh = Mesh::start().await;
        let _spare = mesh.start_worker("spare").await;
        let worker = mesh.take_worker().daemon;
        let id = worker.id().clone();
        worker.kill().await;
        for gateway in &mesh.gateways {
            wait_for_status(&gateway.daemon, &id, Status::Dead).await;
        }
        sleep(wait).await;
        let check_code = if wait.is_zero() { FAILS } else { PASSES };
        assert_named(
            &mesh,
            &["worker dead for", "mesh forget worker"],
            check_code,
        )
        .await;

        assert_eq!(mesh.gateways[0].cli("mesh forget worker").await.code, 0);
        assert_well(&mesh).await;
        sleep(REMOVAL_TIME).await;
        assert_well(&mesh).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_node_that_has_left_for_good_is_listed_until_one_node_is_told_to_forget_it() {
    let mut mesh = Mesh::start().await;
    let worker = mesh.take_worker();
    let request = json!({"node_id": "self"});
    assert_eq!(worker.post("/v1/mesh/leave", &request).await, 200);
    worker.daemon.stop().await;
    let is_listed = async || {
        sleep(Duration::from_secs(5)).await;
        let status = mesh.gateways[1].cli("mesh status").await;
        status.stdout.contains("worker left")
    };
    assert!(is_listed().await);
    assert_eq!(mesh.gateways[0].cli("mesh forget worker").await.code, 0);
    assert!(!is_listed().await);
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn an_agent_that_fails_its_runs_and_then_its_health_check_has_not_recovered() {
    let mesh = Mesh::start().await;
    let events = async |kind: &str| {
        let history = mesh.gateways[0].get_json("/v1/mesh/history").await;
        let events = history["events"].as_array().expect("events").iter();
        events.filter(|event| event["type"] == kind).count()
    };
    mesh.server.answer_posts_with(500);
    eventually("it is ejected", async || {
        mesh.run().await == 500 && events("ejected").await > 0
    })
    .await;
    assert_named(&mesh, &["agent billing is down", "no database"], FAILS).await;

    mesh.server.answer_health_checks_with(500);
    assert_named(&mesh, &["it is unavailable on worker"], FAILS).await;
    sleep(Duration::from_secs(15)).await;
    assert_eq!(events("readmitted").await, 0);
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn an_agent_that_answers_again_is_readmitted() {
    let mesh = Mesh::start().await;
    for (status, kind) in [(500, "ejected"), (200, "readmitted")] {
        mesh.server.answer_posts_with(status);
        eventually(kind, async || {
            mesh.run().await;
            let history = mesh.gateways[0].get_json("/v1/mesh/history").await;
            let mut events = history["events"].as_array().expect("events").iter();
            events.any(|event| event["type"] == kind)
        })
        .await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_model_whose_requests_fail_is_named() {
    let mesh = Mesh::start().await;
    mesh.server.answer_posts_with(500);
    for _ in 0..3 {
        let chat = json!({"model": "big", "messages": []});
        assert!(mesh.gateways[0].post("/v1/chat/completions", &chat).await >= 500);
    }
    assert_named(&mesh, &["model big is down", "no database"], FAILS).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_single_failed_request_is_named_although_its_agent_is_healthy() {
    let mesh = Mesh::start().await;
    mesh.server.answer_posts_with(400);
    assert_eq!(mesh.run().await, 400);
    sleep(Duration::from_secs(11)).await;
    assert_well(&mesh).await;

    for status in [500, 429] {
        mesh.server.answer_posts_with(status);
        assert_eq!(mesh.run().await, status);
        assert_named(&mesh, &["/v1/agents/billing/run", "no database"], PASSES).await;
        sleep(QUIET_TIME).await;
        assert_well(&mesh).await;
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_rejected_file_of_a_worker_is_named_until_it_is_repaired() {
    let mesh = Mesh::start().await;
    for (file, right, wrong) in [
        ("runtime.yaml", "api: {revoked:", "api: {revoke:"),
        ("agents/billing.agent.yaml", "http:", "htp:"),
    ] {
        mesh.worker().edit(file, right, wrong);
        assert_named(&mesh, &[file, "on worker"], PASSES).await;
        mesh.worker().edit(file, wrong, right);
        assert_well(&mesh).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_node_without_a_mesh_names_its_rejected_settings() {
    let node = Node::start("solo", "", &[]).await;
    node.edit("runtime.yaml", "revoked:", "revoke:");
    sleep(Duration::from_secs(3)).await;
    let (status, doctor) = (node.cli("status").await, node.cli("doctor").await);
    assert_eq!(doctor.code, 4, "{doctor:?}");
    assert!(doctor.stdout.contains("\n!   settings "), "{doctor:?}");
    for view in [status.stdout, doctor.stdout, node.page().await] {
        assert!(view.contains("spec.api.revoke: unknown key"), "{view}");
    }
}

#[tokio::test(start_paused = true)]
async fn all_views_show_the_requests_that_a_gateway_has_in_flight_and_in_its_queue() {
    let mesh = Mesh::start().await;
    let _spare = mesh.start_worker("spare").await;
    mesh.server.hold_posts();
    let runs = async { tokio::join!(mesh.run(), mesh.run(), mesh.run(), mesh.run(), mesh.run()) };
    let looks = async {
        sleep(Duration::from_secs(11)).await;
        for gateway in &mesh.gateways {
            let top = gateway.cli("mesh top").await.stdout;
            let row = top.lines().find(|row| row.starts_with("first "));
            let cells: Vec<&str> = row.expect("a row").split_whitespace().collect();
            assert_eq!(cells[2..4], ["5", "3"], "{top}");
            assert!(cells[4].ends_with('█'), "{top}");

            let nodes = gateway.cli("mesh nodes").await.stdout;
            let row = nodes.lines().find(|row| row.starts_with("first "));
            assert!(row.expect("a row").contains(" 5 run"), "{nodes}");

            let page = gateway.get("/?node=first").await;
            let figures = text_of(between(&page, r#"<ul class="figures">"#, "</ul>"));
            for figure in ["In flight 5", "up to 5 in 10 min", "Queue 3"] {
                assert!(figures.contains(figure), "{figures}");
            }
        }
    };
    tokio::select! {
        statuses = runs => panic!("the runs have ended: {statuses:?}"),
        () = looks => {}
    }
}

#[tokio::test(start_paused = true)]
async fn the_json_of_agents_list_has_their_health() {
    let mesh = Mesh::start().await;
    mesh.server.answer_health_checks_with(500);
    eventually("billing is down", async || {
        sleep(Duration::from_secs(1)).await;
        let output = mesh.gateways[0].cli("agents list --json").await;
        let list: Value = serde_json::from_str(&output.stdout).expect("JSON");
        let first = &list["health"][0];
        ok_if(first["name"] == "billing" && first["state"] == "down", list)
    })
    .await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_script_can_forget_a_node_on_each_member() {
    let dead_time = Duration::from_secs(10);
    for (before, between) in [
        (dead_time, dead_time),
        (dead_time, REMOVAL_TIME),
        (REMOVAL_TIME, dead_time),
    ] {
        let mut mesh = Mesh::start().await;
        let worker = mesh.take_worker();
        let request = json!({"node_id": worker.daemon.id().as_str()});
        worker.daemon.kill().await;
        sleep(before).await;
        for gateway in &mesh.gateways {
            let output = gateway.cli("mesh forget worker").await;
            assert_eq!(output.code, 0, "{before:?}, {between:?}: {output:?}");
            assert_eq!(gateway.post("/v1/mesh/forget", &request).await, 200);
            assert_eq!(gateway.cli("mesh forget wroker").await.code, 1);
            sleep(between).await;
        }
    }
}
