//! Runs the program against real daemons: in a mesh, without a mesh, and after they stopped.

use crate::stage::CliOutput;
use crate::stage::daemons::{
    environment, local_url, member_settings, run_cli_at, run_cli_with, settings_of, start,
    start_member, wait_for_status,
};
use astromesh_core::api::{AgentList, RunAnswer, SystemStatus};
use astromesh_core::config::settings::{Environment, Service, Settings};
use astromeshd::Daemon;
use lab::{eventually, ok_if};
use maia::Url;
use maia::key::{Key, Keys, Scope};
use maia::view::Status;
use std::collections::BTreeMap;

/// The settings of a node without a mesh.
fn alone(name: &str, role: &str) -> Settings {
    settings_of(&environment(name, role).with("ASTROMESH_MESH_ENABLED", "false"))
}

/// Runs the program against a daemon. The arguments are separated by spaces.
async fn run_cli(daemon: &Daemon, line: &str) -> CliOutput {
    run_cli_at(&local_url(daemon), line).await
}

/// Runs the program repeatedly until `is_expected` returns true.
async fn run_cli_until(
    daemon: &Daemon,
    line: &str,
    is_expected: impl Fn(&CliOutput) -> bool,
) -> CliOutput {
    eventually(line, async || {
        let output = run_cli(daemon, line).await;
        ok_if(is_expected(&output), output)
    })
    .await
}

/// Waits until `mesh status --check` of a daemon shows this number of nodes and no problem.
async fn wait_for_nodes(daemon: &Daemon, nodes: usize) {
    let output = run_cli(daemon, &format!("mesh status --check --wait {nodes}")).await;
    assert_eq!((output.code, output.stderr.as_str()), (0, ""), "{output:?}");
    assert!(
        output
            .stdout
            .starts_with(&format!("Mesh      {nodes} nodes: {nodes} alive,")),
        "{output:?}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn status_agents_and_run_work_in_a_mesh() {
    let gateway = start_member("gateway", "gateway", &[]).await;
    let one = start_member("worker-1", "worker", &[&gateway]).await;
    let two = start_member("worker-2", "worker", &[&gateway]).await;
    for node in [&gateway, &one, &two] {
        wait_for_nodes(node, 3).await;
    }

    let output = run_cli(&one, "mesh status").await;
    assert!(
        output.stdout.contains(&format!(
            "Here      worker-1 (role worker, {}, up ",
            local_url(&one)
        )),
        "{output:?}"
    );
    let end = "Load      0 requests running\nAgents    1 healthy\nModels    none\n";
    assert!(output.stdout.ends_with(end), "{output:?}");

    let output = run_cli(&gateway, "mesh nodes").await;
    let lines: Vec<&str> = output.stdout.lines().collect();
    let starts = [
        "NAME      STATUS  SINCE  URL",
        "gateway   alive",
        "worker-1  alive",
        "worker-2  alive",
    ];
    for (line, start) in lines.iter().zip(starts) {
        assert!(line.starts_with(start), "{start}: {output:?}");
    }
    assert!(
        lines.len() == starts.len() && output.stderr.starts_with("As gateway sees it ("),
        "{output:?}"
    );

    let output = run_cli(&gateway, "agents list").await;
    let expected = "\
AGENT  STATE    HEALTHY  NODES
echo   healthy      2/2  worker-1, worker-2

Agent files (*.agent.yaml) are read from /nowhere/worker-1/agents, /nowhere/worker-2/agents

As ";
    assert!(output.stdout.starts_with(expected), "{output:?}");
    let output = run_cli(&gateway, "run echo hello").await;
    assert_eq!(
        (output.code, output.stdout.as_str()),
        (0, "hello\n"),
        "{output:?}"
    );
    assert!(
        output.stderr.starts_with("worker-") && output.stderr.contains(" ran it ("),
        "{output:?}"
    );
    assert_eq!(run_cli(&gateway, "run nobody hello").await.code, 1);
    assert_eq!(
        run_cli(&gateway, "healthcheck").await.stdout,
        "healthy and ready\n"
    );

    let text = |output: CliOutput| output.stdout;
    for line in ["mesh status --json", "mesh nodes --json"] {
        let seen: SystemStatus =
            serde_json::from_str(&text(run_cli(&two, line).await)).expect(line);
        assert_eq!(seen.mesh.expect("a mesh").members.len(), 3);
    }
    let list: AgentList =
        serde_json::from_str(&text(run_cli(&two, "agents list --json").await)).expect("a list");
    assert_eq!(list.agents.len(), 1);
    let answer: RunAnswer =
        serde_json::from_str(&text(run_cli(&gateway, "run echo hi --json").await))
            .expect("an answer");
    assert_eq!(answer.answer, "hi");
}

#[tokio::test(flavor = "multi_thread")]
async fn mesh_join_fails_and_names_the_way_out_if_the_node_stays_alone() {
    let alone = start_member("alone", "worker", &[]).await;
    let output = run_cli(&alone, "mesh join").await;
    assert_eq!(output.code, 1, "{output:?}");
    assert!(
        output.stderr.contains("--seed") && output.stderr.contains("code"),
        "{output:?}"
    );
    // The only node of a mesh has nobody to wait for.
    assert_eq!(run_cli(&alone, "mesh leave").await.code, 0);
    assert_eq!(run_cli(&alone, "mesh join").await.code, 0);
}

#[tokio::test]
async fn a_node_that_left_returns_only_with_mesh_join() {
    let gateway = start_member("gateway", "gateway", &[]).await;
    let one = start_member("worker-1", "worker", &[&gateway]).await;
    let two = start_member("worker-2", "worker", &[&gateway]).await;
    wait_for_nodes(&gateway, 3).await;

    for _ in 0..2 {
        let output = run_cli(&one, "mesh leave").await;
        let expected = format!(
            "{0} has left the mesh; astromeshctl mesh join --url {0} brings it back\n",
            local_url(&one)
        );
        assert_eq!(
            (output.code, output.stdout.as_str()),
            (0, expected.as_str()),
            "{output:?}"
        );
    }
    let has_left =
        |output: &CliOutput| output.code == 0 && output.stdout.contains("worker-1  left");
    run_cli_until(&gateway, "mesh nodes", has_left).await;
    run_cli_until(&two, "mesh nodes", has_left).await;
    wait_for_nodes(&gateway, 2).await;
    for _ in 0..5 {
        let output = run_cli(&gateway, "run echo hi").await;
        assert!(output.stderr.starts_with("worker-2 ran it"), "{output:?}");
    }

    let output = run_cli(&one, "mesh status --check").await;
    assert_eq!(output.code, 4, "{output:?}");
    assert!(output.stdout.starts_with("Mesh      left\n"), "{output:?}");
    let output = run_cli(&one, "healthcheck").await;
    assert_eq!(output.code, 0, "{output:?}");
    assert!(
        output.stdout.starts_with("healthy, not ready (left): "),
        "{output:?}"
    );

    let output = run_cli(&one, "mesh join").await;
    assert_eq!((output.code, output.stderr.as_str()), (0, ""), "{output:?}");
    wait_for_nodes(&gateway, 3).await;
    wait_for_nodes(&one, 3).await;
}

#[tokio::test(start_paused = true)]
async fn mesh_status_check_reports_a_killed_node_as_suspect_then_dead() {
    let gateway = start_member("gateway", "gateway", &[]).await;
    let worker = start_member("worker-1", "worker", &[&gateway]).await;
    let id = worker.id().clone();
    wait_for_status(&gateway, &id, Status::Alive).await;
    worker.kill().await;

    for (status, tally, next) in [
        (
            Status::Suspect,
            "1 alive, 1 suspect, 0 dead",
            "; becomes dead ",
        ),
        (
            Status::Dead,
            "1 alive, 0 suspect, 1 dead",
            "; if it will not return, ",
        ),
    ] {
        wait_for_status(&gateway, &id, status).await;
        let output = run_cli(&gateway, "mesh status --check").await;
        assert_eq!(output.code, 4, "{output:?}");
        for words in [tally, &format!("\n! worker-1 {status} for "), next] {
            assert!(output.stdout.contains(words), "{words}: {output:?}");
        }
        assert_eq!(output.stderr, "astromeshctl: 1 of 2 members not alive\n");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn without_a_mesh_only_mesh_commands_exit_with_5() {
    let daemon = start(alone("alone", "full")).await;
    for line in [
        "mesh status",
        "mesh nodes --json",
        "mesh leave",
        "mesh join",
    ] {
        let output = run_cli(&daemon, line).await;
        assert_eq!(
            (output.code, output.stdout.as_str()),
            (5, ""),
            "{line}: {output:?}"
        );
        assert!(
            output
                .stderr
                .starts_with("astromeshctl: the mesh is off on the node at "),
            "{line}: {output:?}"
        );
    }
    let output = run_cli(&daemon, "agents list").await;
    let table = "AGENT  STATE    HEALTHY  NODES\necho   healthy      1/1  alone\n";
    assert!(output.stdout.starts_with(table), "{output:?}");
    let output = run_cli(&daemon, "run echo hi").await;
    assert_eq!(
        (output.code, output.stdout.as_str()),
        (0, "hi\n"),
        "{output:?}"
    );
    assert_eq!(
        run_cli(&daemon, "healthcheck").await.stdout,
        "healthy and ready\n"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn commands_exit_with_3_after_the_daemon_stopped() {
    let daemon = start_member("gateway", "gateway", &[]).await;
    let url = local_url(&daemon);
    assert_eq!(run_cli(&daemon, "mesh status").await.code, 0);
    daemon.stop().await;
    for line in [
        "mesh status",
        "mesh nodes",
        "mesh leave",
        "mesh join",
        "agents list",
        "run echo hi",
    ] {
        let output = run_cli_at(&url, line).await;
        assert_eq!(
            (output.code, output.stdout.as_str()),
            (3, ""),
            "{line}: {output:?}"
        );
        assert!(
            output.stderr.starts_with(&format!(
                "astromeshctl: cannot reach {url}: connection refused"
            )),
            "{output:?}"
        );
    }
    assert_eq!(run_cli_at(&url, "healthcheck").await.code, 1);
}

/// Without a key, a node accepts this command only from its own machine.
#[tokio::test(flavor = "multi_thread")]
async fn any_node_can_be_drained_with_the_key_of_the_mesh() {
    let key = Key::generate().expose();
    let node = async |name: &str, seeds: &[&Daemon]| {
        let environment = environment(name, "worker").with("ASTROMESH_KEY", &key);
        start(member_settings(environment, seeds)).await
    };
    let one = node("one", &[]).await;
    let two = node("two", &[&one]).await;
    let run_cli_with_key =
        async |line| run_cli_with(&local_url(&one), &[("ASTROMESH_KEY", &key)], line).await;
    let status = run_cli_with_key("mesh status --wait 2").await;
    assert_eq!(status.code, 0, "{status:?}");
    let drained = run_cli_with_key("mesh drain two --reason repair").await;
    assert!(drained.stdout.starts_with("two is drained"), "{drained:?}");
    eventually("the status shows the drained node", async || {
        let status = run_cli_with_key("mesh status").await.stdout;
        ok_if(
            status.contains("  two drained for ") && status.contains(": repair;"),
            status,
        )
    })
    .await;
    let back = run_cli_with_key("mesh undrain two").await;
    assert_eq!(back.stdout, "two gets requests again\n", "{back:?}");
    for daemon in [two, one] {
        daemon.kill().await;
    }
}

/// `mesh undrain` without a name would end the drain of the node that answers, which has none.
#[tokio::test(flavor = "multi_thread")]
async fn the_command_that_ends_a_drain_works_where_it_is_read() {
    let one = start_member("one", "worker", &[]).await;
    let two = start_member("two", "worker", &[&one]).await;
    for node in [&one, &two] {
        wait_for_nodes(node, 2).await;
    }
    let hint = |output: &CliOutput| {
        let command = output.stdout.split_once("; astromeshctl ")?.1;
        Some(command.split_once(" ends this")?.0.to_owned())
    };
    let drained = run_cli(&one, "mesh drain two").await;
    let printed = hint(&drained).unwrap_or_else(|| panic!("{drained:?}"));
    let is_shown = |output: &CliOutput| output.stdout.contains("  two drained for ");
    let status = run_cli_until(&one, "mesh status", is_shown).await;
    assert_eq!(hint(&status).as_ref(), Some(&printed), "{status:?}");
    let back = run_cli(&one, &printed).await;
    assert_eq!(back.stdout, "two gets requests again\n", "{back:?}");
    let idle = run_cli(&one, "mesh drain --wait").await;
    assert_eq!(idle.code, 0, "{idle:?}");
    assert!(idle.stdout.contains("; 0 requests running; "), "{idle:?}");
    assert_eq!(run_cli(&one, "mesh undrain").await.code, 0);
    run_cli_until(&one, "mesh status", |output| !is_shown(output)).await;
}

#[tokio::test]
async fn run_asks_a_model_if_there_is_no_such_agent() {
    let mut settings = alone("solo", "full");
    // The model `echo` remains.
    settings.services.remove(&Service::Agents);
    let daemon = start(settings).await;
    let answer = run_cli(&daemon, "run echo hello").await;
    assert_eq!(
        (answer.code, answer.stdout.as_str()),
        (0, "hello\n"),
        "{answer:?}"
    );
    assert!(answer.stderr.starts_with("echo on solo, "), "{answer:?}");
    let answer = run_cli(&daemon, "run --session 7 echo hello").await;
    assert_eq!(answer.code, 2, "{answer:?}");
    let answer = run_cli(&daemon, "run nothing hello").await;
    assert_eq!(answer.code, 1, "{answer:?}");
    assert!(
        answer
            .stderr
            .contains("\nno provider has a model \"nothing\"\n"),
        "{answer:?}"
    );
    daemon.kill().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_variables_of_mesh_invite_start_a_full_node_in_the_mesh() {
    let key = Key::generate().expose();
    let environment = Environment::empty()
        .with("ASTROMESH_MESH_ENABLED", "true")
        .with("ASTROMESH_MESH_NAME", "prod")
        .with("ASTROMESH_KEY", &key);
    let one = start(settings_of(&environment)).await;
    let run_cli_with_key =
        async |line| run_cli_with(&local_url(&one), &[("ASTROMESH_KEY", &key)], line).await;
    // A node on loopback makes no code, and the key is no substitute for one.
    let refusal = run_cli_with_key("mesh invite").await;
    assert_eq!((refusal.code, &*refusal.stdout), (1, ""), "{refusal:?}");
    assert!(refusal.stderr.contains("--json"), "{refusal:?}");

    let invitation = run_cli_with_key("--json mesh invite").await;
    assert_eq!(invitation.code, 0, "{invitation:?}");
    let variables: BTreeMap<String, String> =
        serde_json::from_str(&invitation.stdout).expect("variables");
    let add = |all: Environment, (name, value): (&String, &String)| all.with(name, value);
    let environment = variables.iter().fold(Environment::empty(), add);
    let two = start(settings_of(&environment)).await;
    let status = run_cli_with_key("mesh status --wait 2").await;
    assert_eq!(status.code, 0, "{status:?}");
    let view = two.view().expect("a mesh");
    let services = view.me().expect("itself").services().len();
    assert_eq!(services, Service::ALL.len());
}

#[tokio::test]
async fn a_client_without_the_key_can_use_a_token() {
    let key = Key::generate();
    let environment = Environment::empty()
        .with("ASTROMESH_ROLE", "gateway")
        .with("ASTROMESH_MESH_ENABLED", "true")
        .with("ASTROMESH_KEY", &key.expose());
    let daemon = start(settings_of(&environment)).await;
    let url = local_url(&daemon);
    let run_cli =
        async |name: &str, value: &str, line| run_cli_with(&url, &[(name, value)], line).await;
    let token = Keys::from(key.clone()).sign_token("laptop", [Scope::Read]);
    let token = token.expect("a valid name");
    let none = run_cli("ASTROMESH_TOKEN", "", "mesh status").await;
    assert_eq!(none.code, 1, "{none:?}");
    assert!(none.stderr.contains("clients need a token"), "{none:?}");
    let advice = "set ASTROMESH_TOKEN to it, or ASTROMESH_KEY_FILE to the file with the key\n";
    assert!(none.stderr.ends_with(advice), "{none:?}");
    let read = run_cli("ASTROMESH_TOKEN", &token, "mesh status").await;
    assert_eq!((read.code, read.stderr.as_str()), (0, ""), "{read:?}");
    let invite = run_cli("ASTROMESH_TOKEN", &token, "mesh invite").await;
    assert_eq!((invite.code, invite.stdout.as_str()), (2, ""), "{invite:?}");
    assert!(invite.stderr.contains("ASTROMESH_KEY: "), "{invite:?}");
    let leave = run_cli("ASTROMESH_TOKEN", &token, "mesh leave").await;
    assert_eq!(leave.code, 1, "{leave:?}");
    assert!(leave.stderr.contains("ASTROMESH_KEY"), "{leave:?}");
    let leave = run_cli("ASTROMESH_KEY", &key.expose(), "mesh leave").await;
    assert_eq!((leave.code, leave.stderr.as_str()), (0, ""), "{leave:?}");
}

/// Runs a command with `--json`, and parses its output.
async fn json_of(daemon: &Daemon, line: &str) -> serde_json::Value {
    let output = run_cli(daemon, &format!("{line} --json")).await;
    assert_eq!(output.code, 0, "{output:?}");
    serde_json::from_str(&output.stdout).expect("JSON")
}

#[tokio::test]
async fn the_commands_of_release_0_40_show_a_mesh() {
    let gateway = start_member("gateway", "gateway", &[]).await;
    let worker = start_member("worker", "worker", &[&gateway]).await;
    let status = run_cli(&gateway, "status --wait 2").await;
    assert!(status.stdout.contains("2 nodes: 2 alive"), "{status:?}");

    let peers = run_cli(&gateway, "peers list").await.stdout;
    let rows: Vec<Vec<&str>> = peers
        .lines()
        .map(|row| row.split_whitespace().collect())
        .collect();
    let (url, services) = (
        local_url(&worker),
        "api,agents,memory,tools,rag,observability",
    );
    assert_eq!(rows[1..], [["worker", "alive", url.as_str(), services]]);

    let services = json_of(&gateway, "services").await;
    assert_eq!(services["services"]["api"], true);
    assert_eq!(services["services"]["agents"], false);

    let metrics = run_cli(&gateway, "metrics").await.stdout;
    assert!(
        metrics.contains("\nastromesh_members{status=\"alive\"} 2.0\n"),
        "{metrics}"
    );
    let metrics = json_of(&gateway, "metrics").await;
    assert_eq!(
        metrics["metrics"]["astromesh_members{status=\"alive\"}"],
        2.0
    );
}

#[tokio::test]
async fn the_commands_of_release_0_40_show_a_node_without_a_mesh() {
    let mut settings = alone("desk", "gateway");
    settings.peers[0].url = Url::new("http://127.0.0.1:1").expect("a URL");
    let node = start(settings).await;
    let status = run_cli(&node, "status").await;
    let expected = "Mesh      off; 1 static peer\nHere      desk (role gateway, ";
    assert!(
        status.code == 0 && status.stdout.starts_with(expected),
        "{status:?}"
    );
    assert_eq!(run_cli(&node, "status --check").await.code, 5);
    let peer = &json_of(&node, "peers").await["peers"][0];
    assert_eq!([&peer["name"], &peer["status"]], ["worker", "static"]);
    let providers = run_cli(&node, "providers").await;
    assert!(
        providers.stdout.starts_with("No model servers"),
        "{providers:?}"
    );
}

#[tokio::test]
async fn providers_shows_the_model_servers_with_their_errors() {
    let environment = Environment::empty().with("OLLAMA_HOST", "http://127.0.0.1:1");
    let node = start(settings_of(&environment)).await;
    let is_failing = |output: &CliOutput| output.stdout.contains("failing: ");
    let output = run_cli_until(&node, "providers list", is_failing).await;
    let row = output.stdout.lines().find(|row| row.starts_with("ollama"));
    let cells: Vec<&str> = row.expect("a row").split_whitespace().take(4).collect();
    assert_eq!(cells, ["ollama", "ollama", "http://127.0.0.1:1", "0"]);
}

/// Two containers that are the first ones on their hosts have the same address.
#[tokio::test]
async fn doctor_says_what_to_advertise_if_two_nodes_have_the_same_address() {
    let node = async |name: &str, seeds: &[&Daemon]| {
        let mut settings = member_settings(environment(name, name), seeds);
        let mesh = settings.mesh.as_mut().expect("a mesh");
        mesh.advertise = Some(Url::new("http://127.0.0.17:1").expect("a URL"));
        start(settings).await
    };
    let gateway = node("gateway", &[]).await;
    let seed = local_url(&gateway);
    let worker = node("worker", &[&gateway]).await;
    for (node, advice) in [
        (&worker, format!("set ASTROMESH_ADVERTISE to {seed} there")),
        (
            &gateway,
            format!("it should advertise http://127.0.0.1:1, and this node {seed}"),
        ),
    ] {
        let output = run_cli_until(node, "doctor", |output| output.stdout.contains(&advice)).await;
        assert_eq!(output.code, 4);
        assert_eq!(run_cli(node, "mesh status --check").await.code, 4);
    }
}
