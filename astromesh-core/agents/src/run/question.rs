//! The question of a run, as its model gets it and as a session keeps it.
//!
//! Pictures, sounds, videos and files reach the model as parts of the message. As text, a photo would be a million tokens. A session keeps
//! a note in place of each: it would be full after one photo, and nodes of all releases read text.

use crate::run::history_message::HistoryMessage;
use astromesh_core::api::RunRequest;
use astromesh_core::json_tree;
use serde::Serialize;
use serde_json::value::RawValue;
use serde_json::{Value, json as value};

/// The parts of messages that are not text, by their types: those of Chat Completions, and of Responses if they begin with `input_`.
const ATTACHMENTS: [(&str, &str); 7] = [
    ("image_url", "picture"),
    ("input_image", "picture"),
    ("input_audio", "sound"),
    ("audio_url", "sound"),
    ("video_url", "video"),
    ("file", "file"),
    ("input_file", "file"),
];

/// Where such a part has its content. Other JSON can have the same types.
const CONTENTS: [&str; 10] = [
    "/image_url",
    "/image_url/url",
    "/input_audio/data",
    "/audio_url/url",
    "/video_url/url",
    "/file/file_data",
    "/file/file_id",
    "/file_data",
    "/file_id",
    "/file_url",
];

/// Ends a text whose pictures and files are missing. Without it, models invent their contents.
const MISSING: &str = "\n\n(These pictures and files are not available any more.)";

/// The query of a chat that ends with an answer, as after the button Continue. With the user's
/// message as its query, an agent would act on that message again.
pub(crate) const CONTINUE: &str = "Continue your last answer from where it ends. Do not repeat what you have already said or done.";

/// A question with its context.
#[derive(Debug)]
pub(crate) struct Question {
    /// The system messages of a chat.
    pub(crate) instructions: String,
    /// The same, once the model has rejected them in that role.
    inlined_instructions: String,
    /// What the user of a chat has written between the last answer and the query.
    pub(crate) unanswered: String,
    /// Whether it only asks for the rest of the last answer, and means nothing without that turn.
    pub(crate) continues: bool,
    /// The parts of the query.
    query: Vec<Value>,
    /// The text after it, with a note in place of each attachment.
    context: String,
    /// The attachments of the context, which are those of earlier messages.
    earlier: Vec<Value>,
    /// Whether the model rejects them.
    pub(crate) lacks_earlier: bool,
}

impl Question {
    /// The question of a request. `parts` are those of its query if that is more than text.
    pub(crate) fn new(request: &RunRequest, parts: Vec<Value>) -> Self {
        let context = request.context.as_deref().map(take_attachments);
        let (context, earlier) = context.unwrap_or_default();
        Self {
            instructions: String::new(),
            inlined_instructions: String::new(),
            unanswered: String::new(),
            continues: request.query == CONTINUE,
            query: match parts.is_empty() {
                true => vec![text_part(&request.query)],
                false => parts.into_iter().map(for_chat_completions).collect(),
            },
            context,
            earlier,
            lacks_earlier: false,
        }
    }

    /// Sets the attachments of the earlier messages of a chat, which has no other context.
    pub(crate) fn set_earlier(&mut self, attachments: Vec<Value>) {
        if !attachments.is_empty() {
            self.context = format!("\n\nFrom earlier messages:\n{}", text(&attachments));
        }
        self.earlier = attachments;
    }

    /// The message for the model, with this text at its end.
    pub(crate) fn message(&self, end: &str) -> HistoryMessage {
        #[derive(Serialize)]
        struct Message<'a> {
            role: &'a str,
            content: Vec<&'a Value>,
        }
        let missing = if self.lacks_earlier { MISSING } else { "" };
        let more = [&self.context, missing, end].concat();
        let mut before = self.inlined_instructions.clone();
        if !before.is_empty() {
            before.push_str("\n\n");
        }
        if !self.has_attachments() && self.earlier.is_empty() {
            return HistoryMessage::text("user", &(before + &text(&self.query) + &more));
        }
        let before = (!before.is_empty()).then(|| text_part(&before));
        let more = (!more.is_empty()).then(|| text_part(&more));
        let content = before
            .iter()
            .chain(&self.query)
            .chain(&more)
            .chain(&self.earlier);
        HistoryMessage::new(&Message {
            role: "user",
            content: content.collect(),
        })
    }

    /// The message that a session keeps.
    pub(crate) fn without_attachments(&self) -> HistoryMessage {
        let is_whole = !self.has_attachments() && !self.lacks_earlier && self.earlier.is_empty();
        let missing = if is_whole { "" } else { MISSING };
        HistoryMessage::text("user", &(text(&self.query) + &self.context + missing))
    }

    /// Whether the query itself is more than text.
    pub(crate) fn has_attachments(&self) -> bool {
        !self.query.iter().all(is_text)
    }

    /// Moves the system messages of a chat before the query, for a model without that role. Returns whether there were any.
    pub(crate) fn inline_instructions(&mut self) -> bool {
        if self.instructions.is_empty() {
            return false;
        }
        self.inlined_instructions = std::mem::take(&mut self.instructions);
        true
    }

    /// Leaves out the attachments of earlier messages. Returns whether there were any.
    pub(crate) fn leave_out_earlier(&mut self) -> bool {
        let had_earlier = !std::mem::take(&mut self.earlier).is_empty();
        self.lacks_earlier |= had_earlier;
        had_earlier
    }
}

/// The text of a query, with a note in place of each attachment.
pub(crate) fn text(parts: &[Value]) -> String {
    let texts = parts.iter().map(|part| match part["text"].as_str() {
        Some(text) => text.to_owned(),
        None => note(part),
    });
    texts.collect::<Vec<_>>().join("\n")
}

/// Whether a part of a message is only text.
pub(crate) fn is_text(part: &Value) -> bool {
    part["text"].is_string()
}

/// What is in the place of an attachment for which a run has no room.
pub(crate) const TOO_MANY: &str =
    "[a picture or file that is left out, because the conversation is too long]";

/// Calls `visit` for each attachment in the JSON of messages, the oldest first.
pub(crate) fn for_each_attachment(json: &mut Value, visit: &mut impl FnMut(&mut Value)) {
    let has_content = |json: &Value| {
        let contents = CONTENTS.iter().filter_map(|path| json.pointer(path));
        contents.into_iter().any(Value::is_string)
    };
    if kind(json).is_some() && has_content(json) {
        return visit(json);
    }
    match json {
        Value::Array(items) => {
            let items = items.iter_mut();
            items.for_each(|item| for_each_attachment(item, visit));
        }
        Value::Object(fields) => {
            let fields = fields.values_mut();
            fields.for_each(|field| for_each_attachment(field, visit));
        }
        _ => {}
    }
}

/// Puts a note in place of each attachment, and returns the attachments.
pub(crate) fn replace_attachments(json: &mut Value) -> Vec<Value> {
    let mut attachments = Vec::new();
    for_each_attachment(json, &mut |part| {
        let note = text_part(&note(part));
        attachments.push(for_chat_completions(std::mem::replace(part, note)));
    });
    attachments
}

/// What takes the place of an attachment.
fn note(attachment: &Value) -> String {
    format!("[{}]", kind(attachment).unwrap_or("file"))
}

fn text_part(text: &str) -> Value {
    value!({"type": "text", "text": text})
}

fn kind(part: &Value) -> Option<&'static str> {
    let name = part.get("type")?.as_str()?;
    let attachment = ATTACHMENTS.iter().find(|(known, _)| *known == name);
    attachment.map(|(_, kind)| *kind)
}

/// The text for a context, and its attachments.
fn take_attachments(context: &RawValue) -> (String, Vec<Value>) {
    const HEADER: &str = "\n\nContext, as JSON:\n";
    let mut attachments = Vec::new();
    // Few contexts have any, and the others need not be parsed.
    if ATTACHMENTS
        .iter()
        .any(|(name, _)| context.get().contains(name))
    {
        let mut json: Value = json_tree::parse(context.get().as_bytes()).unwrap_or_default();
        attachments = replace_attachments(&mut json);
        if !attachments.is_empty() {
            return (format!("{HEADER}{json}"), attachments);
        }
    }
    (format!("{HEADER}{context}"), attachments)
}

/// A part as Chat Completions has it.
fn for_chat_completions(mut part: Value) -> Value {
    match part["type"].as_str() {
        Some("input_text") => part["type"] = "text".into(),
        Some("input_image") if part["image_url"].is_string() => {
            let url = value!({ "url": part["image_url"].take() });
            part = value!({"type": "image_url", "image_url": url});
        }
        Some("input_file") => {
            if let Some(fields) = part.as_object_mut() {
                fields.remove("type");
            }
            part = value!({"type": "file", "file": part});
        }
        _ => {}
    }
    part
}

#[cfg(test)]
mod tests {
    use super::*;

    fn question(context: &Value) -> Question {
        let request = value!({"query": "What is new?", "context": context});
        let request = serde_json::from_value(request).expect("a request");
        Question::new(&request, Vec::new())
    }

    fn content(message: &HistoryMessage) -> Value {
        let message: Value = message.parse().expect("a message");
        message["content"].clone()
    }

    #[test]
    fn only_attachments_are_taken_out_of_a_context() {
        let listing =
            value!([{"type": "file", "name": "a.txt"}, {"type": "file", "file": {"size": 7}}]);
        for context in [listing, value!({"image_url": "a"}), value!("file")] {
            let question = question(&context);
            let expected = format!("What is new?\n\nContext, as JSON:\n{context}");
            assert_eq!(content(&question.message("")), expected);
            assert_eq!(content(&question.without_attachments()), expected);
        }
        let sound =
            value!({"type": "input_audio", "input_audio": {"data": "UklGRg", "format": "wav"}});
        let page = value!({"type": "input_file", "file_data": "JVBERi0", "filename": "a.pdf"});
        let mut question = question(&value!({"conversation": [{"content": [sound, page]}]}));
        let whole = content(&question.message(""));
        let file = value!({"file_data": "JVBERi0", "filename": "a.pdf"});
        assert_eq!(whole[2], sound);
        assert_eq!(whole[3], value!({"type": "file", "file": file}));
        let kept = content(&question.without_attachments()).to_string();
        assert!(kept.contains("[sound]") && kept.contains("[file]") && !kept.contains("UklGRg"));
        assert!(question.leave_out_earlier() && !question.leave_out_earlier());
        assert_eq!(content(&question.message("")).to_string(), kept);
    }
}
