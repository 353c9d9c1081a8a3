//! The commands `key revoke`, `key revoked` and `key client --expires`, against real daemons with a key.

use crate::stage::CliOutput;
use crate::stage::daemons::{local_url, run_cli_with, start_in, wait_for_status};
use astromesh_core::http::{Answer, Client, empty};
use astromeshd::Daemon;
use http::Request;
use lab::{PATIENCE, eventually, ok_if};
use maia::key::{Key, Keys, Scope};
use maia::view::Status;
use std::fs;
use std::time::{Duration, UNIX_EPOCH};
use tempfile::TempDir;

/// The key of a mesh, and the folder of its nodes.
struct Mesh {
    keys: Keys,
    home: TempDir,
}

impl Mesh {
    fn new() -> Self {
        Self {
            keys: Key::generate().into(),
            home: TempDir::new().expect("a folder"),
        }
    }

    async fn start(&self, name: &str, revoked: &str, seeds: &[&Daemon]) -> Daemon {
        let variables = [
            ("ASTROMESH_KEY", &*self.keys.expose()),
            ("ASTROMESH_REVOKED", revoked),
        ];
        let node = start_in(self.home.path(), name, &variables, seeds).await;
        for seed in seeds {
            wait_for_status(seed, node.id(), Status::Alive).await;
        }
        node
    }

    async fn run_cli(&self, node: &Daemon, line: &str) -> CliOutput {
        run_cli_with(
            &local_url(node),
            &[("ASTROMESH_KEY", &self.keys.expose())],
            line,
        )
        .await
    }

    /// The status that the client `app` gets.
    async fn status_at(&self, node: &Daemon) -> u16 {
        let token = self
            .keys
            .sign_token("app", [Scope::Read])
            .expect("a valid name");
        get(node, "/metrics", &token).await.status.as_u16()
    }
}

async fn get(node: &Daemon, path: &str, token: &str) -> Answer {
    let request = Request::get(path)
        .header("x-api-key", token)
        .body(empty())
        .expect("a request");
    Client::new(PATIENCE)
        .send_request(&local_url(node), request)
        .await
        .expect("it responds")
}

async fn wait_until_ready(node: &Daemon) {
    eventually("the node is ready", async || {
        get(node, "/readyz", "").await.status == 200
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn one_command_revokes_a_client_at_all_nodes_and_another_one_ends_that() {
    let mesh = Mesh::new();
    let one = mesh.start("one", "", &[]).await;
    let two = mesh.start("two", "", &[&one]).await;
    let output = mesh.run_cli(&one, "key revoke app").await;
    assert_eq!(output.code, 0, "{output:?}");
    assert!(
        output
            .stdout
            .starts_with("The tokens of app are revoked at 2 of 2 nodes\n"),
        "{output:?}"
    );
    assert!(output.stdout.contains("spec.api.revoked"), "{output:?}");
    assert_eq!(
        [mesh.status_at(&one).await, mesh.status_at(&two).await],
        [401, 401]
    );

    let output = mesh.run_cli(&two, "key revoked").await;
    assert!(
        output.stdout.contains("\napp     list of key revoke  2"),
        "{output:?}"
    );
    let output = mesh.run_cli(&two, "key client app --can run").await;
    assert!(
        output.code == 0 && output.stderr.contains("the client app is revoked"),
        "{output:?}"
    );
    let output = mesh.run_cli(&two, "key revoke a.b").await;
    assert!(
        output.code == 1 && output.stderr.contains("expected 1 to 64 characters"),
        "{output:?}"
    );

    let output = mesh.run_cli(&two, "key revoke apq --undo").await;
    assert!(
        output.code == 1 && output.stderr.contains("there is nothing to undo"),
        "{output:?}"
    );

    assert_eq!(mesh.run_cli(&two, "key revoke app --undo").await.code, 0);
    assert_eq!(
        [mesh.status_at(&one).await, mesh.status_at(&two).await],
        [200, 200]
    );
    assert_eq!(
        mesh.run_cli(&one, "key revoked").await.stderr,
        "no client is revoked\n"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_was_off_is_named_learns_before_it_is_ready_and_remembers() {
    let mesh = Mesh::new();
    let one = mesh.start("one", "", &[]).await;
    let two = mesh.start("two", "", &[&one]).await;
    two.stop().await;
    let output = eventually("the stop is known", async || {
        let output = mesh.run_cli(&one, "key revoke app").await;
        ok_if(
            output
                .stdout
                .contains("! two: is not in the mesh; it learns"),
            output,
        )
    });
    assert_eq!(output.await.code, 4);

    let two = mesh.start("two", "", &[&one]).await;
    wait_until_ready(&two).await;
    assert_eq!(mesh.status_at(&two).await, 401);
    one.kill().await;
    two.kill().await;
    assert_eq!(mesh.status_at(&mesh.start("two", "", &[]).await).await, 401);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_cannot_store_a_revocation_acts_on_it_says_so_and_stores_it_later() {
    let mesh = Mesh::new();
    let one = mesh.start("one", "", &[]).await;
    // As on a full disk: the name of the new file is taken.
    let obstacle = mesh.home.path().join("node-one/revoked.next");
    fs::create_dir_all(obstacle.join("taken")).expect("it is made");
    let output = mesh.run_cli(&one, "key revoke app").await;
    assert!(
        output.code == 4
            && output
                .stdout
                .contains("! one: has the change only in memory"),
        "{output:?}"
    );
    assert_eq!(mesh.status_at(&one).await, 401);
    fs::remove_dir_all(&obstacle).expect("it is there");
    eventually("it is stored", || obstacle.with_extension("json").exists()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_that_only_some_nodes_reject_is_a_problem_until_the_mesh_revokes_it() {
    let mesh = Mesh::new();
    let one = mesh.start("one", "app", &[]).await;
    let two = mesh.start("two", "", &[&one]).await;
    for is_reported in [true, false] {
        eventually("the status is current", async || {
            let output = mesh.run_cli(&two, "mesh status").await;
            let has_line = output.stdout.contains(
                "! the tokens of app are revoked in spec.api.revoked of some nodes, but not of two",
            );
            ok_if(has_line == is_reported, output)
        })
        .await;
        assert_eq!(mesh.run_cli(&one, "key revoke app").await.code, 0);
    }
    let output = mesh.run_cli(&one, "key revoke app --undo").await;
    assert!(
        output.code == 4 && output.stdout.contains("! one: still rejects the client"),
        "{output:?}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_token_is_accepted_until_its_end_and_the_error_names_that() {
    let mesh = Mesh::new();
    let one = mesh.start("one", "", &[]).await;
    let output = mesh
        .run_cli(&one, "key client guest --can read --expires 30d")
        .await;
    let token = output.stdout.trim_end();
    assert_eq!(get(&one, "/metrics", token).await.status, 200, "{output:?}");
    let end = mesh
        .keys
        .verify_token_at(token, UNIX_EPOCH)
        .expect("it is signed")
        .expires;
    let left = end
        .expect("it has an end")
        .duration_since(astromesh_core::clock::now())
        .expect("it is later");
    assert_eq!(left.as_secs().div_ceil(86_400), 30);

    let end = UNIX_EPOCH + Duration::from_secs(1_700_000_000);
    let expired = mesh
        .keys
        .sign_expiring_token("guest", [Scope::Read], end)
        .expect("a valid name");
    let answer = get(&one, "/metrics", &expired).await;
    assert_eq!(answer.status, 401);
    assert!(
        answer
            .detail()
            .starts_with("the token has expired at 2023-11-14T22:13:20Z"),
        "{}",
        answer.detail()
    );
    assert_eq!(
        mesh.run_cli(&one, "key client guest --can read --expires 0s")
            .await
            .code,
        2
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_misspelled_client_gets_a_remark() {
    use crate::stage::daemons::{environment, member_settings, start};

    let mesh = Mesh::new();
    let variables = environment("one", "inference").with("ASTROMESH_KEY", &mesh.keys.expose());
    let node = start(member_settings(variables, &[])).await;
    let token = mesh
        .keys
        .sign_token("shop-app", [Scope::Models])
        .expect("a valid name");
    run_cli_with(
        &local_url(&node),
        &[("ASTROMESH_TOKEN", &token)],
        "run echo hi",
    )
    .await;
    eventually("the usage comes in time for the remark", async || {
        let output = mesh.run_cli(&node, "key revoke shop_app").await;
        ok_if(output.stdout.contains("did you mean \"shop-app\"?"), output)
    })
    .await;
}
