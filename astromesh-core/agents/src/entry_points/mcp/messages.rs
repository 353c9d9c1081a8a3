//! The requests of MCP clients and the answers to them.

use crate::run::outcome::{RunEnd, RunOutcome, with_run_headers};
use crate::tools::mcp::{
    CAPABILITIES_KEY, LATEST, METHOD_HEADER, NAME_HEADER, VERSION_HEADER, VERSION_KEY,
    WITH_HANDSHAKE, is_value_of, program,
};
use crate::tools::tool_names;
use astromesh_core::api::AgentStatus;
use astromesh_core::http::empty;
use astromesh_core::http::response::{Response, json};
use astromesh_core::json_tree;
use astromesh_core::model_api::answer_outcome::AnswerOutcome;
use astromesh_core::model_api::answer_status::AnswerStatus;
use astromesh_core::text::excerpt;
use astromesh_telemetry::traces::TraceHeaders;
use hyper::StatusCode;
use hyper::body::Bytes;
use hyper::header::HeaderMap;
use serde::Deserialize;
use serde::de::Error as _;
use serde_json::value::RawValue;
use serde_json::{Value, json as value};
use std::collections::BTreeMap;

// Codes of JSON-RPC and of the protocol.
const PARSE_ERROR: i32 = -32_700;
const INVALID_REQUEST: i32 = -32_600;
const METHOD_NOT_FOUND: i32 = -32_601;
const INVALID_PARAMS: i32 = -32_602;
const HEADER_MISMATCH: i32 = -32_020;
const UNSUPPORTED_VERSION: i32 = -32_022;

/// What an MCP client wants.
#[derive(Debug)]
pub(crate) enum McpRequest {
    /// The list of tools. This is the id of the request.
    List(Value),
    /// A run of an agent.
    Call(McpCall),
    /// The end of the call with this id.
    Cancel(Value),
}

/// A run of an agent.
#[derive(Debug)]
pub(crate) struct McpCall {
    pub(crate) id: Value,
    /// The name of the tool, which stands for an agent. It may be any text.
    pub(crate) tool: String,
    /// The body for `POST /v1/agents/{name}/run`.
    pub(crate) body: Bytes,
    /// The client wants to hear of the progress by this token.
    pub(crate) progress_token: Option<Value>,
    /// The trace that the client names in `_meta`.
    pub(crate) trace: Option<Box<TraceHeaders>>,
}

#[derive(Deserialize)]
struct RpcMessage<'a> {
    #[serde(borrow)]
    id: Option<&'a RawValue>,
    method: String,
    #[serde(borrow)]
    params: Option<&'a RawValue>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Params<'a> {
    #[serde(rename = "_meta")]
    meta: Option<Meta>,
    protocol_version: Option<String>,
    name: Option<String>,
    request_id: Option<Value>,
    #[serde(borrow)]
    arguments: Option<&'a RawValue>,
}

#[derive(Default, Deserialize)]
struct Meta {
    #[serde(rename = "io.modelcontextprotocol/protocolVersion")]
    version: Option<String>,
    #[serde(rename = "io.modelcontextprotocol/clientCapabilities")]
    capabilities: Option<serde::de::IgnoredAny>,
    #[serde(rename = "progressToken")]
    progress_token: Option<Value>,
    // An invalid trace context is ignored.
    #[serde(default)]
    traceparent: Value,
    #[serde(default)]
    tracestate: Value,
}

/// An error of the protocol.
fn rpc_error(code: i32, message: &str) -> Value {
    value!({"code": code, "message": message})
}

impl McpRequest {
    /// Reads a request.
    ///
    /// # Errors
    /// The complete response, if the request is invalid or needs no agents.
    pub(crate) fn read(headers: &HeaderMap, body: &[u8]) -> Result<Self, Response> {
        let bad_request = |id: &Value, failure: Value| error(StatusCode::BAD_REQUEST, id, &failure);
        let message: RpcMessage<'_> = object(body).map_err(|reason| {
            let code = match reason.is_data() {
                true => INVALID_REQUEST,
                false => PARSE_ERROR,
            };
            let reason = format!("body: expected one JSON-RPC request: {reason}");
            bad_request(&Value::Null, rpc_error(code, &reason))
        })?;
        let params = message.params.map_or("{}", RawValue::get);
        let params = object::<Params<'_>>(params.as_bytes());
        let Some(id) = message.id else {
            let cancelled = params.ok().and_then(|params| params.request_id);
            let cancelled = cancelled.filter(|_| message.method == "notifications/cancelled");
            // Other notifications have no meaning.
            return cancelled.map(Self::Cancel).ok_or_else(accepted);
        };
        if id.get().starts_with(['{', '[']) {
            let failure = rpc_error(INVALID_REQUEST, "id: expected a string or a number");
            return Err(bad_request(&Value::Null, failure));
        }
        let id = value!(id);
        let mut params = params.map_err(|reason| {
            let failure = rpc_error(INVALID_PARAMS, &format!("params: {reason}"));
            bad_request(&id, failure)
        })?;
        let meta = params.meta.take().unwrap_or_default();
        // The latest revision has no `initialize`.
        let version = headers.get(VERSION_HEADER);
        let is_latest = meta.version.is_some() || version.is_some_and(|version| version == LATEST);
        let checked = match is_latest {
            true => check_metadata(headers, &message.method, &params, &meta),
            false => check_version(headers),
        };
        checked.map_err(|failure| bad_request(&id, failure))?;
        match message.method.as_str() {
            "tools/list" => Ok(Self::List(id)),
            "tools/call" => match McpCall::new(&id, params, meta) {
                Ok(call) => Ok(Self::Call(call)),
                Err(failure) => Err(error(StatusCode::OK, &id, &failure)),
            },
            "server/discover" => Err(result(&id, discovered())),
            "initialize" if !is_latest => Err(result(&id, initialized(&params))),
            "ping" if !is_latest => {
                let pong = value!({"jsonrpc": "2.0", "id": id, "result": {}});
                Err(json(StatusCode::OK, &pong))
            }
            method => {
                let method = excerpt(method);
                let reason = format!("there is no method {method:?}: this server has only tools");
                let status = match is_latest {
                    true => StatusCode::NOT_FOUND,
                    // In earlier revisions, 404 would mean that a session has ended.
                    false => StatusCode::OK,
                };
                Err(error(status, &id, &rpc_error(METHOD_NOT_FOUND, &reason)))
            }
        }
    }
}

impl McpCall {
    fn new(id: &Value, params: Params<'_>, meta: Meta) -> Result<Self, Value> {
        let invalid = |reason: &str| rpc_error(INVALID_PARAMS, reason);
        let expected = || invalid("params.name: expected the name of a tool");
        let tool = params.name.ok_or_else(expected)?;
        let arguments = params.arguments.map_or("{}", RawValue::get);
        let mut arguments: BTreeMap<String, &RawValue> =
            json_tree::parse_shallow(arguments.as_bytes())
                .map_err(|reason| invalid(&format!("params.arguments: {reason}")))?;
        // The node that runs the agent checks them.
        arguments.retain(|name, _| ["query", "session_id", "context"].contains(&name.as_str()));
        let body = serde_json::to_vec(&arguments).expect("JSON can be written again");
        let parent = meta.traceparent.as_str();
        let trace =
            parent.and_then(|parent| TraceHeaders::of_fields(parent, meta.tracestate.as_str()));
        Ok(Self {
            id: id.clone(),
            tool,
            body: body.into(),
            progress_token: meta.progress_token,
            trace: trace.map(Box::new),
        })
    }

    /// Answers with the outcome of the run. An error becomes one of the tool, with the same text. If
    /// there is no such agent, it is one of the protocol: the client's list of tools is old.
    pub(crate) fn finish(&self, outcome: RunOutcome) -> Response {
        let mut response = match &outcome.end {
            RunEnd::Failed(failure) if outcome.is_unknown_agent() => error(
                StatusCode::OK,
                &self.id,
                &rpc_error(INVALID_PARAMS, &failure.detail),
            ),
            _ => result(&self.id, tool_result(&outcome)),
        };
        // The status is always 200, so the record of the request learns the outcome from this.
        let status = AnswerStatus::default();
        status.set(true, &recorded_outcome(&outcome.end));
        response.extensions_mut().insert(status);
        with_run_headers(response, outcome.headers)
    }
}

fn tool_result(outcome: &RunOutcome) -> Value {
    let block = |text: &str| value!({"type": "text", "text": text});
    match &outcome.end {
        RunEnd::Answered(run) => {
            let session_id = Some(&run.session_id).filter(|id| !id.is_empty());
            let mut fields = value!({"answer": run.answer, "session_id": session_id});
            let mut blocks = vec![block(&run.answer)];
            if let Some(reason) = run.incomplete_reason() {
                fields["finish_reason"] = reason.into();
                // The model of the client reads only the text.
                blocks.push(block(&format!(
                    "[The answer is incomplete: finish_reason {reason}]"
                )));
            }
            value!({"isError": false, "structuredContent": fields, "content": blocks})
        }
        RunEnd::OtherContent => {
            value!({"isError": false, "content": [block(&String::from_utf8_lossy(&outcome.body))]})
        }
        RunEnd::Failed(error) if error.may_have_acted => {
            let warning = "[The agent may have acted. Check that before you call it again.]";
            let blocks = [block(&error.detail), block(warning)];
            value!({"isError": true, "structuredContent": error, "content": blocks})
        }
        RunEnd::Failed(error) => value!({"isError": true, "content": [block(&error.detail)]}),
    }
}

fn recorded_outcome(end: &RunEnd) -> AnswerOutcome {
    let RunEnd::Failed(error) = end else {
        return AnswerOutcome::Complete;
    };
    let detail = error.detail.as_str().into();
    match error.status.as_u16() {
        429 | 500.. => AnswerOutcome::Failed(detail),
        _ => AnswerOutcome::Refused(detail),
    }
}

/// Answers the request `id` with the list of tools. Clients reject some names of agents, so the names of the tools can differ: see
/// [`tool_names::find`].
pub(crate) fn list_tools(id: &Value, agents: &[AgentStatus]) -> Response {
    let names: Vec<&str> = agents.iter().map(|agent| agent.name.as_str()).collect();
    let tools = agents.iter().zip(tool_names::valid_names(&names));
    let tools = tools.map(|(agent, name)| {
        let description = agent.description.clone();
        let description = description.unwrap_or_else(|| format!("Asks the agent {}.", agent.name));
        value!({"name": name, "description": description, "inputSchema": {
            "type": "object",
            "properties": {
                "query": {"type": "string", "description": "The question or task for the agent."},
                "session_id": {
                    "type": "string",
                    "description": "A name for the conversation. Calls with the same name continue it.",
                },
                // A run takes any JSON here, but some model servers reject each request that offers an argument without a type.
                "context": {"type": "object", "description": "More information for the agent."},
            },
            "required": ["query"],
        }})
    });
    // The macro would copy the tools.
    let mut fields = value!({"tools": [], "ttlMs": 0, "cacheScope": "private"});
    fields["tools"] = tools.collect();
    result(id, fields)
}

/// The response to a message without an answer.
pub(crate) fn accepted() -> Response {
    let mut accepted = Response::new(empty());
    *accepted.status_mut() = StatusCode::ACCEPTED;
    accepted
}

/// Reads a JSON object. On its own, serde also accepts a list of the fields.
fn object<'a, T: Deserialize<'a>>(json: &'a [u8]) -> Result<T, serde_json::Error> {
    match json.trim_ascii_start().starts_with(b"[") {
        true => Err(serde_json::Error::custom(
            "expected an object, found a list",
        )),
        false => json_tree::parse(json),
    }
}

/// Checks what each request of the latest revision contains. Proxies route by the headers, so they must agree with the body.
fn check_metadata(
    headers: &HeaderMap,
    method: &str,
    params: &Params<'_>,
    meta: &Meta,
) -> Result<(), Value> {
    let (Some(version), Some(_)) = (meta.version.as_deref(), meta.capabilities) else {
        let reason = format!("params._meta: expected {VERSION_KEY} and {CAPABILITIES_KEY}");
        return Err(rpc_error(INVALID_PARAMS, &reason));
    };
    let name = params.name.as_deref().filter(|_| method == "tools/call");
    for (header, expected) in [
        (VERSION_HEADER, Some(version)),
        (METHOD_HEADER, Some(method)),
        (NAME_HEADER, name),
    ] {
        let agrees = |text| {
            headers
                .get(&header)
                .is_some_and(|value| is_value_of(value, text))
        };
        if !expected.is_none_or(agrees) {
            let reason = format!("the header {header} differs from the body");
            return Err(rpc_error(HEADER_MISMATCH, &reason));
        }
    }
    match version {
        LATEST => Ok(()),
        _ => Err(unsupported(version)),
    }
}

/// Checks the header that clients of earlier revisions send after `initialize`.
fn check_version(headers: &HeaderMap) -> Result<(), Value> {
    let Some(version) = headers.get(VERSION_HEADER) else {
        return Ok(());
    };
    match WITH_HANDSHAKE.iter().any(|known| version == known) {
        true => Ok(()),
        false => Err(unsupported(&String::from_utf8_lossy(version.as_bytes()))),
    }
}

fn unsupported(version: &str) -> Value {
    let mut failure = rpc_error(UNSUPPORTED_VERSION, "unsupported protocol version");
    failure["data"] = value!({"supported": versions(), "requested": excerpt(version)});
    failure
}

fn versions() -> Vec<&'static str> {
    [LATEST].into_iter().chain(WITH_HANDSHAKE).collect()
}

/// The answer to `initialize`. There is no session.
fn initialized(params: &Params<'_>) -> Value {
    let requested = params.protocol_version.as_deref();
    let version = WITH_HANDSHAKE
        .iter()
        .find(|known| Some(**known) == requested);
    value!({
        "protocolVersion": version.unwrap_or(&WITH_HANDSHAKE[0]),
        "capabilities": {"tools": {}},
        "serverInfo": program(),
    })
}

fn discovered() -> Value {
    value!({
        "supportedVersions": versions(),
        "capabilities": {"tools": {}},
        "ttlMs": 0,
        "cacheScope": "private",
    })
}

/// The response with the result of a request.
fn result(id: &Value, mut fields: Value) -> Response {
    fields["resultType"] = value!("complete");
    fields["_meta"] = value!({"io.modelcontextprotocol/serverInfo": program()});
    let mut answer = value!({"jsonrpc": "2.0", "id": id});
    answer["result"] = fields;
    json(StatusCode::OK, &answer)
}

fn error(status: StatusCode, id: &Value, failure: &Value) -> Response {
    let answer = value!({"jsonrpc": "2.0", "id": id, "error": failure});
    json(status, &answer)
}

#[cfg(test)]
mod tests {
    use super::*;
    use http_body_util::BodyExt;

    /// The status and the message that answer a request without a call of a tool.
    async fn answer(headers: &[(&str, &str)], body: &str) -> (u16, Value) {
        let headers = headers.iter().map(|(name, value)| {
            let name: hyper::header::HeaderName = name.parse().expect("a name");
            (name, value.parse().expect("a value"))
        });
        let response = McpRequest::read(&headers.collect(), body.as_bytes()).expect_err(body);
        let status = response.status().as_u16();
        let body = response
            .into_body()
            .collect()
            .await
            .expect("whole")
            .to_bytes();
        (status, serde_json::from_slice(&body).unwrap_or_default())
    }

    fn latest(method: &str, params: &str) -> String {
        format!(
            r#"{{"jsonrpc":"2.0","id":1,"method":"{method}","params":{{{params}"_meta":{{"{VERSION_KEY}":"{LATEST}","{CAPABILITIES_KEY}":{{}}}}}}}}"#
        )
    }

    #[tokio::test]
    async fn a_client_may_begin_by_any_revision() {
        for (requested, expected) in [("2025-06-18", "2025-06-18"), ("2024-11-05", "2025-11-25")] {
            let body = format!(
                r#"{{"id":"a","method":"initialize","params":{{"protocolVersion":"{requested}"}}}}"#
            );
            let (status, message) = answer(&[], &body).await;
            assert_eq!((status, &message["id"]), (200, &value!("a")));
            assert_eq!(message["result"]["protocolVersion"], expected);
        }
        let notification = r#"{"method":"notifications/initialized"}"#;
        assert_eq!(answer(&[], notification).await, (202, Value::Null));
        let headers = [
            ("mcp-protocol-version", LATEST),
            ("mcp-method", "server/discover"),
        ];
        let (status, message) = answer(&headers, &latest("server/discover", "")).await;
        assert_eq!(
            (status, &message["result"]["supportedVersions"][0]),
            (200, &value!(LATEST))
        );
    }

    #[tokio::test]
    async fn invalid_requests_are_rejected_with_the_reason() {
        let version = ("mcp-protocol-version", LATEST);
        let call = latest("tools/call", r#""name":"b","#);
        for (headers, body, status, code, reason) in [
            (
                &[][..],
                "{",
                400,
                PARSE_ERROR,
                "expected one JSON-RPC request",
            ),
            (
                &[],
                r#"[1,"tools/list",{}]"#,
                400,
                INVALID_REQUEST,
                "found a list",
            ),
            (
                &[],
                r#"{"id":{},"method":"ping"}"#,
                400,
                INVALID_REQUEST,
                "id: expected",
            ),
            (
                &[],
                r#"{"id":1,"method":"tools/call","params":{"name":7}}"#,
                400,
                INVALID_PARAMS,
                "params",
            ),
            (
                &[],
                r#"{"id":1,"method":"tools/call"}"#,
                200,
                INVALID_PARAMS,
                "params.name",
            ),
            (
                &[],
                r#"{"id":1,"method":"prompts/list"}"#,
                200,
                METHOD_NOT_FOUND,
                "prompts/list",
            ),
            (
                &[("mcp-protocol-version", "1999-01-01")],
                r#"{"id":1,"method":"tools/list"}"#,
                400,
                UNSUPPORTED_VERSION,
                "unsupported",
            ),
            (
                &[version],
                r#"{"id":1,"method":"tools/list"}"#,
                400,
                INVALID_PARAMS,
                "_meta",
            ),
            (
                &[version, ("mcp-method", "ping")],
                &*call,
                400,
                HEADER_MISMATCH,
                "mcp-method",
            ),
            (
                &[version, ("mcp-method", "tools/call"), ("mcp-name", "a")],
                &*call,
                400,
                HEADER_MISMATCH,
                "mcp-name",
            ),
            (
                &[version, ("mcp-method", "ping")],
                &*latest("ping", ""),
                404,
                METHOD_NOT_FOUND,
                "ping",
            ),
        ] {
            let (found, message) = answer(headers, body).await;
            let error = &message["error"];
            assert_eq!(
                (found, &error["code"]),
                (status, &value!(code)),
                "{body}: {message}"
            );
            let text = error["message"].as_str().unwrap_or_default();
            assert!(text.contains(reason), "{body}: {text}");
        }
    }
}
