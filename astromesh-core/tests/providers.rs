//! Settings of model providers, from variables and from the file. Errors do not show keys.

use astromesh_core::config::settings::{
    Environment, Flags, ProviderKind, ProviderSettings, Settings,
};
use astromesh_core::model_api::ModelApi;
use secrecy::ExposeSecret;
use std::fs;

const HEAD: &str = "apiVersion: astromesh/v1\nkind: RuntimeConfig\nspec:\n";

fn load(spec: &str, variables: &[(&str, &str)]) -> Result<Settings, String> {
    let folder = tempfile::tempdir().expect("a folder");
    let path = folder.path().join("runtime.yaml");
    fs::write(&path, format!("{HEAD}{spec}")).expect("it can be written");
    let flags = Flags {
        config: Some(path),
        ..Flags::default()
    };
    let environment = variables
        .iter()
        .fold(Environment::empty(), |all, (name, value)| {
            all.with(name, value)
        });
    let place = format!("{}/", folder.path().display());
    Settings::load(&flags, &environment).map_err(|error| error.to_string().replace(&place, ""))
}

fn loaded(spec: &str, variables: &[(&str, &str)]) -> Vec<ProviderSettings> {
    load(spec, variables).expect("valid settings").providers
}

fn key(provider: &ProviderSettings) -> Option<&str> {
    provider.key.as_ref().map(ExposeSecret::expose_secret)
}

#[test]
fn a_paid_key_from_the_shell_is_for_this_machine_until_the_file_names_it() {
    let (none, named) = ("  {}", "  providers: [{name: openai}]");
    let no_change = ("OPENAI_BASE_URL", "");
    // The `spec`, whether the file is that of `--invite`, a further variable, and the providers that only this machine may use.
    for (spec, is_own_file, (name, value), expected) in [
        (none, true, no_change, &["openai"][..]),
        (
            none,
            true,
            ("OPENAI_BASE_URL", "https://a.example/v1"),
            &["openai"],
        ),
        (named, true, ("ANTHROPIC_API_KEY", "sk-2"), &["anthropic"]),
        (named, true, no_change, &[]),
        (none, false, no_change, &[]),
        (none, true, ("OPENAI_BASE_URL", "http://gpu:8080/v1"), &[]),
        (none, true, ("STATE_DIRECTORY", "/var/lib/astromesh"), &[]),
        (none, true, ("ASTROMESH_DEFAULT_HOST", "0.0.0.0"), &[]),
    ] {
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path().join("runtime.yaml");
        fs::write(&path, format!("{HEAD}{spec}")).expect("it can be written");
        let mut environment = Environment::empty()
            .with("OPENAI_API_KEY", "sk-1")
            .with(name, value);
        if is_own_file {
            environment = environment.with_own_file(path.clone());
        }
        let flags = Flags {
            config: Some(path),
            ..Flags::default()
        };
        let settings = Settings::load(&flags, &environment).expect("valid settings");
        let local_only = settings.providers.iter().filter(|it| it.is_local_only);
        let names: Vec<_> = local_only.map(|it| it.name.as_str()).collect();
        assert_eq!(names, expected, "{spec}, {is_own_file}, {name}={value}");
    }
}

#[test]
fn variables_of_official_clients_add_providers() {
    assert_eq!(loaded("  {}", &[]).len(), 0);
    let all = loaded(
        "  {}",
        &[
            ("OPENAI_API_KEY", "sk-1"),
            ("ANTHROPIC_API_KEY", "sk-2"),
            ("ANTHROPIC_BASE_URL", "http://claude.internal/"),
            ("OLLAMA_HOST", "gpu-1"),
        ],
    );
    let found: Vec<_> = all
        .iter()
        .map(|p| (p.name.as_str(), p.base_url.as_str(), key(p)))
        .collect();
    assert_eq!(
        found,
        [
            ("openai", "https://api.openai.com/v1", Some("sk-1")),
            ("anthropic", "http://claude.internal", Some("sk-2")),
            ("ollama", "http://gpu-1:11434", None),
        ]
    );
    let keyless = loaded("  {}", &[("OPENAI_BASE_URL", "http://vllm:8000/v1")]);
    assert_eq!(
        (keyless[0].base_url.as_str(), key(&keyless[0])),
        ("http://vllm:8000/v1", None)
    );
}

#[test]
fn a_key_may_be_in_a_file() {
    let folder = tempfile::tempdir().expect("a folder");
    let path = folder.path().join("key");
    fs::write(&path, "sk-in-file\n").expect("it can be written");
    let path = path.display().to_string();
    let all = loaded("  {}", &[("OPENAI_API_KEY_FILE", &path)]);
    assert_eq!(key(&all[0]), Some("sk-in-file"));
    let spec = "  providers: [{name: router, base_url: 'https://router.example/api/v1', api_key_env: ROUTER_KEY}]\n";
    let all = loaded(spec, &[("ROUTER_KEY_FILE", &path)]);
    assert_eq!(key(&all[0]), Some("sk-in-file"));
}

#[test]
fn the_file_may_list_several_providers() {
    let spec = "  providers:
    - {name: near, base_url: 'http://gpu-1:8080/v1/', models: [qwen3, 'llama*', fast: 'qwen3:8b']}
    - {name: router, type: openai, base_url: 'https://router.example/v1', api_key_env: ROUTER_KEY}
    - {name: claude, type: anthropic}
    - {name: openai}
    - {name: second, type: ollama, base_url: 'http://gpu-2:11434'}
";
    let variables = [
        ("ROUTER_KEY", "sk-r"),
        ("ANTHROPIC_API_KEY", "sk-a"),
        ("OPENAI_API_KEY", "sk-o"),
        ("OPENAI_BASE_URL", "http://elsewhere/v1"),
    ];
    let all = loaded(spec, &variables);
    let found: Vec<_> = all
        .iter()
        .map(|p| (p.name.as_str(), p.base_url.as_str(), key(p)))
        .collect();
    assert_eq!(
        found,
        [
            // A key is sent only to its own provider.
            ("near", "http://gpu-1:8080/v1", None),
            ("router", "https://router.example/v1", Some("sk-r")),
            ("claude", "https://api.anthropic.com", Some("sk-a")),
            ("openai", "http://elsewhere/v1", Some("sk-o")),
            ("second", "http://gpu-2:11434", None),
            ("anthropic", "https://api.anthropic.com", Some("sk-a")),
        ]
    );
    assert_eq!(all[0].models, ["qwen3", "llama*"]);
    assert_eq!(all[0].aliases["fast"], "qwen3:8b");
    assert_eq!(all[4].kind, ProviderKind::Ollama);
}

#[test]
fn apis_depend_on_the_type_unless_the_file_lists_them() {
    let spec = "  providers:
    - {name: openai}
    - {name: local, base_url: 'http://gpu-1:8080/v1'}
    - {name: claude, type: anthropic}
    - {name: vectors, base_url: 'http://gpu-2:8080/v1', apis: [embeddings, chat/completions]}
";
    let all = loaded(spec, &[]);
    let supports = |place: usize, api| all[place].apis.contains(&api);
    assert!(supports(0, ModelApi::Responses) && !supports(0, ModelApi::Messages));
    let is_expected = |api: &ModelApi| all[1].apis.contains(api) != api.is_ollama();
    assert!(ModelApi::ALL.iter().all(is_expected));
    assert!(supports(2, ModelApi::ChatCompletions) && !supports(2, ModelApi::Embeddings));
    assert_eq!(
        all[3].apis,
        [ModelApi::Embeddings, ModelApi::ChatCompletions]
    );
    let error = load("  providers: [{name: a, apis: [chat]}]\n", &[]).expect_err("no such API");
    assert!(
        error.contains("spec.providers.0.apis.0") && error.contains("chat/completions"),
        "{error}"
    );
}

#[test]
fn without_the_service_inference_no_keys_are_read() {
    let spec = "  services: {inference: false}\n  providers: [{name: a, api_key_env: NOT_SET}]\n";
    let settings = load(spec, &[("OPENAI_API_KEY_FILE", "/nowhere")]).expect("valid settings");
    assert_eq!(settings.providers.len(), 0);
}

#[test]
fn errors_about_providers_show_their_place_but_no_key() {
    let listed = |fields: &str| format!("  providers:\n    - {{name: a, {fields}}}\n");
    for (spec, variables, message) in [
        (
            listed("type: opena"),
            vec![],
            "runtime.yaml:5: spec.providers.0.type: unknown value; did you mean \"openai\"?",
        ),
        (
            listed("base_url: gpu-1"),
            vec![],
            "runtime.yaml:5: spec.providers.0.base_url: expected an http or https URL without user",
        ),
        (
            listed("base_url: 'http://a/v1?key=b'"),
            vec![],
            "runtime.yaml:5: spec.providers.0.base_url: expected a URL without a query",
        ),
        (
            listed("api_key: sk-canary"),
            vec![],
            "runtime.yaml:5: spec.providers.0.api_key: unknown key; did you mean \"api_key_env\"?",
        ),
        (
            listed("api_key_env: sk-canary"),
            vec![],
            "runtime.yaml:5: spec.providers.0.api_key_env: expected the name of a variable",
        ),
        (
            listed("headers_env: {Host: MY_KEY}"),
            vec![],
            "runtime.yaml:5: spec.providers.0.headers_env: \"Host\" is not the name of a header that can be added",
        ),
        (
            listed("api_key_env: MY_KEY"),
            vec![],
            "runtime.yaml:5: spec.providers.0.api_key_env: neither MY_KEY nor MY_KEY_FILE is set",
        ),
        (
            listed("models: [7]"),
            vec![],
            "runtime.yaml:5: spec.providers.0.models.0: expected the name of a model, or ALIAS: NAME",
        ),
        (
            "  providers: [{name: a}, {name: a}]\n".to_owned(),
            vec![],
            "runtime.yaml:4: spec.providers.1.name: the name \"a\" is already in use",
        ),
        (
            "  providers: [{name: echo}]\n".to_owned(),
            vec![],
            "runtime.yaml:4: spec.providers.0.name: the built-in provider has this name",
        ),
        (
            "  {}".to_owned(),
            vec![
                ("OPENAI_API_KEY", "sk-canary"),
                ("OPENAI_API_KEY_FILE", "/a"),
            ],
            "OPENAI_API_KEY: OPENAI_API_KEY_FILE is set too; unset one of them",
        ),
        (
            "  {}".to_owned(),
            vec![("OPENAI_API_KEY", "sk canary")],
            "OPENAI_API_KEY: expected a key of visible ASCII characters",
        ),
        (
            "  {}".to_owned(),
            vec![("ANTHROPIC_API_KEY_FILE", "/nowhere/key")],
            "ANTHROPIC_API_KEY_FILE: cannot read /nowhere/key",
        ),
        (
            "  {}".to_owned(),
            vec![("OPENAI_BASE_URL", "ftp://a")],
            "OPENAI_BASE_URL: expected an http or https URL without user",
        ),
    ] {
        let error = load(&spec, &variables).expect_err(message);
        assert!(error.starts_with(message), "{error}\n{message}");
        assert!(!error.contains("canary"), "{error}");
    }
}

#[test]
fn an_unusual_url_causes_a_warning() {
    let settings = load(
        "  {}",
        &[
            ("OPENAI_BASE_URL", "http://a:1"),
            ("ANTHROPIC_BASE_URL", "http://b:1/v1"),
        ],
    );
    let warnings = settings.expect("valid settings").warnings;
    assert_eq!(warnings.len(), 2, "{warnings:?}");
    assert!(warnings[0].contains("provider openai: base URL http://a:1"));
    assert!(warnings[1].contains("provider anthropic") && warnings[1].contains("remove /v1"));
}

#[test]
fn settings_and_variables_do_not_print_keys() {
    let variables = [("OPENAI_API_KEY", "sk-canary")];
    let settings = load("  {}", &variables).expect("valid settings");
    let environment = Environment::empty().with("OPENAI_API_KEY", "sk-canary");
    let printed = format!("{settings:?} {environment:?}");
    assert!(!printed.contains("canary"), "{printed}");
    assert!(printed.contains("OPENAI_API_KEY"));
}
