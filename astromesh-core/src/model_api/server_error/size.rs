//! Recognises errors which say that a request is too large for a server. No product has a status or a code for all its limits, so the
//! words decide. A wrong guess costs one more refusal, and a missed one costs the answer.

use hyper::StatusCode;

/// Parts of the messages by which model servers say that a request is too long, in lower case.
const TOO_LONG: [&str; 15] = [
    "context length",
    "context size",
    "context window",
    "context_length",
    "input length",
    "input token",
    "max length",
    "maximum context",
    "model length",
    "prompt length",
    "reduce the length",
    "token limit",
    "too large for model",
    "too long",
    "too many tokens",
];

/// Words that are about a size by themselves.
const TOO_LARGE: [&str; 3] = ["too large", "too big", "too_large"];

/// What servers limit.
const QUANTITIES: [&str; 10] = [
    "token",
    "context",
    "n_ctx",
    "length",
    "size",
    "bytes",
    "characters",
    "pixels",
    "image",
    "batch",
];

/// How they say that there is too much of it.
const EXCESSES: [&str; 14] = [
    "exceed",
    "overflow",
    "too many",
    "greater than max",
    "be greater than",
    "is greater than",
    "larger than",
    "longer than",
    "more than",
    "less than",
    "at most",
    "maximum",
    "<=",
    " > ",
];

/// Whether an error with this status and this text, in lower case, refuses a request because of its size.
pub(super) fn is_refused(status: StatusCode, text: &str) -> bool {
    let has_any = |parts: &[&str]| parts.iter().any(|part| text.contains(part));
    match status.as_u16() {
        413 => true,
        // These are about time or load, whatever their words.
        408 | 429 | 502..=504 | 524 | 529 => false,
        // A server that runs out of memory or time has failed, and other requests should avoid it.
        500.. if has_any(&["memory", "alloc", "deadline"]) => false,
        400.. => {
            is_too_long(text) || has_any(&TOO_LARGE) || has_any(&QUANTITIES) && has_any(&EXCESSES)
        }
        _ => false,
    }
}

/// Whether an error says that the running requests together have overfilled the context that they share. llama.cpp then ends all of them.
pub(super) fn is_context_full(text: &str) -> bool {
    text.contains("context size has been exceeded")
}

/// Whether a text in lower case says that the request is too long for the model.
pub(super) fn is_too_long(text: &str) -> bool {
    // Such as `Invalid 'tools[3].function.description': string too long`.
    let is_about_tool = text.contains("tools[");
    !is_about_tool && TOO_LONG.iter().any(|part| text.contains(part))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_size(status: u16, text: &str) -> bool {
        let status = StatusCode::from_u16(status).expect("a status");
        is_refused(status, &text.to_lowercase())
    }

    #[test]
    fn limits_are_recognised_in_any_words_and_status() {
        for (status, text) in [
            (
                400,
                "max_tokens=4000 cannot be greater than max_model_len=2048",
            ),
            (
                400,
                "'max_tokens' or 'max_completion_tokens' is too large: 4000",
            ),
            (400, "At most 1 image(s) may be provided in one prompt."),
            (
                400,
                "request (9000 tokens) exceeds the available context size (4096 tokens)",
            ),
            (
                500,
                "input (600 tokens) is too large to process. increase the physical batch size",
            ),
            (
                400,
                "max_tokens: 64000 > 8192, which is the maximum allowed number",
            ),
            (400, "`max_tokens` must be less than or equal to `8192`"),
            (422, "`inputs` tokens + `max_new_tokens` must be <= 4096"),
            (422, "batch size 64 > maximum allowed batch size 32"),
            (
                400,
                "The number of tokens to keep is greater than the n_ctx",
            ),
            (413, "<html>nginx</html>"),
        ] {
            assert!(is_size(status, text), "{status} {text}");
        }
    }

    #[test]
    fn other_errors_are_not_about_size() {
        for (status, text) in [
            (400, "temperature must be less than 2"),
            (400, "max_tokens must be at least 1"),
            (400, "the image is broken"),
            (429, "the limit of tokens is exceeded"),
            (
                500,
                "cannot allocate a buffer: its size exceeds the free memory",
            ),
            (504, "the request took too long"),
            (500, "context deadline exceeded"),
        ] {
            assert!(!is_size(status, text), "{status} {text}");
        }
    }
}
