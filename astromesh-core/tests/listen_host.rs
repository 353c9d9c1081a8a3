//! Where a node listens, and when it refuses to start. tests/first_minute/strangers.py tries the same from another machine.

use astromesh_core::config::settings::{Environment, Flags, Settings};
use maia::key::Key;
use std::fs;

fn load(spec: &str, host: Option<&str>, variables: &[(&str, &str)]) -> Settings {
    let folder = tempfile::tempdir().expect("a folder");
    let path = folder.path().join("runtime.yaml");
    let text = format!("{{apiVersion: astromesh/v1, kind: RuntimeConfig, spec: {{{spec}}}}}");
    fs::write(&path, text).expect("it can be written");
    let flags = Flags {
        config: (!spec.is_empty()).then_some(path),
        host: host.map(str::to_owned),
        ..Flags::default()
    };
    let add = |all: Environment, (name, value): &(&str, &str)| all.with(name, value);
    let environment = variables.iter().fold(Environment::empty(), add);
    Settings::load(&flags, &environment).expect("valid settings")
}

#[test]
fn only_a_key_or_the_owner_opens_a_node() {
    let key = Key::generate().expose();
    let image = ("ASTROMESH_DEFAULT_HOST", "0.0.0.0");
    // The `spec`, the role, and whether such a node works with others.
    let nodes = [
        ("", "full", false),
        ("api: {host: null}", "full", false),
        ("mesh: {bind: '0.0.0.0:8000'}", "full", false),
        ("log: {level: info}", "mine", false),
        ("log: {level: info}", "gateway", true),
        ("", "worker", true),
        ("", "inference", true),
        ("mesh: {enabled: true}", "full", true),
        (
            "mesh: {enabled: true, bind: '127.0.0.1:8000'}",
            "full",
            true,
        ),
        (
            "mesh: {enabled: true, advertise: '10.0.0.7:8000'}",
            "full",
            true,
        ),
        ("peers: [{name: a, url: '127.0.0.1:8001'}]", "full", true),
    ];
    // `--host`, a variable, and the address that these choose.
    let choices = [
        (None, ("ASTROMESH_OPEN", "false"), None),
        (None, ("ASTROMESH_PLAIN", "accepted"), None),
        (None, ("ASTROMESH_OPEN", "true"), None),
        (None, ("ASTROMESH_KEY", &key), Some("0.0.0.0")),
        (None, image, Some("0.0.0.0")),
        (Some("127.0.0.1"), image, Some("127.0.0.1")),
        (Some("10.0.0.7"), ("ASTROMESH_KEY", &key), Some("10.0.0.7")),
        (Some("0.0.0.0"), ("ASTROMESH_OPEN", ""), Some("0.0.0.0")),
    ];
    for (spec, role, has_others) in nodes {
        for (host, variable, chosen) in choices {
            let settings = load(spec, host, &[("ASTROMESH_ROLE", role), variable]);
            let scene = format!("{role} with {{{spec}}}, {host:?} and {}", variable.0);
            let expected = chosen.unwrap_or("127.0.0.1");
            assert_eq!(settings.api.host.to_string(), expected, "{scene}");
            let is_refused = has_others && chosen.is_none();
            assert_eq!(settings.check_host().is_err(), is_refused, "{scene}");
        }
    }
}

#[test]
fn the_default_of_the_image_yields_to_the_file_and_is_no_configuration() {
    let image = [("ASTROMESH_DEFAULT_HOST", "0.0.0.0")];
    let with_file = load("api: {host: 127.0.0.1}", None, &image);
    assert!(with_file.api.host.is_loopback());
    let bare = load("", None, &image);
    assert!(bare.find_servers && bare.warnings.is_empty());
}

#[test]
fn a_file_that_is_printed_in_the_image_has_only_a_named_address() {
    let image = Environment::empty().with("ASTROMESH_DEFAULT_HOST", "0.0.0.0");
    for host in [None, Some("0.0.0.0")] {
        let flags = Flags {
            host: host.map(str::to_owned),
            ..Flags::default()
        };
        let file = Settings::as_file(&flags, &image).expect("valid settings");
        assert_eq!(file.contains("0.0.0.0"), host.is_some(), "{file}");
    }
}

#[test]
fn the_note_on_loopback_names_only_ways_that_work() {
    let key = Key::generate().expose();
    let words = ["--invite", "ASTROMESH_KEY", "--host", "FIND_SERVERS=true"];
    for (settings, expected) in [
        (
            load("", None, &[]),
            &["--invite", "--host", "FIND_SERVERS=true"][..],
        ),
        (
            load("", None, &[("OLLAMA_HOST", "127.0.0.1")]),
            &["--invite", "--host"],
        ),
        (load("", Some("127.0.0.1"), &[]), &["--host"]),
        (
            load("find_servers: true", None, &[]),
            &["ASTROMESH_KEY", "--host"],
        ),
        (load("api: {host: '::1'}", None, &[]), &["--host"]),
        (load("api: {open: true}", None, &[]), &["--host"]),
        (
            load("", Some("127.0.0.1"), &[("ASTROMESH_KEY", &key)]),
            &["--host"],
        ),
        (load("", Some("0.0.0.0"), &[]), &[]),
    ] {
        let note = settings.loopback_note().unwrap_or_default();
        let mut named: Vec<_> = words.into_iter().filter(|it| note.contains(it)).collect();
        named.sort_by_key(|word| note.find(word));
        assert_eq!(named, expected, "{note}");
    }
}
