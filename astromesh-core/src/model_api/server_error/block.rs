//! Recognises the verdict of a guardrail or a moderation. Errors quote prompts, tools and the names of models, so only the server's own
//! words count. The request is not compared with them: a prompt could then escape its block by quoting the verdict.

use serde_json::Value;

/// Guardrails and moderations name themselves with one of these in a code, a type or the name of a field.
const NAMES: [&str; 4] = ["guardrail", "policy", "content_filter", "flagged_input"];

/// The same in a message, as whole words.
const PHRASES: [&str; 13] = [
    "guardrail",
    "guardrails",
    "content filter",
    "content filtering",
    "content management policy",
    "content policy",
    "contentpolicyviolationerror",
    "moderation policy",
    "policy violation",
    "safety policy",
    "safety system",
    "usage policies",
    "usage policy",
];

/// The stems of what a guardrail does or finds.
const ACTIONS: [&str; 9] = [
    "against", "block", "denied", "detect", "filtered", "flagged", "interven", "reject", "violat",
];

/// The fields in which a server describes its error. Others may repeat the request.
const OWN_FIELDS: [&str; 6] = [
    "error",
    "message",
    "detail",
    "innererror",
    "metadata",
    "provider_specific_fields",
];

/// In a message of Pydantic, the request follows one of these.
const INPUT_MARKERS: [&str; 3] = ["'input':", "\"input\":", "input_value="];

/// Whether a code, a type or the name of a field stands for a verdict.
pub(super) fn is_verdict_name(name: &str) -> bool {
    let name = name.to_lowercase();
    NAMES.iter().any(|word| name.contains(word))
}

/// Whether an error, or one of its own fields, has a verdict.
pub(super) fn has_verdict(error: &Value) -> bool {
    find_verdict(error, is_verdict_message)
}

/// Whether a code, a type or the name of a field has a verdict, whatever the messages say.
pub(super) fn has_verdict_field(error: &Value) -> bool {
    find_verdict(error, |_| false)
}

fn find_verdict(error: &Value, is_verdict: fn(&str) -> bool) -> bool {
    match error {
        Value::String(message) => is_verdict(message),
        Value::Object(fields) => fields.iter().any(|(name, value)| match name.as_str() {
            "code" | "type" | "error_type" => value.as_str().is_some_and(is_verdict_name),
            name if OWN_FIELDS.contains(&name) => find_verdict(value, is_verdict),
            name => is_verdict_name(name) && !value.is_null(),
        }),
        _ => false,
    }
}

fn is_verdict_message(message: &str) -> bool {
    let message = message.to_lowercase();
    let input = INPUT_MARKERS
        .iter()
        .filter_map(|marker| message.find(marker))
        .min();
    let own = without_quotations(&message[..input.unwrap_or(message.len())]);
    // A colon may lead to the cause, or to input without quotation marks.
    if let Some((beginning, _)) = own.split_once(": ")
        && !ACTIONS.iter().any(|action| own.contains(action))
    {
        return has_phrase(beginning);
    }
    has_phrase(&own)
}

fn has_phrase(text: &str) -> bool {
    // A name such as `acme/guardrail-8b` stays one word.
    let words = text.split(|letter: char| !letter.is_alphanumeric() && !"/-_=".contains(letter));
    let words = format!(" {} ", words.collect::<Vec<_>>().join(" "));
    PHRASES
        .iter()
        .any(|phrase| words.contains(&format!(" {phrase} ")))
}

/// Removes what stands in quotation marks, except the message of an inner error: LiteLLM prints a guardrail's whole response.
fn without_quotations(message: &str) -> String {
    let (mut own, mut rest, mut last_quotation) = (String::new(), message, "");
    while let Some(start) = rest.find(['\'', '"', '`']) {
        let (before, mark) = (&rest[..start], &rest[start..=start]);
        own += before;
        rest = &rest[start + 1..];
        let is_apostrophe = before.ends_with(char::is_alphanumeric);
        if is_apostrophe {
            continue;
        }
        let is_end = |at: &usize| {
            !rest[..*at].ends_with('\\') && !rest[at + 1..].starts_with(char::is_alphanumeric)
        };
        let Some(end) = rest.match_indices(mark).map(|(at, _)| at).find(is_end) else {
            return own;
        };
        if before.trim() == ":" && OWN_FIELDS.contains(&last_quotation) {
            own += &rest[..end];
        }
        (last_quotation, rest) = (&rest[..end], &rest[end + 1..]);
    }
    own + rest
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #![proptest_config(ProptestConfig {
            rng_seed: proptest::test_runner::RngSeed::Fixed(1),
            ..ProptestConfig::default()
        })]

        #[test]
        fn no_text_hides_a_verdict_before_it(text in r#"['"`\\: aİé]{0,24}"#) {
            let message = format!("Blocked by a guardrail: {text}");
            prop_assert!(is_verdict_message(&message));
        }

        #[test]
        fn no_quoted_prompt_is_a_verdict(text in r#"['"`\\: aİé]{0,24}"#) {
            let prompt = Value::from(format!("{text} blocked by a guardrail {text}"));
            let message = format!("Cannot parse {prompt}");
            prop_assert!(!is_verdict_message(&message));
        }
    }
}
