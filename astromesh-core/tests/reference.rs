//! `docs/runtime.yaml` and `docs/agent.yaml` are the reference of all settings. Each key has the comment of its field in the code.
//! Each value is the default, unless the comment says otherwise.
//!
//! After a change of a comment, `UPDATE_DOCS=1 cargo test reference` writes it to the files.

use astromesh_core::config::agent::Agent;
use astromesh_core::config::settings::{Environment, Flags, Settings};
use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

/// The width of a comment.
const WIDTH: usize = 120;

const SETTINGS: &str = include_str!("../src/config/settings.rs");
const MESH: &str = include_str!("../src/config/settings/mesh.rs");
const LOG: &str = include_str!("../src/config/settings/logging.rs");
const PROVIDERS: &str = include_str!("../src/config/settings/providers.rs");
const CERTIFICATE: &str = include_str!("../src/config/settings/certificate.rs");
const CHANNELS: &str = include_str!("../src/config/settings/channels.rs");
const MEMORY: &str = include_str!("../src/config/settings/memory.rs");
const LIMITS: &str = include_str!("../src/config/settings/limits.rs");
const SOURCE: &str = include_str!("../src/config/settings/layers.rs");
const AGENT: &str = include_str!("../src/config/agent.rs");
const TOOL: &str = include_str!("../src/config/agent/tool.rs");

/// Sections of `runtime.yaml`, each with the type that has its keys.
const RUNTIME_SECTIONS: [(&str, &str, &str); 15] = [
    ("spec", SETTINGS, "struct RuntimeSpec"),
    ("spec.api", SETTINGS, "struct Api"),
    ("spec.api.tls", CERTIFICATE, "struct CertificateFiles"),
    ("spec.services", SETTINGS, "enum Service"),
    ("spec.mesh", MESH, "struct MeshSection"),
    ("spec.providers", PROVIDERS, "struct ProviderSection"),
    ("spec.models", SETTINGS, "struct ModelSettings"),
    ("spec.peers", SETTINGS, "struct StaticPeer"),
    ("spec.memory", MEMORY, "struct MemorySection"),
    ("spec.channels.*", CHANNELS, "struct Channel"),
    (
        "spec.channels.*.callback",
        CHANNELS,
        "struct CallbackSettings",
    ),
    ("spec.defaults", SETTINGS, "struct Defaults"),
    ("spec.log", LOG, "struct LogSection"),
    // Limits that no message names are left out of the reference. They keep working.
    ("spec.limits", LIMITS, LIMITS_MACRO),
    ("spec.defaults.orchestration", AGENT, "struct Orchestration"),
];

const LIMITS_MACRO: &str = "limits!";

const AGENT_SECTIONS: [(&str, &str, &str); 7] = [
    ("spec", AGENT, "struct AgentSpec"),
    ("spec.identity", AGENT, "struct IdentitySection"),
    ("spec.model.primary", AGENT, "struct Primary"),
    ("spec.prompts", AGENT, "struct Prompts"),
    ("spec.orchestration", AGENT, "struct Orchestration"),
    ("spec.tools", TOOL, "struct ToolSection"),
    ("spec.http", AGENT, "struct HttpSection"),
];

/// Returns the fields of a type that have a comment.
fn fields(source: &str, item: &str) -> Vec<(String, String)> {
    let start = source.find(&format!("{item} {{")).expect(item);
    let (mut fields, mut comment, mut name) = (Vec::new(), Vec::new(), None);
    for line in source[start..].lines().skip(1).map(str::trim_end) {
        let code = line.trim_start();
        if line == "}" {
            break;
        } else if let Some(text) = code.strip_prefix("///") {
            comment.push(text.trim());
        } else if code == "#[serde(skip)]" {
            comment.clear();
        } else if code.starts_with("#[") {
            let renamed = code.split_once("rename = \"");
            let renamed = renamed.and_then(|(_, rest)| rest.split('"').next());
            name = renamed.map(str::to_owned).or(name);
        } else if !code.is_empty() && !code.starts_with("//") {
            let code = code.split_once(") ").filter(|_| code.starts_with("pub("));
            let code = code.map_or(line.trim_start(), |(_, code)| code);
            let word = code.trim_start_matches("pub ").split([':', ',']).next();
            let name = name.take().unwrap_or(word.expect("a name").to_lowercase());
            if !comment.is_empty() {
                fields.push((name, comment.join(" ")));
            }
            comment.clear();
        }
    }
    fields
}

/// Returns the variable for each key, as the code lists them.
fn variables() -> BTreeMap<&'static str, &'static str> {
    let list = SOURCE.split_once("const VARIABLES").expect("the list").1;
    let constant = |name: &str| {
        let found = SOURCE.split_once(&format!("const {name}: &str = \""));
        found.and_then(|(_, rest)| rest.split('"').next())
    };
    let items = list.lines().take_while(|line| *line != "];").skip(1);
    let items = items.map(|line| {
        let (name, key) = line
            .trim()
            .trim_matches(['(', ')', ','])
            .split_once(", ")
            .expect(line);
        let key = key.trim_matches('"');
        (key, constant(name).unwrap_or(name.trim_matches('"')))
    });
    items.collect()
}

/// A line of a document that has a key.
struct Key {
    line: usize,
    indent: usize,
    /// The section, with `*` for the names of channels.
    section: String,
    name: String,
}

fn keys(text: &str) -> Vec<Key> {
    let (mut keys, mut parents) = (Vec::new(), Vec::<(usize, String)>::new());
    for (number, line) in text.lines().enumerate() {
        let code = line.trim_start().trim_start_matches("- ");
        let (indent, dash) = (line.len() - code.len(), line.trim_start().starts_with("- "));
        let name = code.split(':').next().unwrap_or_default();
        if line == "---" {
            parents.clear();
        }
        let is_name = |c: char| c.is_ascii_alphanumeric() || c == '_';
        if name.is_empty() || !name.chars().all(is_name) {
            continue;
        }
        parents.retain(|(parent, _)| *parent < indent);
        let section: Vec<_> = parents.iter().map(|(_, name)| name.as_str()).collect();
        let section = section.join(".");
        let known_as = if section == "spec.channels" {
            "*"
        } else {
            name
        };
        parents.push((indent, known_as.to_owned()));
        keys.push(Key {
            line: number,
            indent: if dash { indent - 2 } else { indent },
            section,
            name: name.to_owned(),
        });
    }
    keys
}

/// Breaks a comment into lines.
fn wrapped(comment: &str, indent: usize) -> Vec<String> {
    let begin = format!("{}#", " ".repeat(indent));
    let mut lines = vec![begin.clone()];
    for word in comment.split(' ') {
        if lines[lines.len() - 1].len() + word.len() >= WIDTH {
            lines.push(begin.clone());
        }
        let last = lines.len() - 1;
        lines[last] += &format!(" {word}");
    }
    lines
}

/// Returns the document with the comments of the code.
fn with_comments(text: &str, sections: &[(&str, &str, &str)]) -> String {
    let variables = variables();
    let mut comments = BTreeMap::new();
    for (section, source, item) in sections {
        for (name, comment) in fields(source, item) {
            comments.insert((section.to_string(), name), comment);
        }
    }
    let mut lines: Vec<String> = Vec::new();
    let keys = keys(text);
    for (number, line) in text.lines().enumerate() {
        if let Some(key) = keys.iter().find(|key| key.line == number)
            && let Some(comment) = comments.remove(&(key.section.clone(), key.name.clone()))
        {
            while lines
                .last()
                .is_some_and(|line| line.trim_start().starts_with('#'))
            {
                lines.pop();
            }
            let variable = variables.get(format!("{}.{}", key.section, key.name).as_str());
            let variable = variable.map_or(String::new(), |name| format!(" [{name}]"));
            lines.extend(wrapped(&(comment + &variable), key.indent));
        }
        lines.push(line.to_owned());
    }
    let is_optional =
        |section: &str| section == "spec.limits" || section == "spec.defaults.orchestration";
    let missing = comments.keys().filter(|(section, _)| !is_optional(section));
    assert_eq!(
        missing.collect::<Vec<_>>(),
        Vec::<&(String, String)>::new(),
        "keys without a place"
    );
    lines.join("\n") + "\n"
}

fn document(name: &str) -> (PathBuf, String) {
    let path = Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("../docs")
        .join(name);
    let text = fs::read_to_string(&path).unwrap();
    (path, text)
}

#[test]
fn the_documents_have_the_comments_of_the_code() {
    for (name, sections) in [
        ("runtime.yaml", &RUNTIME_SECTIONS[..]),
        ("agent.yaml", &AGENT_SECTIONS),
    ] {
        let (path, text) = document(name);
        let expected = with_comments(&text, sections);
        if std::env::var_os("UPDATE_DOCS").is_some() {
            fs::write(path, expected).unwrap();
            continue;
        }
        let mut lines = text.lines().zip(expected.lines());
        let different = lines.find(|(line, expected)| line != expected);
        assert_eq!(
            different, None,
            "docs/{name}: UPDATE_DOCS=1 cargo test reference mends this"
        );
    }
}

/// Returns the keys with a value of their own whose comment names no other default.
fn keys_with_defaults(text: &str) -> Vec<Key> {
    let lines: Vec<_> = text.lines().collect();
    let says_default = |key: &Key| {
        let above = lines[..key.line].iter().rev();
        let mut comment = above.take_while(|line| line.trim_start().starts_with('#'));
        comment.any(|line| line.contains("default"))
    };
    let has_value = |key: &Key| !lines[key.line].ends_with(':') && !lines[key.line].contains("- ");
    let mut keys = keys(text);
    keys.retain(|key| key.section.starts_with("spec") && has_value(key) && !says_default(key));
    keys
}

fn without(text: &str, key: &Key) -> String {
    let lines = text.lines().enumerate();
    let lines = lines.filter(|(number, _)| *number != key.line);
    lines.map(|(_, line)| format!("{line}\n")).collect()
}

#[test]
fn without_a_key_the_node_uses_the_value_in_the_reference() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("runtime.yaml");
    let own = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
    let mut text = document("runtime.yaml").1;
    for (name, content) in [
        ("mesh.key", maia::key::Key::generate().expose()),
        ("tls.crt", own.cert.pem()),
        ("tls.key", own.signing_key.serialize_pem()),
    ] {
        let file = folder.path().join(name);
        fs::write(&file, content).unwrap();
        text = text.replace(&format!("/etc/astromesh/{name}"), file.to_str().unwrap());
    }
    let secrets = [
        "GPU_KEY",
        "CLIENT_ID",
        "SLACK_SIGNING_SECRET",
        "WEBHOOK_SECRET",
        "VERIFY_TOKEN",
    ];
    let environment = secrets
        .iter()
        .fold(Environment::empty(), |all, name| all.with(name, "x"));
    let load = |text: &str| {
        fs::write(&path, text).unwrap();
        let flags = Flags {
            config: Some(path.clone()),
            ..Flags::default()
        };
        Settings::load(&flags, &environment).map(|settings| format!("{settings:?}"))
    };
    let complete = load(&text).unwrap();
    let mut checked = 0;
    for key in keys_with_defaults(&text) {
        // A key without a default is required.
        if let Ok(settings) = load(&without(&text, &key)) {
            assert!(
                settings == complete,
                "{}.{} has another default",
                key.section,
                key.name
            );
            checked += 1;
        }
    }
    assert!(checked > 50, "{checked}");
}

#[test]
fn the_agents_in_the_reference_are_valid() {
    let text = document("agent.yaml").1;
    for text in text.split("---\n") {
        let parse = |text: &str| Agent::parse(Path::new("reference.agent.yaml"), text);
        let complete = parse(text).unwrap();
        for key in keys_with_defaults(text) {
            if let Ok(agent) = parse(&without(text, &key)) {
                assert!(
                    agent == complete,
                    "{}.{} has another default",
                    key.section,
                    key.name
                );
            }
        }
    }
}
