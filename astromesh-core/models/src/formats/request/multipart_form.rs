//! Bodies of `multipart/form-data`, in which clients send recordings and pictures. (RFC 7578.)

use hyper::header::{CONTENT_TYPE, HeaderMap, HeaderValue};
use memchr::memmem;
use serde_json::Value;
use std::ops::Range;

/// How the fields of a form are separated.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Form {
    /// The header that says so.
    pub content_type: HeaderValue,
    delimiter: String,
}

impl Form {
    /// The form in a body with these headers, if it is one.
    pub fn of(headers: &HeaderMap) -> Option<Self> {
        if !Self::is_announced(headers) {
            return None;
        }
        let content_type = headers.get(CONTENT_TYPE)?;
        let parts = content_type.to_str().ok()?.split(';').map(str::trim);
        let boundary = parts.filter_map(|part| part.split_once('='));
        let mut boundary = boundary.filter(|(name, _)| name.eq_ignore_ascii_case("boundary"));
        let (_, boundary) = boundary.next()?;
        Some(Self {
            content_type: content_type.clone(),
            delimiter: format!("--{}", boundary.trim_matches('"')),
        })
    }

    /// Whether these headers say that the body is a form, with or without its boundary.
    pub(super) fn is_announced(headers: &HeaderMap) -> bool {
        let text = headers
            .get(CONTENT_TYPE)
            .and_then(|value| value.to_str().ok());
        let media_type = text.and_then(|text| text.split(';').next());
        media_type.is_some_and(|name| name.trim().eq_ignore_ascii_case("multipart/form-data"))
    }

    /// The value of the field `name` in `body`, as a text.
    pub fn value(&self, body: &[u8], name: &str) -> Value {
        let place = self.field(body, name);
        place.map_or(Value::Null, |place| {
            String::from_utf8_lossy(&body[place]).into()
        })
    }

    /// A field that can stand before the first one of `body`, and where that begins.
    pub(super) fn first_field(&self, body: &[u8], name: &str, value: &str) -> (usize, String) {
        let delimiter = &self.delimiter;
        let field = format!(
            "{delimiter}\r\nContent-Disposition: form-data; name=\"{name}\"\r\n\r\n{value}\r\n"
        );
        (memmem::find(body, delimiter.as_bytes()).unwrap_or(0), field)
    }

    /// Where the value of the field `name` is in `body`.
    pub fn field(&self, body: &[u8], name: &str) -> Option<Range<usize>> {
        // In the middle of a line, the same bytes are part of a value. (RFC 2046, section 5.1.1.)
        let begins_line = |place: &usize| matches!(body[..*place].last(), None | Some(b'\n'));
        let mut delimiters = memmem::find_iter(body, &self.delimiter).filter(begins_line);
        let mut start = delimiters.next()? + self.delimiter.len();
        for end in delimiters {
            let part = &body[start..end];
            if let Some(headers) = memmem::find(part, b"\r\n\r\n")
                && is_named(&part[..headers], name)
            {
                let (start, end) = (start + headers + 4, end.saturating_sub(2));
                return (start <= end).then_some(start..end);
            }
            start = end + self.delimiter.len();
        }
        None
    }
}

/// Whether a field with these headers has this name.
fn is_named(headers: &[u8], name: &str) -> bool {
    let headers = String::from_utf8_lossy(headers);
    let mut fields = headers.lines().filter_map(|line| line.split_once(':'));
    fields.any(|(field, value)| {
        let mut parts = parameters(value).filter_map(|part| part.trim().split_once('='));
        field.eq_ignore_ascii_case("content-disposition")
            && parts.any(|(key, value)| key == "name" && value.trim_matches('"') == name)
    })
}

/// Splits a header at the semicolons outside quotes. A file name may contain some.
fn parameters(header: &str) -> impl Iterator<Item = &str> {
    let mut is_quoted = false;
    header.split(move |letter| {
        is_quoted ^= letter == '"';
        letter == ';' && !is_quoted
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn form(content_type: &'static str) -> Option<Form> {
        let value = HeaderValue::from_static(content_type);
        Form::of(&HeaderMap::from_iter([(CONTENT_TYPE, value)]))
    }

    #[test]
    fn a_field_is_found_among_files() {
        let body =
            b"--x=1\r\nContent-Disposition: form-data; name=\"file\"; filename=\"model\"\r\n\
            Content-Type: audio/wav\r\n\r\n\xff\r\n\r\nname=\"model\"\r\n--x=1\r\n\
            content-disposition: form-data; name=model\r\n\r\nwhisper-1\r\n--x=1--\r\n";
        for content_type in [
            "multipart/form-data; boundary=x=1",
            "Multipart/Form-Data; charset=utf-8; Boundary=\"x=1\"",
        ] {
            let form = form(content_type).expect("a form");
            let value = |name| Some(&body[form.field(body, name)?]);
            assert_eq!(value("model"), Some(b"whisper-1".as_slice()));
            assert!(value("file").is_some_and(|file| file.starts_with(b"\xff")));
            assert_eq!(value("language"), None);
        }
    }

    #[test]
    fn a_value_may_contain_the_boundary_inside_a_line() {
        let form = form("multipart/form-data; boundary=x").expect("a form");
        let body = b"--x\r\nContent-Disposition: form-data; name=model\r\n\r\nlarge--xl\r\n--x--";
        assert_eq!(form.value(body, "model"), "large--xl");
    }

    #[test]
    fn a_file_name_does_not_name_its_field() {
        let form = form("multipart/form-data; boundary=x").expect("a form");
        let body = b"--x\r\nContent-Disposition: form-data; name=file; filename=\"a; name=model\"\r\n\r\nRIFF\r\n--x--";
        assert_eq!(form.value(body, "model"), Value::Null);
        assert_eq!(form.value(body, "file"), "RIFF");
    }

    #[test]
    fn other_bodies_are_no_forms() {
        for content_type in [
            "application/json",
            "multipart/form-data",
            "multipart/mixed; boundary=x",
            "",
        ] {
            assert_eq!(form(content_type), None, "{content_type}");
        }
        let form = form("multipart/form-data; boundary=x").expect("a form");
        for body in [
            "",
            "--x",
            "--x--x",
            "--x\r\n\r\n--x--",
            "--x\r\nname=model\r\n\r\n--x",
        ] {
            assert_eq!(form.field(body.as_bytes(), "model"), None, "{body}");
        }
    }
}
