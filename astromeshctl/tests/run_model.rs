//! `run` with the name of a model, and `doctor` for the server of another node.

use crate::stage::daemons::{
    environment, local_url, member_settings, run_cli_at, run_cli_with, settings_of, start,
    start_member,
};
use crate::stage::{FakeDaemon, http};
use lab::servers::scripted::{MockServer, reply_json, stream_response};
use lab::{eventually, ok_if};
use maia::key::{Key, Keys, Scope};
use serde_json::json;
use std::time::Duration;
use tokio::time::sleep;

#[tokio::test(flavor = "multi_thread")]
async fn a_model_is_asked_without_a_failed_run_and_with_a_token_for_models_alone() {
    let server = MockServer::with_list(|request, _| match request.path.as_str() {
        "/v1/models" => reply_json(200, &json!({"data": [{"id": "m"}]})),
        _ => stream_response("fine", &[]),
    });
    let (server, keys) = (server.await, Keys::from(Key::generate()));
    let variables = environment("one", "full")
        .with("OPENAI_BASE_URL", &server.url("/v1"))
        .with("ASTROMESH_KEY", &keys.expose());
    // A seed that has not found its mesh still serves its own models.
    let own = lab::free_address();
    let variables = variables
        .with("ASTROMESH_MESH_ENABLED", "true")
        .with("ASTROMESH_SEEDS", &format!("{own},{}", lab::free_address()));
    let mut settings = settings_of(&variables);
    settings.api.port = own.port();
    let node = start(settings).await;
    eventually("the model is listed", async || {
        let output = run_cli_with(
            &local_url(&node),
            &[("ASTROMESH_KEY", &keys.expose())],
            "models",
        )
        .await;
        ok_if(output.stdout.contains("\nm "), output)
    })
    .await;
    for scopes in [&[Scope::Models, Scope::Run][..], &[Scope::Models]] {
        let token = keys
            .sign_token("app", scopes.iter().copied())
            .expect("a valid name");
        let output = run_cli_with(
            &local_url(&node),
            &[("ASTROMESH_TOKEN", &token)],
            "run m hi",
        )
        .await;
        assert_eq!(
            (output.code, output.stdout.trim_end()),
            (0, "fine"),
            "{output:?}"
        );
    }
    let output = run_cli_with(
        &local_url(&node),
        &[("ASTROMESH_KEY", &keys.expose())],
        "requests --json",
    )
    .await;
    assert!(
        output.stdout.contains("/v1/chat/completions") && !output.stdout.contains("/v1/agents"),
        "{output:?}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn no_model_answers_for_an_agent_of_the_same_name_on_a_drained_or_stopped_node() {
    let node = start_member("models", "inference", &[]).await;
    let worker = start_member("worker", "worker", &[&node]).await;
    let run = async |node: &astromeshd::Daemon, line| run_cli_at(&local_url(node), line).await;
    eventually("the agent is known", async || {
        let output = run(&node, "agents").await;
        ok_if(output.stdout.contains("healthy"), output)
    })
    .await;
    assert_eq!(run(&worker, "mesh drain").await.code, 0);
    eventually("the agent is down", async || {
        let output = run(&node, "agents").await;
        ok_if(output.stdout.contains("down"), output)
    })
    .await;
    let output = run(&node, "run echo hi").await;
    assert!(
        output.code == 1 && output.stderr.contains("worker"),
        "{output:?}"
    );
    worker.stop().await;
    eventually("it has left", || {
        node.view().is_some_and(|view| view.members.len() == 1)
    })
    .await;
    let output = run(&node, "run echo hi").await;
    assert!(
        output.code == 1 && output.stderr.contains("worker"),
        "{output:?}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn doctor_names_the_url_of_a_model_server_that_is_down_on_another_node() {
    let gateway = start_member("gateway", "gateway", &[]).await;
    let url = format!("http://{}/v1", lab::free_address());
    let _gpu = start(member_settings(
        environment("gpu", "inference").with("OPENAI_BASE_URL", &url),
        &[&gateway],
    ))
    .await;
    eventually("doctor names the server", async || {
        let output = run_cli_at(&local_url(&gateway), "doctor").await;
        let is_named =
            |line: &str| line.contains(" models ") && line.contains("gpu/") && line.contains(&url);
        ok_if(output.stdout.lines().any(is_named), output)
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn doctor_explains_a_seed_and_a_server_at_the_own_address() {
    let address = lab::free_address();
    let variables = environment("gpu", "inference")
        .with(
            "OPENAI_BASE_URL",
            &format!("http://{}/v1", lab::free_address()),
        )
        .with("ASTROMESH_MESH_ENABLED", "true")
        .with("ASTROMESH_SEEDS", &address.to_string());
    let mut settings = settings_of(&variables);
    settings.api.port = address.port();
    let node = start(settings).await;
    eventually("doctor explains both", async || {
        let output = run_cli_at(&local_url(&node), "doctor").await;
        ok_if(
            output.stdout.contains("host.docker.internal")
                && output.stdout.contains("is this node itself"),
            output,
        )
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn all_views_say_how_to_name_a_model_server_until_the_mesh_has_one() {
    let node = start_member("one", "full", &[]).await;
    let hints = async || {
        let client = astromesh_core::http::Client::new(lab::PATIENCE);
        let page = client
            .send(
                &node.url(),
                "GET".parse().expect("a method"),
                "/?view=overview",
                None,
            )
            .await
            .expect("a page");
        let mut texts = vec![String::from_utf8(page.body).expect("text")];
        for command in ["models", "doctor"] {
            texts.push(run_cli_at(&local_url(&node), command).await.stdout);
        }
        texts
            .iter()
            .filter(|text| text.contains("OLLAMA_HOST (OLLAMA_URL in the Compose recipes)"))
            .count()
    };
    assert_eq!(hints().await, 3);
    let doctor = run_cli_at(&local_url(&node), "doctor").await;
    assert_eq!(doctor.code, 0, "{doctor:?}");
    // That is right for a node that serves one machine, so it is no problem.
    let note = "ok  network      other machines and containers cannot connect";
    assert!(doctor.stdout.contains(note), "{doctor:?}");
    let server =
        MockServer::with_list(|_, _| reply_json(200, &json!({"data": [{"id": "m"}]}))).await;
    let variables = environment("gpu", "inference").with("OPENAI_BASE_URL", &server.url("/v1"));
    let _gpu = start(member_settings(variables, &[&node])).await;
    eventually("the hints are gone", async || hints().await == 0).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn doctor_still_fails_on_an_idle_node_whose_only_server_has_failed() {
    let server = MockServer::with_list(|request, _| match request.path.as_str() {
        "/v1/models" => reply_json(200, &json!({"data": [{"id": "m"}]})),
        _ => reply_json(500, &json!({"error": {"message": "CUDA error"}})),
    });
    let server = server.await;
    let variables = environment("gpu", "full").with("OPENAI_BASE_URL", &server.url("/v1"));
    let node = start(member_settings(variables, &[])).await;
    let url = local_url(&node);
    eventually("the model is listed", async || {
        let output = run_cli_at(&url, "models --json").await;
        ok_if(output.stdout.contains("\"m\""), output)
    })
    .await;
    for number in 0..5 {
        let output = run_cli_at(&url, &format!("run m question-{number}")).await;
        assert_eq!(output.code, 1, "{output:?}");
    }
    sleep(Duration::from_secs(180)).await;
    let doctor = run_cli_at(&url, "doctor").await;
    assert!(
        doctor.code == 4 && doctor.stdout.contains("CUDA error"),
        "{doctor:?}"
    );
}

#[test]
fn no_download_is_advised_for_the_model_of_a_stopped_server() {
    let daemon = FakeDaemon::new(|call| {
        match call {
        "GET /v1/mesh/servers" => http(200, br#"{"nodes":[{"node":"desk","stopped_servers":[{"name":"ollama","models":["fox:latest"]}]}]}"#),
        "POST /v1/chat/completions" => http(404, br#"{"error":{"message":"the words of the node"}}"#),
        _ => http(404, br#"{"detail":"no such agent"}"#),
    }
    });
    for (model, is_advised) in [("owl", true), ("fox", false)] {
        let output = daemon.run_cli(&format!("run {model} hi"));
        assert_eq!(output.code, 1, "{output:?}");
        assert!(
            output.stderr.contains("the words of the node"),
            "{output:?}"
        );
        assert_eq!(output.stderr.contains("pull"), is_advised, "{output:?}");
    }
}
