//! Nodes with model providers, and the settings of these providers.

use super::{adapt_to_test, keep_until_the_test_ends};
use astromesh_core::config::settings::{Environment, Flags, Settings};
use astromeshd::Daemon;
use lab::servers::raw::Mock;
use tempfile::TempDir;

/// Settings from a file with `spec` and these environment variables, on a free port of 127.0.0.1.
pub(crate) fn settings(name: &str, spec: &str, variables: &[(&str, &str)]) -> Settings {
    let folder = TempDir::new().unwrap();
    let path = folder.path().join("runtime.yaml");
    let spec = spec.trim().replace('\n', "\n  ");
    let text = format!(
        "apiVersion: astromesh/v1\nkind: RuntimeConfig\nmetadata: {{name: test}}\nspec:\n  {spec}\n"
    );
    std::fs::write(&path, text).unwrap();
    let flags = Flags {
        config: Some(path),
        ..Flags::default()
    };
    let named = Environment::empty().with("ASTROMESH_NODE_NAME", name);
    let environment = variables
        .iter()
        .fold(named, |all, (name, value)| all.with(name, value));
    let mut settings = Settings::load(&flags, &environment).unwrap();
    adapt_to_test(&mut settings, name, &spec);
    keep_until_the_test_ends(folder);
    settings
}

/// A node with these providers in YAML and these environment variables.
pub(crate) async fn node(providers: &[String], variables: &[(&str, &str)]) -> Daemon {
    node_with("defaults: {echo: false}", providers, variables).await
}

/// Like `node`, with more settings in `spec`.
pub(crate) async fn node_with(
    spec: &str,
    providers: &[String],
    variables: &[(&str, &str)],
) -> Daemon {
    let spec = format!("{spec}\nproviders: [{}]", providers.join(", "));
    Daemon::start(settings("solo", &spec, variables))
        .await
        .unwrap()
}

/// An OpenAI provider in YAML. The variable `KEY` contains its API key.
pub(crate) fn openai(name: &str, mock: &Mock) -> String {
    format!(
        "{{name: {name}, base_url: 'http://{}/v1', api_key_env: KEY}}",
        mock.address
    )
}

/// An Anthropic provider in YAML, with the same key.
pub(crate) fn anthropic(name: &str, mock: &Mock) -> String {
    format!(
        "{{name: {name}, type: anthropic, base_url: 'http://{}', api_key_env: KEY}}",
        mock.address
    )
}

pub(crate) const KEY: (&str, &str) = ("KEY", "sk-canary-7f3a");
