//! The text of a request in the order in which a model server reads it: tools, system prompt, messages. Nodes compare the hashes of its
//! prefixes, so what counts as text must be the same in every release.

use super::json_reader::{InvalidJson, JsonReader};
use hyper::body::Bytes;
use jiter::Peek;
use maia::selector::Prompt;
use std::sync::OnceLock;
use xxhash_rust::xxh3::xxh3_64;

/// Texts that are nested deeper do not count.
const MAX_DEPTH: usize = 128;

/// A picture, a sound or a file counts as so much text, whatever its size: a picture is about a thousand tokens.
const MEDIUM_BYTES: usize = 4 * 1_024;

/// Claude Code begins its system prompt with this text, and a number that differs in each request. Servers remove it to use their cache.
const BILLING_HEADER: &[u8] = b"\"x-anthropic-billing-header:";

/// The parts of a body that a model reads. They are hashed when the hashes are first needed.
#[derive(Debug)]
pub(crate) struct PromptText {
    /// What prompts must have in common to share a cache: the model, and the salt if there is one.
    scope: String,
    /// The JSON of the tools, all of which counts.
    tools: Option<Bytes>,
    /// The JSON of the system prompt and of the messages.
    parts: Vec<Bytes>,
    hashed: OnceLock<HashedText>,
}

#[derive(Debug)]
struct HashedText {
    prompt: Prompt,
    /// How many of its bytes stand for pictures, sound and files.
    media_bytes: usize,
}

impl PromptText {
    pub(super) fn new(scope: String, tools: Option<Bytes>, parts: Vec<Bytes>) -> Self {
        Self {
            scope,
            tools,
            parts,
            hashed: OnceLock::new(),
        }
    }

    pub(super) fn prompt(&self) -> &Prompt {
        &self.hashed().prompt
    }

    /// The length without pictures, sound and files.
    pub(super) fn text_bytes(&self) -> usize {
        let hashed = self.hashed();
        hashed.prompt.bytes().saturating_sub(hashed.media_bytes)
    }

    fn hashed(&self) -> &HashedText {
        self.hashed.get_or_init(|| {
            let mut hashed = HashedText {
                prompt: Prompt::new(&self.scope),
                media_bytes: 0,
            };
            hashed
                .prompt
                .push(self.tools.as_deref().unwrap_or_default());
            for part in &self.parts {
                // The body is valid JSON, so only the depth can end this early.
                drop(push_texts(
                    &mut JsonReader::new(part),
                    &mut hashed,
                    MAX_DEPTH,
                ));
            }
            hashed
        })
    }
}

/// Appends the texts in a value, whatever escapes they are written with. Other fields do not count: clients move marks for caching, and
/// leave out thoughts.
fn push_texts(
    reader: &mut JsonReader<'_>,
    hashed: &mut HashedText,
    depth_left: usize,
) -> Result<(), InvalidJson> {
    let Some(depth_left) = depth_left.checked_sub(1) else {
        return Err(reader.invalid("the value is nested too deeply"));
    };
    match reader.peek()? {
        Peek::String => push_string(reader, &mut hashed.prompt),
        Peek::Array => reader.array(|reader| push_texts(reader, hashed, depth_left)),
        Peek::Object => reader.object(|reader, name| match name {
            "text" | "content" | "output" | "tool_calls" | "function" => {
                push_texts(reader, hashed, depth_left)
            }
            // The arguments of a call of a tool, as a text or as an object.
            "arguments" | "input" => {
                next_json(reader).map(|json| hashed.prompt.push(json.as_bytes()))
            }
            "image_url" | "images" | "input_audio" | "source" | "file" | "file_data" => {
                let place = reader.place()?;
                push_medium(reader.bytes(place), hashed);
                Ok(())
            }
            _ => reader.skip(),
        }),
        // The id of a token. Its four bytes are about as many as those of its text.
        peek if peek.is_num() => {
            let id: u32 = next_json(reader)?.parse().unwrap_or_default();
            hashed.prompt.push(&id.to_le_bytes());
            Ok(())
        }
        _ => reader.skip(),
    }
}

fn push_string(reader: &mut JsonReader<'_>, prompt: &mut Prompt) -> Result<(), InvalidJson> {
    match reader.attempt(JsonReader::normalized_string)? {
        (_, Some(text)) if text.starts_with(BILLING_HEADER) => {}
        (_, Some(text)) => prompt.push(&text),
        // It has half of a surrogate pair.
        (place, None) => prompt.push(reader.text(place)?.as_bytes()),
    }
    Ok(())
}

fn push_medium(json: &[u8], hashed: &mut HashedText) {
    if !matches!(json, b"null" | b"[]") {
        let hash = xxh3_64(json).to_le_bytes();
        hashed.prompt.push(&hash.repeat(MEDIUM_BYTES / hash.len()));
        hashed.media_bytes += MEDIUM_BYTES;
    }
}

fn next_json<'a>(reader: &mut JsonReader<'a>) -> Result<&'a str, InvalidJson> {
    let place = reader.place()?;
    reader.text(place)
}

#[cfg(test)]
mod tests {
    use crate::ModelRequest;
    use serde_json::{Value, json};

    fn prefixes(body: &str) -> Vec<u64> {
        let request = ModelRequest::chat(body);
        let prompt = request.prompt();
        prompt.map_or_else(Vec::new, |prompt| prompt.prefixes().to_vec())
    }

    fn of(body: &Value) -> Vec<u64> {
        prefixes(&body.to_string())
    }

    fn user(content: &Value) -> Value {
        json!({"role": "user", "content": content})
    }

    /// So many KiB of a letter.
    fn text(letter: &str, kib: usize) -> Value {
        letter.repeat(kib * 1_024).into()
    }

    fn common(one: &[u64], other: &[u64]) -> usize {
        one.iter().zip(other).take_while(|(a, b)| a == b).count()
    }

    /// A gateway of one release asks nodes of another one.
    #[test]
    fn the_hashes_are_the_same_in_every_release() {
        let picture = json!([{"type": "image_url", "image_url": {"url": "data:,a"}}]);
        let call = json!({"role": "assistant", "tool_calls": [{"function": {"arguments": "{}"}}]});
        let messages = json!([user(&text("é", 2)), call, user(&picture)]);
        let body = json!({"model": "m", "tools": [{"name": "a"}], "system": "Hi.\n", "messages": messages});
        let prefixes = of(&body);
        assert_eq!(
            (prefixes.len(), prefixes.last()),
            (8, Some(&15_415_771_587_956_404_267))
        );
    }

    #[test]
    fn tools_and_the_system_prompt_come_first_wherever_they_are_in_the_body() {
        let (tools, system) = (json!([{"description": text("t", 2)}]), text("s", 3));
        let ask = |letter| json!([user(&text(letter, 2))]);
        let one = format!(
            r#"{{"messages":{},"system":{system},"model":"m","tools":{tools}}}"#,
            ask("a")
        );
        let other = format!(
            r#"{{"tools":{tools},"model":"m","system":{system},"messages":{}}}"#,
            ask("b")
        );
        assert_eq!(common(&prefixes(&one), &prefixes(&other)), 5);
        assert_eq!(
            common(&prefixes(&one), &prefixes(&one.replace("\"m\"", "\"n\""))),
            0
        );
    }

    #[test]
    fn a_later_turn_begins_with_the_earlier_one_however_it_is_written() {
        let billing =
            |number| json!([{"text": format!("x-anthropic-billing-header: cch={number};")}]);
        let marked =
            json!([{"type": "text", "text": text("é", 3), "cache_control": {"type": "ephemeral"}}]);
        let first = json!({"model": "m", "system": billing(1), "messages": [user(&marked)]});
        let answer =
            json!({"role": "assistant", "content": text("a", 1), "reasoning": text("r", 9)});
        let messages = json!([user(&text("é", 3)), answer, user(&"cut HALF".into())]);
        let second = json!({"model": "m", "system": billing(2), "messages": messages}).to_string();
        let second = prefixes(&second.replace('é', r"\u00e9").replace("HALF", r"\ud83d"));
        assert_eq!((common(&of(&first), &second), second.len()), (6, 7));
    }

    #[test]
    fn prompts_with_different_salts_share_nothing() {
        let ask = |salt: Value| {
            of(&json!({"model": "m", "cache_salt": salt, "messages": [user(&text("a", 5))]}))
        };
        let plain = ask(Value::Null);
        let (ana, bob) = (ask("ana".into()), ask("bob".into()));
        assert_eq!(
            [&ana, &bob, &plain].map(|other| common(&ana, other)),
            [5, 0, 0]
        );
        assert_eq!(ask("".into()), plain);
    }

    #[test]
    fn a_prompt_of_token_ids_has_four_bytes_for_each() {
        let ask = |count: u32| json!({"model": "m", "messages": [], "prompt": (0..count).collect::<Vec<_>>()});
        let spaced = prefixes(&format!("{:#}", ask(2_048)));
        assert_eq!((spaced.len(), common(&of(&ask(1_280)), &spaced)), (8, 5));
    }

    #[test]
    fn a_picture_counts_as_four_kib() {
        let ask = |letter| {
            let picture = json!([{"image_url": {"url": text(letter, 100)}}]);
            of(&json!({"model": "m", "messages": [user(&picture)]}))
        };
        assert_eq!((ask("a").len(), common(&ask("a"), &ask("b"))), (4, 0));
    }

    #[test]
    fn a_long_body_with_little_text_is_no_long_prompt() {
        let body =
            json!({"model": "m", "metadata": text("x", 9), "messages": [user(&text("a", 3))]});
        assert!(ModelRequest::chat(&body.to_string()).prompt().is_none());
    }
}
