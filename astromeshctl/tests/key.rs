//! The commands `key new` and `key client`, and the line about keys in `mesh status`.

use crate::stage::{CliOutput, FakeDaemon, five_nodes, program, run_cli};
use maia::key::{Keys, Scope};

fn client(variable: &str, value: &str) -> CliOutput {
    let mut program = program();
    program.args(["key", "client", "ci", "--can", "run,models"]);
    program.env(variable, value);
    program.env("ASTROMESH_URL", lab::free_address().to_string());
    program.output().expect("runs").into()
}

#[test]
fn a_new_key_signs_tokens() {
    let new_key = run_cli("key new");
    assert_eq!((new_key.code, new_key.stderr.as_str()), (0, ""));
    let keys: Keys = new_key.stdout.parse().expect("a key");
    assert_ne!(run_cli("key new").stdout, new_key.stdout);

    let by_variable = client("ASTROMESH_KEY", &new_key.stdout);
    let file = tempfile::NamedTempFile::new().expect("a file");
    std::fs::write(file.path(), &new_key.stdout).expect("it is written");
    let by_file = client("ASTROMESH_KEY_FILE", &file.path().to_string_lossy());
    assert_eq!(by_variable, by_file);

    let token = keys
        .verify_token(by_file.stdout.trim_end())
        .expect("a valid token");
    assert_eq!(token.name.as_str(), "ci");
    assert!(token.scopes.into_iter().eq([Scope::Run, Scope::Models]));
}

/// A node does not start with this role, because it has no profile. Signing does not need one.
#[test]
fn the_key_is_found_although_other_variables_are_wrong() {
    let mut program = program();
    program.args(["key", "client", "ci", "--can", "run"]);
    program.env("ASTROMESH_KEY", run_cli("key new").stdout.trim());
    program.env("ASTROMESH_ROLE", "nobody");
    program.env("ASTROMESH_URL", lab::free_address().to_string());
    let output: CliOutput = program.output().expect("runs").into();
    assert_eq!((output.code, output.stderr.as_str()), (0, ""), "{output:?}");
}

#[test]
fn a_token_cannot_be_signed_without_a_valid_key() {
    for (variable, value, expected) in [
        ("ASTROMESH_KEY", "", "ASTROMESH_KEY: is not set"),
        (
            "ASTROMESH_KEY",
            "hunter2",
            "(astromeshctl key new makes one)",
        ),
        (
            "ASTROMESH_KEY_FILE",
            "/nowhere",
            "ASTROMESH_KEY_FILE: cannot read /nowhere",
        ),
    ] {
        let output = client(variable, value);
        assert_eq!((output.code, output.stdout.as_str()), (2, ""), "{output:?}");
        assert!(output.stderr.contains(expected), "{output:?}");
        assert!(!output.stderr.contains("hunter2"), "{output:?}");
    }
}

#[test]
fn unknown_scopes_are_rejected_for_tokens() {
    let output = run_cli("key client ci --can everything");
    assert_eq!(output.code, 2);
    assert!(
        output
            .stderr
            .contains("expected run, models, read, users or manage"),
        "{output:?}"
    );
    assert_eq!(run_cli("key client ci").code, 2);
}

/// The line about keys in `mesh status`. `keys` has the key ids of the gateway, of the next two nodes, and of the last two.
fn key_line(keys: [&[&str]; 3]) -> String {
    let mut seen = five_nodes();
    let members = &mut seen.mesh.as_mut().expect("a mesh").members;
    for (member, keys) in members.iter_mut().zip([0, 1, 1, 2, 2].map(|of| keys[of])) {
        member.keys = keys.iter().map(ToString::to_string).collect();
    }
    let printed = FakeDaemon::with_status(&seen).run_cli("mesh status").stdout;
    let line = printed.lines().find(|line| line.starts_with("Key "));
    line.unwrap_or_default().to_owned()
}

#[test]
fn mesh_status_shows_how_many_nodes_have_each_key() {
    let (old, both, new) = (["d2e4f3e2"], ["d2e4f3e2", "77b1c09a"], ["77b1c09a"]);
    for (keys, expected) in [
        ([&[][..], &[], &[]], ""),
        ([&old, &old, &old], "Key       d2e4f3e2 at 5 of 5"),
        (
            [&both, &both, &old],
            "Key       d2e4f3e2 at 5 of 5; 77b1c09a at 3 of 5 (not yet: worker-2, inference)",
        ),
        (
            [&new, &both, &new],
            "Key       77b1c09a at 5 of 5; d2e4f3e2 still at 2 of 5",
        ),
    ] {
        assert_eq!(key_line(keys), expected);
    }
}
