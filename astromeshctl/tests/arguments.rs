//! Arguments of the command line, their errors, and the choice of the node.

use crate::stage::{CliOutput, FakeDaemon, five_nodes, program, run_cli, seen_by_gateway};

#[test]
fn global_options_are_accepted_in_any_position() {
    let daemon = FakeDaemon::with_status(&five_nodes());
    let url = daemon.url();
    for line in [
        format!("--url {url} --json --timeout 9s mesh status"),
        format!("--url={url} mesh --json status --timeout=9"),
        format!("mesh --timeout 9 --url {url} status --json"),
        format!("mesh status --json --check --url={url}"),
        format!("mesh nodes --json --url {url}/"),
        format!("mesh nodes --json --url 127.0.0.1:{}", daemon.port()),
    ] {
        let output = run_cli(&line);
        assert!(output.stdout.starts_with('{'), "{line}: {output:?}");
    }
}

#[test]
fn a_wrong_command_line_exits_with_2_and_names_the_mistake() {
    for (line, words) in [
        ("mesg status", "unexpected \"mesg\" (did you mean mesh?)"),
        ("mesh statsu", "(did you mean status?)"),
        ("mesh nods", "(did you mean nodes?)"),
        ("mesh leve", "(did you mean leave?)"),
        ("agents lsit", "(did you mean list?)"),
        ("healthchek", "(did you mean healthcheck?)"),
        ("zebra", "unexpected \"zebra\""),
        ("mesh status now", "unexpected \"now\""),
        ("mesh status --chekc", "(did you mean --check?)"),
        ("mesh status --jsn", "(did you mean --json?)"),
        ("mesh status --check=yes", "unexpected \"yes\""),
        ("mesh status --json=no", "unexpected \"no\""),
        ("mesh nodes --check", "--check"),
        ("mesh status --wait", "--wait"),
        (
            "mesh status --wait 0",
            "--wait: expected a number of nodes, from 1, found",
        ),
        (
            "mesh status --wait some",
            "--wait: expected a number of nodes, from 1, found",
        ),
        (
            "mesh status --wait=-1",
            "--wait: expected a number of nodes, from 1, found",
        ),
        ("mesh status --timeout", "--timeout"),
        (
            "mesh status --port 80",
            "--url http://host:port names the node",
        ),
        ("node drain m2", "astromeshctl mesh drain"),
        ("mesh events --since soon", "expected a time such as 30s"),
        ("completion tcsh", "\"fish\", found \"tcsh\""),
        (
            "mesh status --timeout soon",
            "--timeout: expected seconds from 0.001 to 86400, or a time such as 5s or 2m, found",
        ),
        ("mesh status --timeout 0", "expected seconds"),
        ("mesh status --timeout=-3", "expected seconds"),
        ("mesh status --timeout inf", "expected seconds"),
        ("mesh status --timeout NaN", "expected seconds"),
        ("mesh status --timeout 1e9", "expected seconds"),
        ("mesh status --url", "--url"),
        (
            "mesh status --url ftp://a:1",
            "--url: expected http://host:port",
        ),
        ("mesh status --url http://a", "--url: expected a port"),
        (
            "mesh status --url http://a:99999",
            "--url: expected a port from 1 to 65535",
        ),
        (
            "mesh status --url https://a/v1",
            r#"--url: expected no path, or the prefix of a reverse proxy without /v1, found "https://a/v1""#,
        ),
        (
            "key client ci --can run,admin",
            r#"--can: expected run, models, read, users or manage, found "admin"; see "#,
        ),
        (
            "key client",
            "not provided: name; required options not provided: --can, which is the scopes, separated by commas: `run`",
        ),
        ("mesh status --url :1", "--url: expected a host name"),
        ("run", "not provided: agent;"),
        ("run echo", "standard input: it is empty"),
        ("pull", "not provided: model"),
        ("ask echo hi", "ask: the command is astromeshctl run"),
        ("nodes", "the command is astromeshctl mesh nodes"),
        (
            "forget m2",
            "forget --client NAME, or for a dead node mesh forget",
        ),
        ("forget --session s", "--session ID with --agent NAME"),
        ("forget --client a --agent b", "expected --client NAME, or"),
        ("undrain m2", "the command is astromeshctl mesh undrain"),
        ("invite", "the command is astromeshctl mesh invite"),
        ("join a:1", "astromeshd --seed ADDRESS"),
        ("mesh join a:1", "astromeshd --seed ADDRESS"),
        (
            "mesh nodes --status ded",
            "--status: expected one or more of alive,",
        ),
        ("mesh nodes m2 --role worker", "but not both"),
        ("mesh leave m2", "from its own machine"),
        ("run echo hi --session", "--session"),
    ] {
        let output = run_cli(line);
        assert_eq!(
            (output.code, output.stdout.as_str()),
            (2, ""),
            "{line}: {output:?}"
        );
        assert!(
            output.stderr.starts_with("astromeshctl: "),
            "{line}: {output:?}"
        );
        assert!(output.stderr.contains(words), "{line}: {output:?}");
        assert_eq!(output.stderr.lines().count(), 1, "{line}: {output:?}");
    }
}

#[test]
fn a_wrong_command_line_sends_no_request() {
    let daemon = FakeDaemon::with_status(&five_nodes());
    for line in [
        "mesh leave now",
        "mesh leave --check",
        "mesh leaves",
        "run echo",
    ] {
        assert_eq!(daemon.run_cli(line).code, 2, "{line}");
    }
    assert!(daemon.requests().is_empty());
}

#[test]
fn help_and_version_exit_with_0() {
    for (line, words) in [
        ("-h", "healthcheck"),
        ("--help", "ASTROMESH_URL"),
        ("help", "--ca-cert"),
        ("help mesh nodes", "--role"),
        ("mesh -h", "leave"),
        ("mesh status --help", "--wait"),
        ("-h mesh nodes", "nodes"),
        ("run -h", "--session"),
        ("mesh leave --url nonsense -h", "leave"),
    ] {
        let output = run_cli(line);
        assert_eq!((output.code, output.stderr.as_str()), (0, ""), "{line}");
        assert!(
            output.stdout.contains("Usage: astromeshctl") && output.stdout.contains(words),
            "{line}: {output:?}"
        );
    }
    for line in ["-V", "--version", "version", "mesh status -V"] {
        let expected = format!("astromeshctl {}\n", env!("CARGO_PKG_VERSION"));
        assert_eq!(run_cli(line).stdout, expected, "{line}");
    }
}

#[test]
fn without_a_command_the_help_is_printed_and_the_exit_code_stays_2() {
    let output = run_cli("");
    assert_eq!((output.code, output.stderr.as_str()), (2, ""));
    let place = |text| output.stdout.find(text).expect(text);
    assert!(place("\nSee what works and what fails:\n  status ") < place("\n  yield "));
    assert!(place("\n  yield ") < place("\nExamples:\n  astromeshctl status"));
    assert!(!output.stdout.contains("Commands:"), "{output:?}");
    for (group, command) in [
        ("mesh", "undrain"),
        ("key", "client"),
        ("service", "install"),
    ] {
        let output = run_cli(group);
        assert!(
            output.code == 2 && output.stdout.contains(command),
            "{output:?}"
        );
    }
}

#[test]
fn the_url_option_overrides_the_variables_for_url_and_port() {
    let (first, second) = (
        FakeDaemon::with_status(&five_nodes()),
        FakeDaemon::with_status(&seen_by_gateway(Vec::new())),
    );
    let run = |arguments: &[&str], variables: &[(&str, &str)]| {
        let mut status = program();
        status
            .args(["mesh", "status"])
            .args(arguments)
            .envs(variables.iter().copied());
        CliOutput::from(status.output().expect("runs"))
    };
    let (url, other) = (first.url(), second.url());
    let port = first.port().to_string();
    for (arguments, variables) in [
        (
            vec!["--url", &url],
            vec![("ASTROMESH_URL", other.as_str()), ("ASTROMESH_PORT", "1")],
        ),
        (
            vec![],
            vec![("ASTROMESH_URL", url.as_str()), ("ASTROMESH_PORT", "1")],
        ),
        (vec![], vec![("ASTROMESH_PORT", port.as_str())]),
        (
            vec![],
            vec![("ASTROMESH_URL", ""), ("ASTROMESH_PORT", port.as_str())],
        ),
    ] {
        let output = run(&arguments, &variables);
        assert!(
            output.stdout.starts_with("Mesh      5 nodes"),
            "{variables:?}: {output:?}"
        );
    }
    assert!(second.requests().is_empty());

    for (name, value, words) in [
        (
            "ASTROMESH_URL",
            "ftp://a:1",
            "ASTROMESH_URL: expected http://host:port",
        ),
        (
            "ASTROMESH_PORT",
            "http",
            "ASTROMESH_PORT: expected a port (1-65535), found \"http\"",
        ),
        ("ASTROMESH_PORT", "0", "ASTROMESH_PORT: expected a port"),
        ("ASTROMESH_PORT", "65536", "ASTROMESH_PORT: expected a port"),
    ] {
        let output = run(&[], &[(name, value)]);
        assert_eq!(
            (output.code, output.stdout.as_str()),
            (2, ""),
            "{name}={value}"
        );
        assert!(output.stderr.contains(words), "{name}={value}: {output:?}");
    }
}

#[test]
fn a_query_after_two_dashes_may_look_like_an_option() {
    let daemon = FakeDaemon::with_response(500, "{}");
    daemon.run_cli("run echo -- --help");
    assert_eq!(
        daemon.requests(),
        [
            "GET /v1/agents",
            r#"POST /v1/agents/echo/run {"query":"--help","stream":false}"#
        ]
    );
}

#[test]
fn a_suggestion_is_only_made_if_the_command_accepts_it_at_that_place() {
    for line in [
        "key remov app",
        "agents coder",
        "key client app --can run --copys 2",
        "mesh status nodez",
    ] {
        let output = run_cli(line);
        assert!(
            output.code == 2 && output.stderr.contains("unexpected"),
            "{output:?}"
        );
        assert!(
            !output.stderr.contains("did you mean") || output.stderr.contains("mean revoke?"),
            "{output:?}"
        );
    }
}
