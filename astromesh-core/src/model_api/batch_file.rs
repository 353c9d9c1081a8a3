//! The input file of a batch: its encoding, its limits, and its requests in OpenAI's format. The command line and the node read a file
//! with the same functions, so a mistake gets the same message at both.

use crate::api::check_name_length;
use crate::json_tree;
use crate::text::excerpt;
use crate::text::text_file;
use serde::de::{DeserializeOwned, IgnoredAny};
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use std::collections::{BTreeSet, HashSet};
use std::io::{self, BufRead};

/// The most requests of a batch, as at OpenAI.
pub const MAX_REQUESTS: u32 = 50_000;

/// The longest file, as at OpenAI.
pub const MAX_FILE_BYTES: u64 = 200 * 1_024 * 1_024;

/// The paths that requests may call. Their answers are JSON, and asking twice does no harm.
pub const ENDPOINTS: [&str; 5] = [
    "/v1/chat/completions",
    "/v1/responses",
    "/v1/completions",
    "/v1/embeddings",
    "/v1/rerank",
];

/// The most errors that a batch reports.
const MAX_ERRORS: usize = 100;

/// What a request looks like, for error messages.
const FORM: &str =
    r#"{"custom_id": "1", "method": "POST", "url": "/v1/chat/completions", "body": {…}}"#;

/// Why the input file of a batch is refused.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct LineError {
    /// The kind of the error, for programs.
    pub code: String,
    /// The number of the line in the file, from 1 on. `None` if the whole file is at fault.
    pub line: Option<u32>,
    /// The cause, for people.
    pub message: String,
    /// The field at fault.
    pub param: Option<String>,
}

impl LineError {
    /// An error without a line. `param` is empty if no single field is at fault.
    pub fn new(code: &str, param: &str, message: impl Into<String>) -> Self {
        Self {
            code: code.to_owned(),
            line: None,
            message: message.into(),
            param: (!param.is_empty()).then(|| param.to_owned()),
        }
    }
}

/// The result of the check of a file with requests.
#[derive(Debug, Default)]
pub struct CheckedFile {
    /// How many requests it has.
    pub requests: u32,
    /// The path that they call.
    pub endpoint: Option<String>,
    /// The names of all models.
    pub models: BTreeSet<String>,
    /// Why no request may run.
    pub errors: Vec<LineError>,
}

/// A line of the file. The fields are read one by one, so that an error can name its field.
#[derive(Deserialize)]
struct LineFields<'a> {
    #[serde(borrow)]
    custom_id: Option<&'a RawValue>,
    #[serde(borrow)]
    method: Option<&'a RawValue>,
    #[serde(borrow)]
    url: Option<&'a RawValue>,
    #[serde(borrow)]
    body: Option<&'a RawValue>,
}

/// The fields of a request's body that decide how a batch runs it.
#[derive(Debug, Default, Deserialize)]
pub struct BodyFields<'a> {
    #[serde(borrow)]
    model: Option<&'a RawValue>,
    #[serde(borrow)]
    stream: Option<&'a RawValue>,
    #[serde(borrow)]
    tools: Option<&'a RawValue>,
    mcp_servers: Option<IgnoredAny>,
    #[serde(borrow)]
    logprobs: Option<&'a RawValue>,
    #[serde(borrow)]
    include: Option<&'a RawValue>,
}

impl<'a> BodyFields<'a> {
    /// Reads the fields of a body. If the body is not a JSON object, all fields are missing.
    pub fn of(body: &'a [u8]) -> Self {
        serde_json::from_slice(body).unwrap_or_default()
    }

    /// The name of the model, or an empty text.
    pub fn model(&self) -> String {
        parse(self.model).unwrap_or_default()
    }

    /// Whether the client wants a stream.
    pub fn is_stream(&self) -> bool {
        parse(self.stream) == Some(true)
    }

    /// Whether the answer has log probabilities for each token.
    pub fn wants_logprobs(&self) -> bool {
        // The field is a flag in Chat Completions, and a number of alternatives in Completions.
        if self
            .logprobs
            .is_some_and(|logprobs| logprobs.get() != "false")
        {
            return true;
        }
        let included: Vec<String> = parse(self.include).unwrap_or_default();
        included
            .iter()
            .any(|name| name == "message.output_text.logprobs")
    }

    /// Whether the provider calls MCP servers, whose tools may have side effects.
    pub fn has_acting_tools(&self) -> bool {
        #[derive(Deserialize)]
        struct Tool {
            r#type: Option<String>,
        }
        let tools: Vec<Tool> = parse(self.tools).unwrap_or_default();
        let is_mcp = |tool: &Tool| tool.r#type.as_deref() == Some("mcp");
        self.mcp_servers.is_some() || tools.iter().any(is_mcp)
    }
}

fn parse<T: DeserializeOwned>(field: Option<&RawValue>) -> Option<T> {
    json_tree::parse_shallow(field?.get().as_bytes()).ok()
}

/// Decodes a file in UTF-8 or UTF-16. The text has no byte order marks, and its lines end with LF or CR LF.
///
/// # Errors
/// A message that follows the name of the file.
pub fn decode(bytes: &[u8]) -> Result<String, String> {
    refuse_workbook(bytes)?;
    let Some(text) = text_file::decode(bytes) else {
        let valid = bytes.utf8_chunks().next().map_or("", |chunk| chunk.valid());
        let line = valid.split('\n').count();
        return Err(format!("line {line}: {NOT_UTF8}"));
    };
    if text.contains('\0') {
        return Err(format!("has NUL bytes, as in UTF-16: {NOT_UTF8}"));
    }
    if text.contains('\n') || !text.contains('\r') {
        return Ok(text);
    }
    Ok(text.replace('\r', "\n"))
}

/// The message for a file in an unknown encoding.
pub const NOT_UTF8: &str = "expected UTF-8: save the file in this encoding";

/// Checks that a file is not in the own format of a spreadsheet program.
///
/// # Errors
/// A message that follows the name of the file.
pub fn refuse_workbook(bytes: &[u8]) -> Result<(), String> {
    if bytes.starts_with(b"PK\x03\x04") || bytes.starts_with(b"\xd0\xcf\x11\xe0") {
        return Err("is a workbook or an archive: save the table as \"CSV UTF-8\"".to_owned());
    }
    Ok(())
}

impl CheckedFile {
    /// Reads a whole file. Its requests must call `endpoint`, or else the same path as the first one.
    ///
    /// # Errors
    /// If the file cannot be read. Mistakes in it are part of the result.
    pub fn read(mut file: impl BufRead, endpoint: Option<&str>) -> io::Result<Self> {
        let mut checked = Self {
            endpoint: endpoint.map(str::to_owned),
            ..Self::default()
        };
        if let Err(reason) = refuse_workbook(file.fill_buf()?) {
            let error = LineError::new("invalid_json_line", "", format!("the file {reason}"));
            checked.errors.push(error);
            return Ok(checked);
        }
        let (mut number, mut line, mut ids) = (0, Vec::new(), HashSet::new());
        while checked.errors.len() < MAX_ERRORS {
            line.clear();
            if file.read_until(b'\n', &mut line)? == 0 {
                break;
            }
            number += 1;
            if line.trim_ascii().is_empty() {
                continue;
            }
            checked.requests += 1;
            if checked.requests > MAX_REQUESTS {
                let message = format!("the file has more than {MAX_REQUESTS} requests: split it");
                let error = LineError::new("too_many_tasks", "", message);
                checked.errors.push(error);
                break;
            }
            if let Err(mut error) = checked.add(&line, &mut ids) {
                error.line = Some(number);
                checked.errors.push(error);
                // All further lines of an array or of indented JSON would be errors too.
                if matches!(line.trim_ascii(), b"[" | b"{" | b"[{") {
                    break;
                }
            }
        }
        if checked.requests == 0 {
            let error = LineError::new("empty_file", "", "the file has no requests");
            checked.errors.push(error);
        }
        Ok(checked)
    }

    fn add(&mut self, line: &[u8], ids: &mut HashSet<String>) -> Result<(), LineError> {
        let fields = LineFields::read(line)?;
        let missing = |name: &str, kind: &str| {
            let message = format!("expected {kind} in the field {name}, as in {FORM}");
            LineError::new("invalid_json_line", name, message)
        };
        let text = |name, field| parse::<String>(field).ok_or_else(|| missing(name, "a text"));
        let id = text("custom_id", fields.custom_id)?;
        let (method, url) = (text("method", fields.method)?, text("url", fields.url)?);
        let body = fields.body.filter(|body| body.get().starts_with('{'));
        let body = body.ok_or_else(|| missing("body", "an object"))?;
        if method != "POST" {
            // The quotes show spaces around it.
            let found = excerpt(&format!("{method:?}"));
            let message = format!("expected the method \"POST\", found {found}");
            return Err(LineError::new("invalid_method", "method", message));
        }
        self.check_endpoint(&url)?;
        let model = check_body(body)?;
        if let Some(id) = ids.replace(id) {
            let message = format!("the custom_id {} is used twice", excerpt(&id));
            return Err(LineError::new("duplicate_custom_id", "custom_id", message));
        }
        self.models.insert(model);
        Ok(())
    }

    fn check_endpoint(&mut self, url: &str) -> Result<(), LineError> {
        let expected = match &self.endpoint {
            Some(endpoint) if endpoint == url => return Ok(()),
            Some(endpoint) => format!("the batch is for {endpoint}"),
            None if ENDPOINTS.contains(&url) => {
                self.endpoint = Some(url.to_owned());
                return Ok(());
            }
            None => format!("a batch is for one of {}", ENDPOINTS.join(", ")),
        };
        let message = format!("{expected}, but the request for {}", excerpt(url));
        Err(LineError::new("mismatched_endpoint", "url", message))
    }
}

impl<'a> LineFields<'a> {
    fn read(line: &'a [u8]) -> Result<Self, LineError> {
        let invalid = |message: String| LineError::new("invalid_json_line", "", message);
        let line = str::from_utf8(line).map_err(|_| invalid(NOT_UTF8.to_owned()))?;
        if line.trim_start().starts_with('[') {
            let message = format!("found a JSON array: write one request on each line, as {FORM}");
            return Err(invalid(message));
        }
        serde_json::from_str(line).map_err(|error| {
            if error.is_eof() {
                return invalid("the request is incomplete: write one on each line".to_owned());
            }
            let reason = excerpt(&error.to_string()).replace(" at line 1 column", " at column");
            invalid(format!("expected a request in JSON: {reason}"))
        })
    }
}

/// Returns the model of a request.
fn check_body(body: &RawValue) -> Result<String, LineError> {
    let invalid = |param, message: &str| Err(LineError::new("invalid_request", param, message));
    let fields: BodyFields<'_> = match serde_json::from_str(body.get()) {
        Ok(fields) => fields,
        Err(error) => return invalid("body", &format!("body: {error}")),
    };
    if fields.is_stream() {
        let message = "the answers of a batch are not streamed: remove \"stream\"";
        return invalid("body.stream", message);
    }
    if fields.has_acting_tools() {
        let message = "a batch cannot use MCP tools, because a request may run twice";
        return invalid("body.tools", message);
    }
    let model = fields.model();
    if model.is_empty() {
        let (code, message) = (
            "missing_required_parameter",
            "expected the name of a model in body.model",
        );
        return Err(LineError::new(code, "body.model", message));
    }
    if let Err(message) = check_name_length("body.model", &model) {
        return invalid("body.model", &message);
    }
    Ok(model)
}

#[cfg(test)]
mod tests {
    use super::*;

    const GOOD: &str = r#"{"custom_id":"1","method":"POST","url":"/v1/embeddings","body":{"model":"m","input":"a"}}"#;

    fn read(text: &str) -> CheckedFile {
        CheckedFile::read(text.as_bytes(), Some("/v1/embeddings")).expect("it can be read")
    }

    #[test]
    fn each_wrong_line_is_named() {
        let long_name = format!("{:?}", "m".repeat(1_025));
        for (change, code) in [
            ((r#""m""#, long_name.as_str()), "invalid_request"),
            ((r#""custom_id""#, r#""id""#), "invalid_json_line"),
            (("POST", "GET"), "invalid_method"),
            (("/v1/embeddings", "/v1/responses"), "mismatched_endpoint"),
            ((r#""m""#, r#""m","stream":true"#), "invalid_request"),
            (
                (r#""m""#, r#""m","tools":[{"type":"mcp"}]"#),
                "invalid_request",
            ),
            ((r#""m""#, r#""m","mcp_servers":[]"#), "invalid_request"),
            ((r#""model":"m","#, ""), "missing_required_parameter"),
            ((r#":"1""#, r#":"0""#), "duplicate_custom_id"),
        ] {
            let first = GOOD.replace(r#":"1""#, r#":"0""#);
            let wrong = GOOD.replace(change.0, change.1);
            let found = read(&format!("{first}\n\n{wrong}\n"));
            let [error] = &found.errors[..] else {
                panic!("{change:?}: {found:?}");
            };
            assert_eq!((&*error.code, error.line), (code, Some(3)));
        }
    }

    #[test]
    fn a_message_names_the_cause() {
        for (text, expected) in [
            (format!("[\n{GOOD},\n{GOOD}\n]"), "array"),
            (GOOD.replace('{', "{\n"), "incomplete"),
            (GOOD.replace("POST", "POST "), r#"found "POST ""#),
            (GOOD.replace("}}", "},}"), "trailing comma at column"),
            (GOOD.replace(r#":"1""#, ":1"), "text in the field custom_id"),
            (GOOD.replace("url", "path"), "text in the field url"),
            (GOOD.replace("body", "params"), "object in the field body"),
            ("PK\x03\x04".to_owned(), "workbook"),
        ] {
            let errors = read(&text).errors;
            let [error] = &errors[..] else {
                panic!("{text}: {errors:?}");
            };
            assert!(error.message.contains(expected), "{error:?}");
        }
    }

    #[test]
    fn a_field_that_is_null_is_absent() {
        let nulls = r#""m","tools":null,"stream":null,"mcp_servers":null"#;
        assert_eq!(read(&GOOD.replace(r#""m""#, nulls)).errors, []);
    }

    #[test]
    fn a_file_is_decoded_or_the_line_is_named() {
        assert_eq!(decode(b"\xef\xbb\xbfa\rb\r").as_deref(), Ok("a\nb\n"));
        let error = decode(b"a\nT\xfcr").expect_err("it is not UTF-8");
        assert!(error.starts_with("line 2: expected UTF-8"), "{error}");
        assert!(decode(b"a\0\n\0").is_err());
    }

    #[test]
    fn a_file_has_some_lines_but_not_too_many() {
        let found = read(&format!("{GOOD}\n"));
        assert_eq!((found.requests, found.errors.len()), (1, 0));
        assert!(found.models.contains("m"));
        assert_eq!(read(" \n").errors[0].code, "empty_file");
        let many: String = (0..=MAX_REQUESTS)
            .map(|id| GOOD.replace(r#":"1""#, &format!(r#":"{id}""#)) + "\n")
            .collect();
        assert_eq!(read(&many).errors[0].code, "too_many_tasks");
    }
}
