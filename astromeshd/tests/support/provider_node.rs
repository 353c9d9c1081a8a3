//! Nodes with model providers, and the settings of these providers.

use super::TestNode;
use astromeshd::Daemon;
use lab::servers::raw::Mock;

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
    let node = TestNode::new("solo").spec(spec).providers(providers);
    node.variables(variables).default_stop_delay().start().await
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
