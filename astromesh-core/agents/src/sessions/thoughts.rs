//! The thoughts of a model in its earlier answers. Some servers reject an answer that comes back without them, such as DeepSeek's, and
//! others reject the field.

use crate::run::history_message::HistoryMessage;
use crate::run::text::shorten;
use serde_json::{Map, Value, json as value};

/// The fields of a message that contain thoughts. The first one is demanded.
const FIELDS: [&str; 4] = [
    "reasoning_content",
    "reasoning",
    "reasoning_details",
    "thinking_blocks",
];

/// The fields of a message that are no thoughts.
const OTHER_FIELDS: [&str; 4] = ["role", "content", "tool_calls", "tool_call_id"];

/// What a server gets of the thoughts in earlier answers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum SentThoughts {
    /// The thoughts as the model sent them.
    #[default]
    AsReceived,
    /// Some with each answer. Another model may have given answers without.
    Everywhere,
    Nowhere,
}

impl SentThoughts {
    /// What to send after this rejection. `None` if it has another reason, or if everything was tried.
    pub(crate) fn after(self, rejection: &str) -> Option<Self> {
        let mut words = rejection.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
        match self {
            _ if !words.any(|word| FIELDS.contains(&word)) => None,
            Self::AsReceived => Some(Self::Everywhere),
            Self::Everywhere => Some(Self::Nowhere),
            Self::Nowhere => None,
        }
    }

    /// The message as the server gets it.
    pub(crate) fn apply(self, message: &HistoryMessage) -> HistoryMessage {
        if self == Self::AsReceived {
            return message.clone();
        }
        let Some(mut fields) = fields_of_answer(message) else {
            return message.clone();
        };
        if self == Self::Nowhere {
            fields.retain(|name, _| !FIELDS.contains(&name.as_str()));
        } else {
            let texts = FIELDS.iter().filter_map(|name| fields.get(*name)?.as_str());
            // An empty text counts as none.
            let text = value!(texts.chain([" "]).find(|text| !text.is_empty()));
            fields.insert(FIELDS[0].to_owned(), text);
        }
        HistoryMessage::new(&fields)
    }
}

/// The fields of a message, if it is an answer of the model.
fn fields_of_answer(message: &HistoryMessage) -> Option<Map<String, Value>> {
    let fields = message.parse::<Map<String, Value>>()?;
    (fields.get("role")? == "assistant").then_some(fields)
}

/// The message of a turn that has ended, with at most so many bytes of each text of thoughts. Thoughts in other forms may be signed, so they
/// are whole or missing.
pub(crate) fn with_short_thoughts(message: HistoryMessage, max_bytes: usize) -> HistoryMessage {
    let Some(mut fields) = fields_of_answer(&message) else {
        return message;
    };
    let is_short = |value: &Value| value.to_string().len() <= max_bytes;
    fields.retain(|name, value| match value {
        _ if OTHER_FIELDS.contains(&name.as_str()) => true,
        Value::String(text) => {
            *text = shorten(std::mem::take(text), max_bytes);
            true
        }
        other => is_short(other),
    });
    match fields.get_mut("content") {
        // Servers without a parser for thoughts leave them at the beginning of the text.
        Some(Value::String(text)) => {
            let parts = text.strip_prefix("<think>");
            if let Some((thoughts, rest)) = parts.and_then(|parts| parts.split_once("</think>")) {
                let thoughts = shorten(thoughts.to_owned(), max_bytes);
                *text = format!("<think>{thoughts}</think>{rest}");
            }
        }
        // Mistral's are a part of the content.
        Some(Value::Array(parts)) => {
            parts.retain(|part| part["type"] != "thinking" || is_short(part));
        }
        _ => {}
    }
    HistoryMessage::new(&fields)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn thoughts_in_any_place_become_short_and_answers_stay() {
        let long = "hm ".repeat(100);
        let short = shorten(long.clone(), 50);
        let part = |kind: &str, text: &str| value!({"type": kind, kind: text});
        for (fields, expected) in [
            (
                value!({"content": long, "reasoning": long, "reasoning_details": [long]}),
                value!({"content": long, "reasoning": short}),
            ),
            (
                value!({"content": format!("<think>{long}</think>Yes.")}),
                value!({"content": format!("<think>{short}</think>Yes.")}),
            ),
            (
                value!({"content": [part("thinking", &long), part("text", &long)]}),
                value!({"content": [part("text", &long)]}),
            ),
            (
                value!({"content": "", "tool_calls": [long], "signature": "s"}),
                value!({"content": "", "tool_calls": [long], "signature": "s"}),
            ),
        ] {
            let [message, expected] = [fields, expected].map(|mut fields| {
                fields["role"] = "assistant".into();
                fields
            });
            let message = with_short_thoughts(HistoryMessage::new(&message), 50);
            assert_eq!(message.parse::<Value>(), Some(expected));
        }
        let question = HistoryMessage::text("user", &format!("<think>{long}</think>"));
        let kept = with_short_thoughts(question.clone(), 50);
        assert_eq!(kept.parse::<Value>(), question.parse::<Value>());
    }
}
