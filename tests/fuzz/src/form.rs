//! Looks for fields in `multipart/form-data`. No body may cause a panic, and in a form that follows RFC 7578 the gateway must find the
//! values that the client wrote.
//!
//! The first byte of an input chooses the boundary. The rest is used twice: as a body, and as a list of fields from which a valid form
//! is written. NUL separates the name, the file name and the value of each field.

use astromesh_models::Form;
use hyper::header::{CONTENT_TYPE, HeaderMap, HeaderValue};

const BOUNDARIES: [&str; 4] = ["x", "x=1", "----WebKitFormBoundary7MA4", "a b"];

/// The fields that the gateway reads.
const NAMES: [&str; 3] = ["model", "stream", "response_format"];

#[derive(Debug)]
struct Field<'a> {
    name: &'a [u8],
    /// Empty if the field is no file.
    file_name: &'a [u8],
    value: &'a [u8],
}

/// Checks one input.
pub fn run(input: &[u8]) {
    let [choice, rest @ ..] = input else {
        return;
    };
    let boundary = BOUNDARIES[usize::from(*choice) % BOUNDARIES.len()];
    let content_type = format!("multipart/form-data; boundary=\"{boundary}\"");
    let form = form_of(content_type.as_bytes()).expect("this is the type of a form");
    let first_line = rest.split(|byte| *byte == b'\n').next().unwrap_or_default();
    for form in [Some(&form), form_of(first_line).as_ref()]
        .into_iter()
        .flatten()
    {
        for name in NAMES {
            drop(form.value(rest, name));
        }
    }

    let texts: Vec<&[u8]> = rest.split(|byte| *byte == 0).collect();
    let (fields, _) = texts.as_chunks();
    let fields = fields.iter().map(|&[name, file_name, value]| Field {
        name,
        file_name,
        value,
    });
    // A client chooses a boundary with which no line of a value begins.
    let delimiter = format!("--{boundary}");
    let is_valid = |field: &Field<'_>| {
        let mut lines = field.value.split(|byte| *byte == b'\n');
        !lines.any(|line| line.starts_with(delimiter.as_bytes()))
    };
    let fields: Vec<_> = fields.filter(is_valid).collect();
    let body = write(&fields, &delimiter);
    for name in NAMES {
        let written = fields.iter().find(|field| field.name == name.as_bytes());
        let found = form.field(&body, name).map(|place| &body[place]);
        let expected = written.map(|field| field.value);
        assert_eq!(found, expected, "{name} in {}", body.escape_ascii());
    }
}

fn form_of(content_type: &[u8]) -> Option<Form> {
    let value = HeaderValue::from_bytes(content_type).ok()?;
    Form::of(&HeaderMap::from_iter([(CONTENT_TYPE, value)]))
}

fn write(fields: &[Field<'_>], delimiter: &str) -> Vec<u8> {
    let mut body = Vec::new();
    for field in fields {
        let mut head = format!(
            "{delimiter}\r\nContent-Disposition: form-data; name={}",
            quoted(field.name)
        );
        if !field.file_name.is_empty() {
            head += &format!(
                "; filename={}\r\nContent-Type: audio/wav",
                quoted(field.file_name)
            );
        }
        body.extend([head.as_bytes(), b"\r\n\r\n", field.value, b"\r\n"].concat());
    }
    body.extend(format!("{delimiter}--\r\n").bytes());
    body
}

/// As browsers and curl write a name. (WHATWG, “HTML”, section 4.10.22.8.)
fn quoted(name: &[u8]) -> String {
    let name = String::from_utf8_lossy(name);
    let name = name
        .replace('"', "%22")
        .replace('\r', "%0D")
        .replace('\n', "%0A");
    format!("\"{name}\"")
}
