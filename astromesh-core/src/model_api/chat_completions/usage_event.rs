//! The event with the numbers of tokens, which ends a stream if its request has `stream_options.include_usage`.

use crate::json_tree;
use crate::model_api::markers::Markers;
use crate::streams::event_splitter::Delimiter;
use crate::streams::sse::Parser;
use hyper::body::Bytes;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value, json};
use std::sync::LazyLock;

/// These whole events without the one that has only the number of tokens.
pub fn without_usage(events: Bytes) -> Bytes {
    static USAGE: LazyLock<Markers> = LazyLock::new(|| Markers::new(&["\"usage\""]));
    if !USAGE.are_in(&events) {
        return events;
    }
    let mut kept = Vec::with_capacity(events.len());
    let mut last_start = 0;
    for event in Delimiter::EmptyLine.split(&events) {
        if !USAGE.are_in(event) || !is_usage(event) {
            last_start = kept.len();
            kept.extend_from_slice(event);
            continue;
        }
        let mut usage = fields_of(event).unwrap_or_default();
        // llama.cpp reports its speed in the last event, which would have been the one before.
        let Some(timings) = usage.remove("timings") else {
            continue;
        };
        let mut last = if let Some(last) = fields_of(&kept[last_start..]) {
            kept.truncate(last_start);
            last
        } else {
            // That one has been sent. Clients without the option expect a choice in each event.
            usage.remove("usage");
            usage["choices"] = json!([{"index": 0, "delta": {}, "finish_reason": null}]);
            usage
        };
        last.insert("timings".to_owned(), timings);
        kept.extend_from_slice(format!("data: {}\n\n", Value::from(last)).as_bytes());
    }
    kept.into()
}

fn fields_of(event: &[u8]) -> Option<Map<String, Value>> {
    parse_data(event)
}

fn parse_data<T: DeserializeOwned>(event: &[u8]) -> Option<T> {
    // The last event of a stream may lack its empty line.
    let event = [event.trim_ascii(), b"\n\n"].concat();
    let event = Parser::default().take(&event).ok()?.pop()?;
    json_tree::parse(event.data.as_bytes()).ok()
}

fn is_usage(event: &[u8]) -> bool {
    #[derive(Deserialize)]
    struct Chunk {
        choices: Vec<Value>,
        usage: Map<String, Value>,
    }
    let chunk = parse_data::<Chunk>(event);
    chunk.is_some_and(|chunk| chunk.choices.is_empty() && !chunk.usage.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_timings_of_llama_cpp_stay_in_the_stream() {
        let finish = "data: {\"choices\":[{\"finish_reason\":\"stop\"}]}\n\n";
        let usage = "data: {\"choices\":[],\"usage\":{\"total_tokens\":3},\"timings\":{\"predicted_n\":2}}\n\n";
        for (before, choice) in [
            (finish, json!({"finish_reason": "stop"})),
            ("", json!({"index": 0, "delta": {}, "finish_reason": null})),
        ] {
            let events = without_usage(format!("{before}{usage}data: [DONE]\n\n").into());
            let last = events.strip_suffix(b"data: [DONE]\n\n").and_then(fields_of);
            assert_eq!(
                Value::from(last),
                json!({"choices": [choice], "timings": {"predicted_n": 2}})
            );
        }
    }

    #[test]
    fn only_the_event_that_was_not_wanted_is_removed() {
        let text = r#"data: {"choices":[{"delta":{"content":"usage"}}],"usage":null}"#;
        let last = r#"data: {"choices":[{"delta":{}}],"usage":{"prompt_tokens":1}}"#;
        let first = r#"data: {"choices":[],"prompt_filter_results":[]}"#;
        let usage = r#"data: {"choices":[],"usage":{"prompt_tokens":1}}"#;
        for end in ["\n\n", "\r\n\r\n"] {
            let join = |events: &[&str]| events.join(end) + end;
            let all = join(&[first, text, last, usage, "data: [DONE]"]);
            let kept = join(&[first, text, last, "data: [DONE]"]);
            assert_eq!(without_usage(all.into()), kept);
        }
    }
}
