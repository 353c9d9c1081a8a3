//! Calls a real node by HTTPS, as an operator in another network does.

use crate::stage::{CliOutput, program};
use astromesh_core::config::settings::{Environment, Flags, Settings};
use astromeshd::Daemon;
use maia::key::{Key, Keys, Scope};
use std::fs;
use std::net::Ipv4Addr;
use tempfile::TempDir;
use tokio::task::spawn_blocking;

/// A node with a key. Its folder has its certificate for `127.0.0.1` in `node.crt`, and another one in `other.crt`.
struct Node {
    daemon: Daemon,
    folder: TempDir,
    key: Key,
}

impl Node {
    async fn start() -> Self {
        let (folder, key) = (TempDir::new().expect("a folder"), Key::generate());
        let write = |name: &str, text: &str| fs::write(folder.path().join(name), text).expect(name);
        for name in ["node", "other"] {
            let made = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]);
            let made = made.expect("a certificate");
            write(&format!("{name}.crt"), &made.cert.pem());
            write(&format!("{name}.key"), &made.signing_key.serialize_pem());
        }
        let place = folder.path().display();
        let spec = format!(
            "{{api: {{tls: {{certificate: '{place}/node.crt', key: '{place}/node.key'}}}}, mesh: {{enabled: true}}}}"
        );
        let file = format!("apiVersion: astromesh/v1\nkind: RuntimeConfig\nspec: {spec}\n");
        write("runtime.yaml", &file);
        let flags = Flags {
            config: Some(folder.path().to_owned()),
            ..Flags::default()
        };
        let environment = Environment::empty().with("ASTROMESH_KEY", &key.expose());
        lab::seed_nodes();
        let mut settings = Settings::load(&flags, &environment).expect("valid settings");
        (settings.api.host, settings.api.port) = (Ipv4Addr::LOCALHOST.into(), 0);
        let daemon = Daemon::start(settings).await.expect("starts");
        Self {
            daemon,
            folder,
            key,
        }
    }

    /// Runs the program in the folder of the node, with a token. The machine trusts only `other.crt`, unless `variables` change that.
    async fn run_cli(&self, line: &str, variables: &[(&str, &str)]) -> CliOutput {
        let token = Keys::from(self.key.clone()).sign_token("laptop", [Scope::Read, Scope::Run]);
        let mut program = program();
        program
            .current_dir(&self.folder)
            .env(
                "ASTROMESH_URL",
                format!("https://{}", self.daemon.address()),
            )
            .env("ASTROMESH_TOKEN", token.expect("a valid name"))
            .env("SSL_CERT_FILE", "other.crt")
            .env_remove("SSL_CERT_DIR")
            .envs(variables.iter().copied())
            .args(line.split_whitespace());
        let output = spawn_blocking(move || program.output());
        output.await.expect("ends").expect("runs").into()
    }
}

#[tokio::test]
async fn the_authority_is_one_of_the_machine_or_one_that_the_user_names() {
    let node = Node::start().await;
    let (named, key) = (("ASTROMESH_CA_CERT", "node.crt"), node.key.expose());
    for (line, variables) in [
        ("status", &[("SSL_CERT_FILE", "node.crt")][..]),
        ("status --ca-cert node.crt", &[]),
        (
            "status --ca-cert node.crt",
            &[("ASTROMESH_CA_CERT", "other.crt")],
        ),
        ("status", &[named, ("ASTROMESH_KEY", &key)]),
        ("mesh status --all --check", &[named]),
        ("run echo hello", &[named]),
    ] {
        let output = node
            .run_cli(&format!("{line} --timeout 1m"), variables)
            .await;
        assert_eq!(output.code, 0, "{line} {variables:?}: {output:?}");
    }
    let doctor = node.run_cli("doctor --timeout 1m", &[named]).await.stdout;
    assert!(doctor.contains(" https://127.0.0.1:") && doctor.contains("not checked by HTTPS"));
}

#[tokio::test]
async fn a_node_that_is_not_verified_gets_no_request() {
    let node = Node::start().await;
    let by_name = format!("https://localhost:{}", node.daemon.address().port());
    for (line, variables) in [
        ("status", &[][..]),
        // The named authority replaces those of the machine.
        (
            "status --ca-cert other.crt",
            &[("SSL_CERT_FILE", "node.crt")],
        ),
        ("status --ca-cert node.crt", &[("ASTROMESH_URL", &by_name)]),
    ] {
        let output = node
            .run_cli(&format!("{line} --timeout 1m"), variables)
            .await;
        assert_eq!(
            (output.code, &*output.stdout),
            (3, ""),
            "{line}: {output:?}"
        );
        assert!(
            output.stderr.contains("cannot verify https://"),
            "{output:?}"
        );
    }
    for (line, reason) in [
        (
            "status --ca-cert missing.crt",
            "--ca-cert: cannot use missing.crt",
        ),
        (
            "status --ca-cert node.key",
            "expected a certificate in the PEM format",
        ),
        (
            "status --ca-cert node.crt --url 127.0.0.1:1",
            "is not called by HTTPS",
        ),
    ] {
        let output = node.run_cli(line, &[]).await;
        assert!(
            output.code == 2 && output.stderr.contains(reason),
            "{output:?}"
        );
    }
}
