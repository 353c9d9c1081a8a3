use super::*;
use ModelApi::{ChatCompletions, Messages, Responses};
use hyper::header::{CONTENT_TYPE, HeaderValue};

fn reader(text: Option<TextAnswer>) -> AnswerReader {
    let kind = HeaderValue::from_static("text/event-stream");
    AnswerReader::new(&HeaderMap::from_iter([(CONTENT_TYPE, kind)]), text)
}

/// Checks the outcome of a stream with these events, in parts of each length.
#[track_caller]
fn assert_outcome(text: Option<TextAnswer>, events: &[&str], expected: &str) {
    let stream = format!("data: {}", events.join("\r\n\r\ndata:"));
    for length in 1..=stream.len() {
        let mut reader = reader(text);
        for part in stream.as_bytes().chunks(length) {
            reader.read(&Bytes::copy_from_slice(part));
        }
        reader.end();
        let found = format!("{:?}", reader.outcome());
        assert!(found.starts_with(expected), "{found} in parts of {length}");
    }
}

#[test]
fn a_completion_needs_a_reason_for_each_choice_or_the_last_event() {
    let text = Some(TextAnswer {
        api: ChatCompletions,
        choices: 2,
    });
    let first = r#"{"choices":[{"finish_reason" : "stop"}]}"#;
    assert_outcome(text, &[first, first], "CutOff");
    assert_outcome(
        text,
        &[first, r#"{"choices":[{"index":1,"finish_reason":""}]}"#],
        "CutOff",
    );
    assert_outcome(
        text,
        &[
            first,
            r#"{"choices":[{"index":1,"finish_reason":"length"}]}"#,
        ],
        "Complete",
    );
    assert_outcome(
        text,
        &[r#"{"choices":[{"text":"data: [DONE]"}]}"#],
        "CutOff",
    );
    assert_outcome(text, &["{}\ndata: [DONE]"], "Complete");
    assert_outcome(
        text,
        &["{\"error\":\ndata: \"no\"}", "{}", "[DONE]"],
        "Failed",
    );
}

#[test]
fn only_the_last_event_of_an_unknown_form_counts() {
    let error = r#"{"error":{"message":"it took too long"}}"#;
    assert_outcome(None, &[error, "[DONE]"], "Failed");
    assert_outcome(None, &[r#"{"detail":"the run has failed"}"#], "Failed");
    assert_outcome(None, &[r#"{"type":"response.failed"}"#], "Failed");
    assert_outcome(
        None,
        &[
            r#"{"choices":[{"finish_reason":"abort"}]}"#,
            r#"{"usage":{}}"#,
        ],
        "Aborted",
    );
    assert_outcome(None, &[error, r#"{"answer":"yes"}"#], "Complete");
    assert_outcome(
        None,
        &[r#"{"type":"tool","error":"a step failed"}"#],
        "Complete",
    );
    assert_outcome(None, &[r#"{"jsonrpc":"2.0","error":{}}"#], "Complete");
}

#[test]
fn signs_of_life_and_progress_reports_are_no_output() {
    for (api, events, expected) in [
        (ChatCompletions, ": ping\n\n", false),
        (ChatCompletions, ": ping\n\ndata: {}\n\n", true),
        (ChatCompletions, "data: {\"prompt_progress\":{}}\n\n", false),
        (
            ChatCompletions,
            "data: {\"prompt_progress\":{}}\n\ndata: {}\n\n",
            true,
        ),
        (ChatCompletions, "data: {\"error\":{}}\n\n", false),
        (Messages, "data: {\"type\":\"message_start\"}\n\n", false),
        (
            Messages,
            "data: {\"type\":\"content_block_delta\"}\n\n",
            true,
        ),
    ] {
        assert_eq!(
            reader(Some(TextAnswer::of(api))).read(&events.into()),
            expected,
            "{events}"
        );
    }
}

#[test]
fn an_event_that_is_too_long_to_be_read_ends_an_answer_only_by_its_type() {
    for (kind, end, is_complete) in [
        ("response.completed", "\"}\n\n", true),
        ("response.completed", "", false),
        ("partial_image", "\"}\n\n", false),
    ] {
        let mut reader = reader(Some(TextAnswer::of(Responses)));
        reader.read(
            &format!(
                "event: {kind}\ndata: {{\"a\":\"{}",
                "x".repeat(MAX_HELD_BYTES)
            )
            .into(),
        );
        reader.read(&end.into());
        reader.end();
        assert_eq!(
            *reader.outcome() == AnswerOutcome::Complete,
            is_complete,
            "{kind} {end:?}"
        );
    }
}

#[test]
fn the_role_alone_is_no_output() {
    for (content, is_output) in [("", false), ("Hi", true)] {
        let event =
            serde_json::json!({"choices": [{"delta": {"role": "assistant", "content": content}}]});
        let part = format!("data: {event}\n\n").into();
        assert_eq!(
            reader(Some(TextAnswer::of(ChatCompletions))).read(&part),
            is_output
        );
    }
}

#[test]
fn a_stream_of_llama_cpp_has_a_last_event_for_each_prompt() {
    let text = |choices| {
        Some(TextAnswer {
            api: ModelApi::LlamaCompletion,
            choices,
        })
    };
    let token = r#"{"content":"\"stop\":true","stop": false}"#;
    let (last, selected) = (r#"{"content":"","stop":true}"#, r#"{"timings/prompt_n":3}"#);
    assert_outcome(text(1), &[token], "CutOff");
    assert_outcome(text(1), &[token, selected], "Complete");
    assert_outcome(text(2), &[token, last, token], "CutOff");
    assert_outcome(text(2), &[token, last, last], "Complete");
    assert_outcome(text(1), &[r#"{"error":{"code":400}}"#], "Refused");
}

#[test]
fn a_message_that_stops_without_a_reason_is_aborted() {
    let delta =
        |reason| format!(r#"{{"type":"message_delta","delta":{{"stop_reason":{reason}}}}}"#);
    let (none, reason, stop) = (
        delta("null"),
        delta("\"end_turn\""),
        r#"{"type":"message_stop"}"#,
    );
    let text = Some(TextAnswer::of(Messages));
    assert_outcome(text, &[&none, stop], "Aborted");
    assert_outcome(text, &[&none, &reason, &none, stop], "Complete");
}
