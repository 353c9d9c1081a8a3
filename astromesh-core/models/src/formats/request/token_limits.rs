//! The fields of a request that limit the tokens of its answer.

use astromesh_core::json_object::JsonObject;
use serde_json::Value;

const LIMITS: [&str; 4] = [
    "max_tokens",
    "max_completion_tokens",
    "max_output_tokens",
    "n_predict",
];

/// The most tokens that the answer may have.
pub(crate) fn lowest_limit(fields: &JsonObject<'_>) -> Option<usize> {
    let limits = LIMITS.iter().filter_map(|name| fields.value(name).as_u64());
    let lowest = limits.chain(num_predict(&fields.value("options"))).min()?;
    usize::try_from(lowest).ok()
}

/// The limit in the `options` of a request to Ollama, which ignores a fraction. A negative number means no limit.
pub(crate) fn num_predict(options: &Value) -> Option<u64> {
    let limit = options["num_predict"].as_f64()?;
    (limit >= 0.0).then_some(limit as u64)
}

/// Lowers the limits of a request by the tokens that the client has. They may be lowered by an `estimate` already.
pub(crate) fn lower_limits(fields: &mut JsonObject<'_>, estimate: usize, tokens: usize) {
    for name in LIMITS {
        if let Some(left) = fields.value(name).as_u64() {
            let all = left.saturating_add(estimate as u64);
            fields.set(name, &all.saturating_sub(tokens as u64).max(1));
        }
    }
}
