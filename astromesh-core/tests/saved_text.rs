//! Files and variables as editors, Windows and Docker save them.

use astromesh_core::config::agent::folder::Folder;
use astromesh_core::config::settings::{Environment, Flags, MeshKey, Settings};
use maia::key::Key;
use secrecy::ExposeSecret;
use std::fs;

const SETTINGS: &str =
    "apiVersion: astromesh/v1\nkind: RuntimeConfig\nspec:\n  api: {port: 8001}\n";
const AGENT: &str = "apiVersion: astromesh/v1\nkind: Agent\nmetadata: {name: coder}\nspec:\n  model: {primary: {provider: echo}}\n";

/// A text with a byte order mark in UTF-8, and in UTF-16 as PowerShell writes it.
fn with_mark(text: &str) -> [Vec<u8>; 2] {
    let marked = format!("\u{feff}{text}");
    let utf16 = marked.encode_utf16().flat_map(u16::to_le_bytes).collect();
    [marked.into_bytes(), utf16]
}

fn from_variables(variables: &[(&str, &str)]) -> Settings {
    let environment = variables
        .iter()
        .fold(Environment::empty(), |all, (name, value)| {
            all.with(name, value)
        });
    Settings::load(&Flags::default(), &environment).expect("valid settings")
}

#[test]
fn every_file_may_have_a_byte_order_mark() {
    let folder = tempfile::tempdir().expect("a folder");
    let path = |name: &str| folder.path().join(name);
    fs::create_dir(path("agents")).expect("it can be made");
    let key = Key::generate();
    for form in 0..2 {
        for (name, text) in [
            ("runtime.yaml", SETTINGS),
            ("agents/coder.agent.yaml", AGENT),
            ("mesh.key", &key.expose()),
            ("openai.key", "sk-1\r\n"),
        ] {
            fs::write(path(name), &with_mark(text)[form]).expect("it can be written");
        }
        let flags = Flags {
            config: Some(folder.path().to_owned()),
            ..Flags::default()
        };
        let openai = path("openai.key").display().to_string();
        let environment = Environment::empty().with("OPENAI_API_KEY_FILE", &openai);
        let settings = Settings::load(&flags, &environment).expect("valid settings");
        assert_eq!(settings.api.port, 8001);
        let openai = settings.providers[0].key.as_ref().expect("it was set");
        assert_eq!(openai.expose_secret(), "sk-1");
        let agents = Folder::open(&path("agents")).expect("a valid agent");
        assert_eq!(agents.agents()[0].name.as_str(), "coder");
        let keys = MeshKey::read(&path("mesh.key")).expect("a valid key");
        assert!(keys.ids().eq([key.id()]));
    }
}

#[test]
fn another_encoding_causes_an_error_with_its_line() {
    let folder = tempfile::tempdir().expect("a folder");
    let path = folder.path().join("coder.agent.yaml");
    let text = [AGENT.as_bytes(), b"# caf\xe9\n"].concat();
    fs::write(&path, text).expect("it can be written");
    let error = Folder::open(folder.path()).expect_err("it is not UTF-8");
    let expected = format!("{}:6: expected text in UTF-8; save it so", path.display());
    assert_eq!(error.to_string(), expected);
}

/// `docker run --env-file` keeps quotes, and `$(cat FILE)` keeps a byte order mark.
#[test]
fn quotes_around_a_variable_are_not_part_of_it() {
    let settings = from_variables(&[
        ("ASTROMESH_ROLE", "'worker'"),
        ("ASTROMESH_MESH_ENABLED", "\"true\"\r"),
        ("ASTROMESH_NODE_NAME", "\"gpu-1\""),
        ("ASTROMESH_SEEDS", "\" one:8000, two:8000 \""),
        ("ASTROMESH_PORT", "\u{feff}9000"),
        ("ASTROMESH_LOG", "\"\""),
    ]);
    assert_eq!(settings.role.as_str(), "worker");
    assert_eq!(settings.node_name.as_str(), "gpu-1");
    assert_eq!(settings.api.port, 9000);
    assert_eq!(settings.mesh.expect("the mesh is on").seeds.len(), 2);
    assert_eq!(settings.warnings, [""; 0]);

    let environment = Environment::empty();
    for (value, expected) in [
        ("\"sk-1\"", "sk-1"),
        ("'sk-1'", "sk-1"),
        ("\"sk-1", "\"sk-1"),
        ("\"sk-1'", "\"sk-1'"),
        ("\"a\",\"b\"", "\"a\",\"b\""),
        ("'\"sk-1\"'", "\"sk-1\""),
    ] {
        let secret = environment.clone().with("KEY", value).secret("KEY");
        assert_eq!(secret.expect(value).expose_secret(), expected, "{value}");
    }
}

#[test]
fn quotes_that_a_library_does_not_remove_cause_a_warning() {
    let settings = from_variables(&[
        ("SSL_CERT_FILE", "\"/etc/ssl/ca.pem\""),
        ("OTEL_RESOURCE_ATTRIBUTES", "team=\"a\""),
    ]);
    let expected = "SSL_CERT_FILE is misread: remove the quotes around its value";
    assert_eq!(settings.warnings, [expected]);
}

/// They look like spaces. Web pages and word processors make them.
#[test]
fn a_special_space_is_ignored_or_named_with_its_line() {
    let folder = tempfile::tempdir().expect("a folder");
    let path = folder.path().join("coder.agent.yaml");
    let open = |text: String| {
        fs::write(&path, text).expect("it can be written");
        Folder::open(folder.path())
    };
    for (plain, special) in [
        ("name: coder", "name: \u{a0}coder\u{a0}"),
        ("provider: echo", "provider: \u{3000}echo"),
    ] {
        let folder = open(AGENT.replace(plain, special)).expect(special);
        let agent = folder.agents()[0].clone();
        assert_eq!(agent.name.as_str(), "coder", "{special}");
        let expected = open(AGENT.to_owned()).expect("a valid agent");
        assert_eq!(&agent, expected.agents()[0], "{special}");
    }
    for (plain, special, line) in [
        ("apiVersion: ", "apiVersion:\u{a0} ", 1),
        ("kind: ", "kind:\u{202f}", 2),
        ("  model: ", "\u{a0}\u{a0}model: ", 5),
        ("  model: ", "  model:\u{a0}", 5),
    ] {
        let error = open(AGENT.replace(plain, special)).expect_err(special);
        let error = error.to_string();
        let advice = format!(") in line {line} with a plain one");
        assert!(error.ends_with(&advice), "{error}");
        assert!(error.contains("replace the special space (U+"), "{error}");
    }
    let text = AGENT.replace(
        "name: coder",
        "name: coder, labels: {a: 'caf\u{e9}\u{a0}: b'}",
    );
    assert!(open(text).is_ok(), "a space within a text");
}
