//! Errors in settings: each one shows the place, the key, the cause and the solution.

use astromesh_core::config::settings::{Environment, Flags, Settings};
use std::fs;

/// A file with this `spec`, which begins in line 4.
fn file(spec: &str) -> String {
    format!("apiVersion: astromesh/v1\nkind: RuntimeConfig\nspec:\n{spec}")
}

/// The error in the file `text`, without the path of its folder.
fn error_of_file(text: &str) -> String {
    error_with(text, &Environment::empty(), &Flags::default())
}

fn error_with(text: &str, environment: &Environment, flags: &Flags) -> String {
    let folder = tempfile::tempdir().expect("a folder");
    let path = folder.path().join("runtime.yaml");
    fs::write(&path, text).expect("it can be written");
    let flags = Flags {
        config: Some(path),
        ..flags.clone()
    };
    error_of(&flags, environment).replace(&format!("{}/", folder.path().display()), "")
}

fn error_of(flags: &Flags, environment: &Environment) -> String {
    let error = Settings::load(flags, environment).expect_err("invalid settings");
    error.to_string()
}

#[test]
fn deep_nesting_is_refused_before_the_parser_reads_it() {
    let error = error_of_file(&file(&format!("  api: {}", "[".repeat(1_000))));
    assert!(error.contains("line 4 is nested more than 128"), "{error}");
}

#[test]
fn an_error_in_the_file_has_its_line_and_key() {
    let mesh = |keys: &str| file(&format!("  mesh:\n    enabled: true\n{keys}"));
    for (text, message) in [
        (
            file("  api:\n    port: eight thousand\n"),
            r#"5: spec.api.port: expected a port from 1 to 65535, found "eight thousand""#,
        ),
        (
            file("  api:\n    port: 65536\n"),
            "5: spec.api.port: expected a port from 1 to 65535",
        ),
        (
            file("  api:\n    port: 0\n"),
            "5: spec.api.port: expected a port from 1 to 65535",
        ),
        (file("  api: {port: [80]}\n"), "4: spec.api.port: expected"),
        (
            file("  api:\n    host: gateway\n"),
            "5: spec.api.host: expected an IP address",
        ),
        (
            mesh("    gosip_interval: 2\n"),
            r#"6: spec.mesh.gosip_interval: unknown key; did you mean "gossip_interval"?"#,
        ),
        (
            file("  name: desk\n"),
            "4: spec.name: unknown key; expected one of",
        ),
        (
            file("  api: {enabled: true}\n"),
            "4: spec.api.enabled: unknown key; expected one of",
        ),
        (
            file("  api: {api: 1}\n"),
            "4: spec.api.api: unknown key; expected one of",
        ),
        (
            file("  chanels:\n    a: {}\n"),
            r#"4: spec.chanels: unknown key; did you mean "channels"?"#,
        ),
        (
            file("  api: {zebra: 1}\n"),
            "4: spec.api.zebra: unknown key; expected one of host, port, threads, hosts, origins",
        ),
        (
            format!("specs: {{}}\n{}", file("  api:\n")),
            r#"1: specs: unknown key; did you mean "spec"?"#,
        ),
        (
            file("  services:\n    agent: true\n"),
            r#"5: spec.services.agent: unknown value; did you mean "agents"?"#,
        ),
        (
            file("  services:\n    agents: maybe\n"),
            r#"5: spec.services.agents: expected true or false, found "maybe""#,
        ),
        (
            file(
                "  peers:\n    - name: a\n      url: http://a:1\n    - name: b\n      url: http://b\n",
            ),
            r#"8: spec.peers.1.url: expected a port, as in http://host:8000, found "http://b""#,
        ),
        (
            file("  peers:\n    - name: a\n"),
            r#"5: spec.peers.0: missing key "url""#,
        ),
        (
            file("  peers:\n    - {name: a, url: a:1, services: [agent]}\n"),
            r#"5: spec.peers.0.services.0: unknown value; did you mean "agents"?"#,
        ),
        (
            file("  peers:\n    - {name: a, url: a:1}\n    - {name: a, url: a:2}\n"),
            r#"6: spec.peers.1.name: the name "a" is already in use"#,
        ),
        (
            mesh("    seeds:\n      - http://a:8000\n      - https://b:8000\n"),
            r#"8: spec.mesh.seeds.1: expected http://host:port, also if the mesh has a key, found "https://b:8000""#,
        ),
        (
            mesh("    seeds: [\"srv://_maia._tcp.a:8000\"]\n"),
            "6: spec.mesh.seeds.0: expected _service._protocol.domain without port and path",
        ),
        (
            mesh("    seeds: [\"srv://maia.service.consul\"]\n"),
            "6: spec.mesh.seeds.0: expected _service._protocol.domain",
        ),
        (
            mesh("    name_servers: [dns]\n"),
            "6: spec.mesh.name_servers.0: expected an IP address",
        ),
        (
            mesh("    seeds: http://a:8000\n"),
            r#"6: spec.mesh.seeds: expected a list, as in [a, b], found "http://a:8000""#,
        ),
        (
            mesh("    advertise: 0.0.0.0:8000\n"),
            "6: spec.mesh.advertise: expected the address of one machine",
        ),
        (
            mesh("    advertise: 224.0.0.1:8000\n"),
            "6: spec.mesh.advertise: expected an address that other nodes accept",
        ),
        (
            mesh("    gossip_interval: soon\n"),
            r#"6: spec.mesh.gossip_interval: expected a time up to a year, such as 2, 0.5 or "200ms""#,
        ),
        (
            mesh("    gossip_interval: 0\n"),
            r#"6: spec.mesh.gossip_interval: expected a time above 0, such as 2, 0.5 or "200ms", found 0;"#,
        ),
        (
            file("  limits:\n    batch_disk_bytes: lots\n"),
            r#"5: spec.limits.batch_disk_bytes: expected a whole number in range, found "lots""#,
        ),
        (
            mesh("    failure_timeout: 15\n    dead_timeout: 15\n"),
            "7: spec.mesh.dead_timeout: expected more than failure_timeout (15s), found 15s",
        ),
        (
            mesh("    preset: quick\n    failure_timeout: 15\n"),
            "4: spec.mesh.dead_timeout: expected more than failure_timeout (15s), found 12s; that value comes from the preset quick, so set dead_timeout too",
        ),
        (
            mesh("    failure_timeout: 40\n"),
            "4: spec.mesh.dead_timeout: expected more than failure_timeout (40s), found 30s",
        ),
        (
            mesh("    gossip_fanout: 0\n"),
            "6: spec.mesh.gossip_fanout: expected at least 1, found 0",
        ),
        (
            mesh("    bind: 0.0.0.0:9000\n"),
            "6: spec.mesh.bind: spec.api.port is 8000; remove this key",
        ),
        (
            file("  limits:\n    headers: 100000\n"),
            "5: spec.limits.headers: expected a whole number from 1 to 1024",
        ),
        (
            file("  limits:\n    connections: 18446744073709551615\n"),
            "5: spec.limits.connections: expected a whole number from 1 to 4294967295",
        ),
        (
            file("  limits:\n    sessions: '0'\n"),
            "5: spec.limits.sessions: expected a whole number from 1",
        ),
        (
            file("  defaults: {orchestration: {max_iterations: 0}}\n"),
            "4: spec.defaults.orchestration.max_iterations: expected at least 1",
        ),
        (file("  mesh: true\n"), "4: spec.mesh: expected a map"),
        (
            file("  api:\n    port: 80\n    port: 81\n"),
            r#" invalid YAML: spec.api: duplicate entry with key "port" at line 5"#,
        ),
        (
            file("  channels:\n    chat: {secret_env: A}\n"),
            r#"5: spec.channels.chat: missing key "agent""#,
        ),
        (
            file("  channels:\n    chat: {agent: echo}\n"),
            "5: spec.channels.chat: expected either secret_env or secret_file",
        ),
        (
            file("  channels:\n    chat: {agent: echo, secret: hush}\n"),
            r#"5: spec.channels.chat.secret: unknown key; did you mean "secret_env"?"#,
        ),
        (
            file("  channels:\n    chat: {agent: echo, secret_env: 'hush hush'}\n"),
            "5: spec.channels.chat.secret_env: expected the name of a variable",
        ),
        (
            file("  channels:\n    chat: {agent: echo, secret_env: 4729}\n"),
            "5: spec.channels.chat.secret_env: expected a string",
        ),
        (
            file("  channels: {chat: hush}\n"),
            "4: spec.channels.chat: expected a map",
        ),
        (
            file("  channels:\n    chat: {agent: echo, secret_env: CHAT}\n"),
            "5: spec.channels.chat.secret_env: neither CHAT nor CHAT_FILE is set",
        ),
        (
            file("  channels:\n    a b: {agent: echo, secret_env: HOME}\n"),
            "5: spec.channels.a b: expected 1 to 64 characters",
        ),
        (
            file("  channels:\n    chat: {agent: echo, secret_env: A, query: text}\n"),
            "5: spec.channels.chat: expected JSON pointers, such as /message/text",
        ),
        (
            "kind: RuntimeConfig\nspec: {}\n".into(),
            r#" apiVersion: expected "astromesh/v1""#,
        ),
        (
            "apiVersion: astromesh/v1\nkind: Agent\n".into(),
            r#"2: kind: expected "RuntimeConfig""#,
        ),
        (
            file("  api:\n    port: \"80\n"),
            " invalid YAML: found unexpected end of stream at line 6 column 1",
        ),
        (
            format!("{}---\n{}", file("  {}\n"), file("  {}\n")),
            " invalid YAML: it contains several documents: remove the lines with ---",
        ),
        (
            file("  mesh:\n    enabled:true\n"),
            r#"4: spec.mesh: write a space after the colon in "enabled:true""#,
        ),
        (String::new(), " expected apiVersion, kind and spec"),
        ("just words\n".into(), " expected apiVersion, kind and spec"),
    ] {
        let error = error_of_file(&text);
        let expected = format!("runtime.yaml:{message}");
        assert!(error.starts_with(&expected), "{error}\n{expected}\n{text}");
        assert!(
            !error.contains("hush") && !error.contains("4729"),
            "{error}"
        );
    }
}

#[test]
fn an_error_in_a_variable_or_a_flag_names_it() {
    for (variable, value, message) in [
        ("ASTROMESH_PORT", "abc", "expected a port from 1 to 65535"),
        ("ASTROMESH_PORT", "0", "expected a port from 1 to 65535"),
        (
            "ASTROMESH_MESH_ENABLED",
            "maybe",
            r#"expected true or false, found "maybe""#,
        ),
        ("ASTROMESH_AUTO_CONFIG", "perhaps", "expected true or false"),
        (
            "ASTROMESH_SEEDS",
            "a:1, b",
            r#"expected a port, as in http://host:8000, found "http://b""#,
        ),
        (
            "ASTROMESH_ADVERTISE",
            "[::]:80",
            "expected the address of one machine",
        ),
        (
            "ASTROMESH_MESH_NAME",
            "prod,",
            "expected 1 to 64 characters",
        ),
        (
            "ASTROMESH_HOSTS",
            "maia.example.com,https://maia.example.com",
            "expected a host name without scheme and port",
        ),
        (
            "ASTROMESH_ORIGINS",
            "localhost:3000",
            "expected the origin of a web page",
        ),
        (
            "ASTROMESH_LOG_FORMAT",
            "jsno",
            r#"unknown value; did you mean "json"?"#,
        ),
        (
            "ASTROMESH_LOG",
            "info,router=loud",
            "expected error, warn, info, debug, trace or off",
        ),
        (
            "ASTROMESH_NODE_NAME",
            "two\nlines",
            "expected 1 to 128 bytes without control characters",
        ),
        (
            "ASTROMESH_ROLE",
            "two\nlines",
            "expected 1 to 128 bytes without control characters",
        ),
    ] {
        let environment = Environment::empty().with(variable, value);
        let error = error_with(&file(""), &environment, &Flags::default());
        let expected = format!("{variable}: {message}");
        assert!(error.starts_with(&expected), "{error}\n{expected}");
    }
    let none = Flags::default;
    for (flags, message) in [
        (
            Flags {
                port: Some("0".into()),
                ..none()
            },
            "--port: expected a port",
        ),
        (
            Flags {
                host: Some("a b".into()),
                ..none()
            },
            "--host: expected an IP address",
        ),
        (
            Flags {
                log_level: Some("loud".into()),
                ..none()
            },
            "--log-level: expected error, warn",
        ),
    ] {
        let error = error_with(&file(""), &Environment::empty(), &flags);
        assert!(error.starts_with(message), "{error}");
    }
}

#[test]
fn an_unknown_profile_causes_an_error_with_all_profiles() {
    for (role, mesh, profile) in [
        ("mesh-full", "true", r#""mesh-full""#),
        ("worke", "false", r#""worke" (did you mean worker?)"#),
    ] {
        let environment = Environment::empty().with("ASTROMESH_ROLE", role);
        let environment = environment.with("ASTROMESH_MESH_ENABLED", mesh);
        let error = error_of(&Flags::default(), &environment);
        let expected = format!("ASTROMESH_ROLE: there is no profile {profile}, only full, gateway");
        assert!(error.starts_with(&expected), "{error}");
    }
}

#[test]
fn an_error_about_a_missing_file_has_its_cause() {
    let flags = Flags {
        config: Some("/nowhere/runtime.yaml".into()),
        ..Flags::default()
    };
    let error = Settings::load(&flags, &Environment::empty()).expect_err("the file does not exist");
    assert_eq!(error.to_string(), "cannot read /nowhere/runtime.yaml");
    let cause = std::error::Error::source(&error).expect("an I/O error");
    assert_eq!(cause.to_string(), "No such file or directory (os error 2)");
}

#[test]
fn without_automatic_configuration_a_file_is_required() {
    let environment = Environment::empty().with("ASTROMESH_AUTO_CONFIG", "false");
    let error = error_of(
        &Flags::default(),
        &environment.searching(["/nowhere/a.yaml"]),
    );
    assert!(error.starts_with("ASTROMESH_AUTO_CONFIG: "), "{error}");
    assert!(
        error.contains("--config") && error.contains("/nowhere/a.yaml"),
        "{error}"
    );
}

#[test]
fn an_invalid_host_name_causes_an_error_with_the_solution() {
    let error = error_of(&Flags::default(), &Environment::empty().on_host(""));
    assert!(error.starts_with("host name "), "{error}");
    assert!(error.contains("ASTROMESH_NODE_NAME"), "{error}");
}

#[test]
fn tabs_and_marks_of_markdown_cause_an_error_with_the_solution() {
    let api = "  api: {port: 8001}\n";
    for (text, advice) in [
        (file("\tapi: {}\n"), "; indent with spaces, not with tabs"),
        (
            format!("```yaml\n{}```\n", file(api)),
            "; remove the lines with ```",
        ),
    ] {
        let error = error_of_file(&text);
        assert!(error.ends_with(advice), "{error}");
    }
}

/// Kubernetes and Docker set such variables for a service named `astromesh`.
#[test]
fn variables_of_a_kubernetes_service_are_ignored() {
    let environment = Environment::empty()
        .with("ASTROMESH_PORT", "tcp://10.96.0.5:8000")
        .with("ASTROMESH_PORT_8000_TCP", "tcp://10.96.0.5:8000")
        .with("ASTROMESH_SERVICE_HOST", "10.96.0.5");
    let settings = Settings::load(&Flags::default(), &environment).expect("valid settings");
    assert_eq!((settings.api.port, settings.warnings), (8000, Vec::new()));
}

#[test]
fn seeds_are_separated_by_commas_or_spaces() {
    for seeds in ["a:8000,b:8000", "a:8000 b:8000", "a:8000; b:8000"] {
        let environment = Environment::empty()
            .with("ASTROMESH_ROLE", "worker")
            .with("ASTROMESH_MESH_ENABLED", "true")
            .with("ASTROMESH_SEEDS", seeds);
        let settings = Settings::load(&Flags::default(), &environment);
        let mesh = settings.expect("valid settings").mesh.expect("a mesh");
        assert_eq!(mesh.seeds.len(), 2, "{seeds}");
    }
}
