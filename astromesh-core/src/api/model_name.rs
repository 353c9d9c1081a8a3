//! The names of models, as Ollama compares them.

/// Whether two names mean the same model of Ollama.
pub fn is_same_model(one: &str, other: &str) -> bool {
    short_name(one) == short_name(other)
}

/// The usual tag is `latest`, and upper and lower case are the same.
pub(super) fn short_name(name: &str) -> String {
    let name = name.strip_suffix(":latest").unwrap_or(name);
    name.to_ascii_lowercase()
}
