//! Features of the Python Astromesh (release 0.40) that this daemon does not offer.
//!
//! A file that uses one is refused: an agent that ran without its guardrails or its permissions would not be the one that its author
//! described. The error names all of them at once, because such files have several.

use crate::config::config_file::ConfigFile;
use crate::config::error::ConfigError;
use figment::value::Value;

const OWN_SERVER: &str = "run the agent as a server of your own, with spec.http.url";
const ONE_MODEL: &str =
    "name one model in spec.model.primary, for which the mesh chooses a server and fails over";
const OF_PROVIDER: &str = "set this in spec.providers of an inference node";
const AS_PARAMETER: &str = "move it into spec.model.primary.parameters";

/// Keys below `spec`, each with its feature and with what to use instead.
const KEYS: [(&str, &str, &str); 28] = [
    (
        "memory",
        "memory settings for one agent",
        "the node keeps the history of each session, also in Redis with spec.memory of runtime.yaml",
    ),
    ("guardrails", "guardrails", OWN_SERVER),
    (
        "chain",
        "chains",
        "an agent can call others as tools at /mcp",
    ),
    (
        "permissions",
        "permissions",
        "an agent can call only the tools in spec.tools",
    ),
    (
        "knowledge",
        "retrieval",
        "give the agent its documents by a tool, such as an MCP server",
    ),
    (
        "output_schema",
        "output schemas",
        "set response_format in the request or in spec.model.primary.parameters",
    ),
    ("program", "programs", OWN_SERVER),
    (
        "observability",
        "tracing for one agent",
        "set OTEL_EXPORTER_OTLP_ENDPOINT for the node",
    ),
    ("identity.avatar", "avatars", "remove the key"),
    ("model.fallback", "fallback models", ONE_MODEL),
    ("model.extra", "further models", ONE_MODEL),
    ("model.default", "lists of candidate models", ONE_MODEL),
    ("model.roles", "models for roles", ONE_MODEL),
    ("model.routing", "routing strategies", ONE_MODEL),
    (
        "model.primary.source",
        "sources of models",
        "name a provider in spec.model.primary.provider",
    ),
    (
        "model.primary.providerRef",
        "references to providers",
        "name a provider in spec.model.primary.provider",
    ),
    (
        "model.primary.endpoint_name",
        "endpoints for one agent",
        OF_PROVIDER,
    ),
    ("model.primary.api_key", "keys for one agent", OF_PROVIDER),
    (
        "model.primary.api_key_env",
        "keys for one agent",
        OF_PROVIDER,
    ),
    ("model.primary.contract", "contracts", OWN_SERVER),
    ("model.primary.invalid_policy", "contracts", OWN_SERVER),
    (
        "model.primary.max_retries",
        "retries for one agent",
        "the mesh retries within its retry budget",
    ),
    (
        "model.primary.timeout",
        "timeouts for one call",
        "set spec.orchestration.timeout_seconds",
    ),
    ("model.primary.temperature", "this short form", AS_PARAMETER),
    ("model.primary.max_tokens", "this short form", AS_PARAMETER),
    (
        "orchestration.timeout",
        "this name",
        "rename it to timeout_seconds",
    ),
    ("orchestration.narrate", "narrated programs", OWN_SERVER),
    (
        "orchestration.max_repairs",
        "repairs of programs",
        OWN_SERVER,
    ),
];

const PATTERNS: [&str; 5] = [
    "pipeline",
    "parallel_fan_out",
    "supervisor",
    "swarm",
    "glyph",
];

/// Types of tools, each with what to use instead.
const TOOL_TYPES: [(&str, &str); 3] = [
    (
        "builtin",
        "datetime_now and http_request are built in, and need no type",
    ),
    ("agent", "add /mcp of a node as a tool of the type mcp"),
    ("client", "give the tool a url"),
];

/// Fails if the file uses such features.
pub(super) fn check(file: &ConfigFile) -> Result<(), ConfigError> {
    let mut found = Vec::new();
    for (key, feature, instead) in KEYS {
        let key = format!("spec.{key}");
        if file.get(&key).is_some() {
            found.push((key, format!("{feature} ({instead})")));
        }
    }
    let key = "spec.orchestration.pattern";
    if let Some(pattern) = file.get(key).and_then(Value::into_string)
        && PATTERNS.contains(&pattern.as_str())
    {
        let feature = format!("the pattern {pattern} (use react or plan_and_execute)");
        found.push((key.to_owned(), feature));
    }
    let tools = file.get("spec.tools").and_then(Value::into_array);
    let tools = tools.unwrap_or_default();
    for (kind, instead) in TOOL_TYPES {
        let has_type = |tool: &Value| tool.find_ref("type").and_then(Value::as_str) == Some(kind);
        if let Some(index) = tools.iter().position(has_type) {
            let feature = format!("tools of the type {kind} ({instead})");
            found.push((format!("spec.tools.{index}.type"), feature));
        }
    }
    let [(key, feature), others @ ..] = &found[..] else {
        return Ok(());
    };
    let mut reason =
        format!("a feature of the Python Astromesh that this daemon does not offer: {feature}");
    for (key, feature) in others {
        reason += &format!("; nor {key}: {feature}");
    }
    Err(file.error(key, reason))
}
