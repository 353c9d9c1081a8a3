//! The reason in the error response of another program.

use crate::json_tree;
use serde::Deserialize;
use serde_json::Value;

/// The longest reason.
const MAX_CHARS: usize = 1_000;

/// Where errors have their message: ours and FastAPI's, OpenAI's and Anthropic's, Ollama's, and those of many web frameworks.
const PLACES: [&str; 4] = ["/detail", "/error/message", "/error", "/message"];

/// Returns the message in the body of an error, or else the beginning of the body. The text is not escaped.
pub fn error_reason(body: &[u8]) -> String {
    let json = json_tree::outline_lossy(body).unwrap_or_default();
    let mut places = PLACES.iter();
    let message = places.find_map(|place| Some(json.pointer(place)?.as_str()?.to_owned()));
    let message = message.or_else(|| invalid_fields(&json["detail"]));
    let message = message.or_else(|| leading_message(body));
    let message = message.unwrap_or_else(|| String::from_utf8_lossy(body).into_owned());
    message.trim().chars().take(MAX_CHARS).collect()
}

/// The message of a truncated error. The steps of a run may follow it,
/// and their texts are not for the views of operators.
fn leading_message(body: &[u8]) -> Option<String> {
    const BEGINNINGS: [&[u8]; 2] = [br#"{"detail":"#, br#"{"error":{"message":"#];
    let rest = BEGINNINGS
        .iter()
        .find_map(|beginning| body.strip_prefix(*beginning))?;
    String::deserialize(&mut serde_json::Deserializer::from_slice(rest)).ok()
}

/// FastAPI lists each invalid field with its place, and repeats the whole request in each item.
fn invalid_fields(detail: &Value) -> Option<String> {
    let describe = |field: &Value| {
        let steps = field["loc"].as_array()?.iter();
        let steps = steps.map(|step| {
            step.as_str()
                .map_or_else(|| step.to_string(), str::to_owned)
        });
        let place = steps.collect::<Vec<_>>().join(".");
        Some(format!("{place}: {}", field["msg"].as_str()?))
    };
    let fields: Option<Vec<_>> = detail.as_array()?.iter().map(describe).collect();
    Some(fields?.join("; ")).filter(|text| !text.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_reason_is_found_in_each_format() {
        for (body, reason) in [
            (r#"{"detail":"no"}"#, "no"),
            (r#"{"error":{"message":"no","type":"t"}}"#, "no"),
            (r#"{"error":"no"}"#, "no"),
            (r#"{"detail":"no","steps":[{"argu"#, "no"),
            (r#"{"error":{"message":"no","steps":[{"argu"#, "no"),
            (r#"{"message":"no"}"#, "no"),
            (
                r#"{"detail":[{"loc":["body","user"],"msg":"Field required","input":{}},{"loc":["a",0],"msg":"b"}]}"#,
                "body.user: Field required; a.0: b",
            ),
            (r#"{"detail":{"code":7}}"#, r#"{"detail":{"code":7}}"#),
            ("Internal Server Error\n", "Internal Server Error"),
            ("", ""),
        ] {
            assert_eq!(error_reason(body.as_bytes()), reason);
        }
        assert_eq!(
            error_reason("é".repeat(5_000).as_bytes()),
            "é".repeat(MAX_CHARS)
        );
    }
}
