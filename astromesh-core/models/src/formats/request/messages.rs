//! The messages of a request, reduced to who speaks and a hash of what users and tools say.

use super::json_reader::{InvalidJson, JsonReader};
use astromesh_core::identity::session_id;
use jiter::Peek;
use std::ops::Range;
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// Texts that are nested deeper do not count.
const MAX_DEPTH: usize = 128;

/// Further messages do not count. Their summary would be longer than a list of empty ones.
const MAX_MESSAGES: usize = 65_536;

/// Reads a string, and continues a hash with it.
type TextHash = fn(&mut JsonReader<'_>, u64) -> Result<u64, InvalidJson>;

/// The messages of a request, or the items of Responses.
#[derive(Debug, Default)]
pub(crate) struct Messages<'a> {
    pub(crate) all: Vec<Message>,
    /// The JSON with the texts of the first message of a user or a tool.
    first: Option<Vec<&'a [u8]>>,
}

/// Who speaks in a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Message {
    System,
    Model,
    /// A user or a tool, with a hash of the texts. It may change with each release, so it is not for other nodes.
    Other(u64),
}

impl<'a> Messages<'a> {
    /// Reads a list of messages. Responses takes a text in place of a list.
    pub(crate) fn read(reader: &mut JsonReader<'a>) -> Result<Self, InvalidJson> {
        let mut messages = Self::default();
        if reader.peek()? == Peek::Array {
            reader.array(|reader| messages.read_one(reader))?;
        } else {
            let content = Part::read(reader)?;
            messages.add_other(reader, &[Some(content)]);
        }
        Ok(messages)
    }

    /// Continues a hash with the first message of a user or a tool. The result is the same on every node and in every release.
    pub(crate) fn hash_of_first(&self, seed: u64) -> Option<u64> {
        let stable: TextHash = |reader, seed| Ok(session_id::hash(reader.string()?, seed));
        let parts = self.first.as_ref()?.iter();
        Some(parts.fold(seed, |seed, part| {
            let mut reader = JsonReader::new(part);
            hash_texts(&mut reader, stable, seed, MAX_DEPTH).unwrap_or(seed)
        }))
    }

    fn read_one(&mut self, reader: &mut JsonReader<'a>) -> Result<(), InvalidJson> {
        if self.all.len() >= MAX_MESSAGES {
            return reader.skip();
        }
        let (mut role, mut is_result, mut parts) = (None, false, [None, None]);
        reader.object(|reader, name| {
            let is_needed = !matches!(role, Some(Message::System | Message::Model));
            match name {
                "role" => role = reader.optional_string()?.map(Message::of_role),
                "type" => {
                    let kind = reader.optional_string()?;
                    is_result = kind.is_some_and(|kind| kind.ends_with("_output"));
                }
                "content" if is_needed => parts[0] = Some(Part::read(reader)?),
                "output" if is_needed => parts[1] = Some(Part::read(reader)?),
                _ => reader.skip()?,
            }
            Ok(())
        })?;
        match role {
            Some(Message::Other(_)) => self.add_other(reader, &parts),
            Some(message) => self.all.push(message),
            // Items of Responses have no role. Calls, thoughts and the like are of the model.
            None if is_result => self.add_other(reader, &parts),
            None => self.all.push(Message::Model),
        }
        Ok(())
    }

    fn add_other(&mut self, reader: &JsonReader<'a>, parts: &[Option<Part>]) {
        let parts = parts.iter().flatten();
        if self.first.is_none() {
            let texts = parts.clone().map(|part| reader.bytes(part.place.clone()));
            self.first = Some(texts.collect());
        }
        let hash = parts.fold(0, |hash, part| chain(hash, part.hash));
        self.all.push(Message::Other(hash));
    }
}

impl Message {
    fn of_role(role: &str) -> Self {
        match role {
            "assistant" | "model" => Self::Model,
            "system" | "developer" => Self::System,
            _ => Self::Other(0),
        }
    }
}

/// The content of a message, or the output of a tool.
struct Part {
    place: Range<usize>,
    hash: u64,
}

impl Part {
    fn read(reader: &mut JsonReader<'_>) -> Result<Self, InvalidJson> {
        let quick: TextHash =
            |reader, seed| Ok(xxh3_64_with_seed(&reader.normalized_string()?, seed));
        let (place, hash) = reader.attempt(|reader| hash_texts(reader, quick, 0, MAX_DEPTH))?;
        let hash = hash.unwrap_or_default();
        Ok(Self { place, hash })
    }
}

/// Continues a hash with another one.
pub(crate) fn chain(hash: u64, next: u64) -> u64 {
    xxh3_64_with_seed(&next.to_le_bytes(), hash)
}

/// Continues a hash with the texts in a value, whatever escapes they are written with. Other fields do not count: clients move marks for
/// caching, and leave out thoughts.
fn hash_texts(
    reader: &mut JsonReader<'_>,
    add: TextHash,
    mut hash: u64,
    depth_left: usize,
) -> Result<u64, InvalidJson> {
    let Some(depth_left) = depth_left.checked_sub(1) else {
        return Err(reader.invalid("the value is nested too deeply"));
    };
    let mut add_inner = |reader: &mut JsonReader<'_>| {
        hash = hash_texts(reader, add, hash, depth_left)?;
        Ok(())
    };
    match reader.peek()? {
        Peek::String => return add(reader, hash),
        Peek::Array => reader.array(add_inner)?,
        Peek::Object => reader.object(|reader, name| match name {
            "text" | "content" | "output" => add_inner(reader),
            _ => reader.skip(),
        })?,
        _ => reader.skip()?,
    }
    Ok(hash)
}
