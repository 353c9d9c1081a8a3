//! Writes JSON and bodies as real servers may: indented, with the keys in any order, and split at any byte. Stand-ins use it, so that
//! no test passes only because its server is tidy. The same input always gives the same output.

use astromesh_core::http::{Body, BoxError};
use futures_util::stream;
use http_body_util::StreamBody;
use hyper::body::{Bytes, Frame};
use serde_json::Value;
use tokio::task::yield_now;

/// JSON on several lines, with a line break at its end.
pub fn json(value: &Value) -> String {
    write(value, Some(0)) + "\n"
}

/// JSON on one line, for an event of a stream.
pub fn json_line(value: &Value) -> String {
    write(value, None)
}

/// A text in up to four parts. They may end within a character, and the last one within the line breaks that end an event.
pub fn parts(text: &str) -> Vec<Bytes> {
    let (bytes, length) = (Bytes::from(text.to_owned()), text.len());
    let within_character = (0..length).find(|place| !text.is_char_boundary(*place));
    let mut ends = [
        0,
        length / 3,
        within_character.unwrap_or(7),
        length.saturating_sub(1),
        length,
    ];
    ends = ends.map(|end| end.min(length));
    ends.sort_unstable();
    let parts = ends.windows(2).map(|ends| bytes.slice(ends[0]..ends[1]));
    parts.filter(|part| !part.is_empty()).collect()
}

/// A body whose [`parts`] are sent one by one.
pub fn body(text: &str) -> Body {
    let frames = stream::unfold(parts(text).into_iter(), async |mut parts| {
        let part = parts.next()?;
        // The server writes what it has when the next part is not ready.
        yield_now().await;
        Some((Ok::<_, BoxError>(Frame::data(part)), parts))
    });
    Body::new(StreamBody::new(frames))
}

fn write(value: &Value, depth: Option<usize>) -> String {
    let inner = depth.map(|depth| depth + 1);
    let (open, items, close): (_, Vec<String>, _) = match value {
        Value::Array(items) if !items.is_empty() => {
            ('[', items.iter().map(|it| write(it, inner)).collect(), ']')
        }
        Value::Object(fields) if !fields.is_empty() => {
            let field = |(name, value): (&String, _)| {
                format!("{}: {}", Value::from(&**name), write(value, inner))
            };
            let mut fields: Vec<_> = fields.iter().map(field).collect();
            let turns = fields.iter().map(String::len).sum::<usize>() % fields.len();
            fields.reverse();
            fields.rotate_left(turns);
            ('{', fields, '}')
        }
        other => return other.to_string(),
    };
    let Some(depth) = depth else {
        return format!("{open}{}{close}", items.join(", "));
    };
    let indent = "  ".repeat(depth);
    let items = items.join(&format!(",\n{indent}  "));
    format!("{open}\n{indent}  {items}\n{indent}{close}")
}
