//! The numbers in the `options` of a request to Ollama. It ignores their fractions, and Home Assistant writes `8192.0`.

use serde_json::Value;

/// The `num_ctx` of a request. A negative number counts too, because Ollama then loads the model with its smallest window.
pub(crate) fn window(options: &Value) -> Option<u64> {
    Some(options["num_ctx"].as_f64()? as u64)
}

/// The most tokens of the answer. A negative number means no limit.
pub(crate) fn token_limit(options: &Value) -> Option<u64> {
    let limit = options["num_predict"].as_f64()?;
    (limit >= 0.0).then_some(limit as u64)
}
