//! An MCP server whose tools an agent uses.
//!
//! The server is called by the latest revision. If it rejects that, it gets `initialize` and, if it opens a session, the id of
//! the session with each request.

mod header_parameters;
mod transport;

use super::{LATEST, VERSION_HEADER, WITH_HANDSHAKE, header_value, program};
use crate::tools::call_context::ToolCallContext;
use crate::tools::endpoint::ToolEndpoint;
use astromesh_core::text::excerpt;
use hyper::header::{HeaderMap, HeaderName, HeaderValue};
use serde::Deserialize;
use serde_json::{Map, Value, json as value};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;
use tokio::sync::{Mutex, RwLock, Semaphore};
use tokio::time::{Instant, timeout};

/// How long a list of tools is used before the server is asked again.
const LIST_TTL: Duration = Duration::from_secs(15);

/// A run waits at most so long for the list.
const LIST_TIMEOUT: Duration = Duration::from_secs(5);

/// The most tools that are read from one server. An agent uses fewer, and names the others.
const MAX_TOOLS: usize = 1_024;

/// The most pages of one list. Some may be empty, such as those of a server that leaves out what the caller must not use.
const MAX_PAGES: usize = 100;

const SESSION_HEADER: HeaderName = HeaderName::from_static("mcp-session-id");

/// The most messages without a result that are on their way to a server. More are not sent.
const MAX_NOTICES: usize = 64;

/// An MCP server.
#[derive(Debug)]
pub(crate) struct McpServer {
    pub(crate) endpoint: Arc<ToolEndpoint>,
    next_id: AtomicU64,
    /// For messages without a result.
    notices: Arc<Semaphore>,
    /// How the server was called last. It is locked while a session begins.
    session: RwLock<Arc<McpSession>>,
    /// The last list, and until when it is used.
    list: Mutex<Option<(ToolList, Instant)>>,
}

/// The tools of a server, or why there are none.
type ToolList = Result<Vec<Arc<McpTool>>, String>;

/// A tool of a server.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct McpTool {
    pub(crate) name: String,
    #[serde(default)]
    pub(crate) description: String,
    /// The arguments as a JSON schema.
    #[serde(default)]
    pub(crate) input_schema: Value,
    /// What the server says about its effects.
    #[serde(default)]
    annotations: Value,
}

impl McpTool {
    /// Whether a second call with the same arguments changes nothing.
    pub(crate) fn may_be_repeated(&self) -> bool {
        let hints = ["readOnlyHint", "idempotentHint"];
        hints
            .iter()
            .any(|hint| self.annotations.get(hint) == Some(&Value::Bool(true)))
    }
}

/// How the server is called: the header fields with the revision of the protocol, which is unknown before the answer to `initialize`, and
/// with the id of the session, if the server has opened one. The latest revision has no sessions.
#[derive(Debug, Default)]
struct McpSession(HeaderMap);

impl McpSession {
    fn latest() -> Self {
        let version = (VERSION_HEADER, HeaderValue::from_static(LATEST));
        Self([version].into_iter().collect())
    }

    fn is_latest(&self) -> bool {
        matches!(self.0.get(VERSION_HEADER), Some(version) if version == LATEST)
    }
}

/// Why there is no result.
enum McpError {
    /// The server rejected the request. It may speak only earlier revisions.
    Rejected(String),
    /// The server rejected the request, probably because it does not know the session any more.
    SessionEnded(String),
    Failed(String),
}

impl McpServer {
    pub(crate) fn new(endpoint: ToolEndpoint) -> Self {
        Self {
            endpoint: Arc::new(endpoint),
            next_id: AtomicU64::new(1),
            notices: Arc::new(Semaphore::new(MAX_NOTICES)),
            session: RwLock::new(Arc::new(McpSession::latest())),
            list: Mutex::default(),
        }
    }

    /// The tools that the server has now.
    pub(crate) async fn tools(&self) -> ToolList {
        let mut last = self.list.lock().await;
        if let Some((list, end)) = &*last
            && Instant::now() < *end
        {
            return list.clone();
        }
        let began = Instant::now();
        let list = timeout(LIST_TIMEOUT, self.connect()).await;
        let list = list.unwrap_or_else(|_| {
            let reason = format!("did not list its tools within {LIST_TIMEOUT:?}");
            Err(McpError::Failed(reason))
        });
        let list = list.map_err(|error| self.endpoint.without_secrets(self.describe(error)));
        let lifetime = match list {
            Ok(_) => LIST_TTL,
            // What fails at once is asked again soon: the server may only restart.
            Err(_) => LIST_TTL.min(3 * began.elapsed()),
        };
        *last = Some((list.clone(), Instant::now() + lifetime));
        list
    }

    /// Calls a tool and returns its result as text.
    pub(crate) async fn call(
        &self,
        tool: &McpTool,
        arguments: &Map<String, Value>,
        context: &ToolCallContext,
    ) -> Result<String, String> {
        let params = value!({"name": tool.name, "arguments": arguments});
        let send = async |session: &McpSession| {
            let method = "tools/call";
            self.send(session, method, &params, Some((tool, context)))
                .await
        };
        let session = self.session().await;
        let result = match send(&session).await {
            // The tool has not run.
            Err(McpError::SessionEnded(_)) => match self.begin_session(&session).await {
                Ok(session) => send(&session).await,
                Err(error) => Err(error),
            },
            result => result,
        };
        let (_, result) = result.map_err(|error| self.describe(error))?;
        result_text(&result)
    }

    /// Lists the tools by the revision that the server spoke last. If it rejects that, it may have been updated.
    async fn connect(&self) -> Result<Vec<Arc<McpTool>>, McpError> {
        let known = self.session().await;
        let list = self.list_tools(&known).await;
        if !matches!(list, Err(McpError::Rejected(_) | McpError::SessionEnded(_))) {
            return list;
        }
        if !known.is_latest() {
            let latest = McpSession::latest();
            let list = self.list_tools(&latest).await;
            if list.is_ok() {
                *self.session.write().await = Arc::new(latest);
                return list;
            }
        }
        let session = self.begin_session(&known).await?;
        self.list_tools(&session).await
    }

    async fn list_tools(&self, session: &McpSession) -> Result<Vec<Arc<McpTool>>, McpError> {
        #[derive(Deserialize)]
        #[serde(rename_all = "camelCase")]
        struct ToolPage {
            tools: Vec<Arc<McpTool>>,
            next_cursor: Option<String>,
        }
        let (mut tools, mut params) = (Vec::new(), value!({}));
        for _ in 0..MAX_PAGES {
            let list = self.send(session, "tools/list", &params, None);
            let (_, page) = list.await?;
            let page = serde_json::from_value::<ToolPage>(page).map_err(|error| {
                McpError::Failed(format!("sent an invalid list of tools: {error}"))
            })?;
            for tool in page.tools {
                match header_parameters::check(&tool.input_schema) {
                    Ok(()) => tools.push(tool),
                    Err(reason) => log::debug!(
                        "the MCP tool {:?} is left out: {reason}",
                        excerpt(&tool.name)
                    ),
                }
            }
            match page.next_cursor {
                Some(cursor) if tools.len() < MAX_TOOLS => {
                    params = value!({"cursor": cursor});
                }
                _ => break,
            }
        }
        tools.truncate(MAX_TOOLS);
        Ok(tools)
    }

    async fn session(&self) -> Arc<McpSession> {
        Arc::clone(&*self.session.read().await)
    }

    /// Begins a session in place of one that has ended. Several calls can fail at the same time: the first one begins the session, and
    /// the others get the same.
    async fn begin_session(&self, ended: &Arc<McpSession>) -> Result<Arc<McpSession>, McpError> {
        let mut session = self.session.write().await;
        if Arc::ptr_eq(&session, ended) {
            *session = Arc::new(self.initialize().await?);
        }
        Ok(Arc::clone(&session))
    }

    /// Begins with an earlier revision.
    async fn initialize(&self) -> Result<McpSession, McpError> {
        let params = value!({
            "protocolVersion": WITH_HANDSHAKE[0], "capabilities": {}, "clientInfo": program(),
        });
        let mut session = McpSession::default();
        let (headers, result) = self.send(&session, "initialize", &params, None).await?;
        let version = result["protocolVersion"].as_str().map(header_value);
        let id = headers.get(SESSION_HEADER).cloned();
        session
            .0
            .extend(version.map(|version| (VERSION_HEADER, version)));
        session.0.extend(id.map(|id| (SESSION_HEADER, id)));
        let (method, params) = ("notifications/initialized", value!({}));
        // The response to a notification has no content.
        drop(self.send(&session, method, &params, None).await);
        Ok(session)
    }

    /// The text for the model and for people. The query of the URL may be secret.
    fn describe(&self, error: McpError) -> String {
        let url = &self.endpoint.url;
        let host = url.authority().map_or("", |host| host.as_str());
        let place = format!("{host}{}", url.path());
        let reason = match error {
            McpError::Rejected(reason) | McpError::SessionEnded(reason) => {
                format!("rejected the request: {reason}")
            }
            McpError::Failed(reason) => reason,
        };
        format!("MCP server {place}: {reason}")
    }
}

/// The result of a tool as text for the model. Images and sounds are left out.
fn result_text(result: &Value) -> Result<String, String> {
    let blocks = result["content"].as_array().into_iter().flatten();
    let texts = blocks.map(|block| {
        let resource = &block["resource"];
        let mut places = [
            &block["text"],
            &resource["text"],
            &block["uri"],
            &resource["uri"],
        ]
        .into_iter();
        let kind = block["type"].as_str().unwrap_or("content");
        let text = places.find_map(Value::as_str);
        text.map_or_else(|| format!("[{kind} is left out]"), str::to_owned)
    });
    let mut text = texts.collect::<Vec<_>>().join("\n");
    if text.is_empty() && !result["structuredContent"].is_null() {
        text = result["structuredContent"].to_string();
    }
    match result["isError"] == true {
        true => Err(text),
        false => Ok(text),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::run::nesting::Depth;
    use crate::tools::call_context::ToolCaller;
    use futures_util::FutureExt;
    use hyper::HeaderMap;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;

    /// Reads a request, and answers with the progress of its call and the result.
    async fn answer_with_progress(listener: TcpListener) {
        let (mut client, _) = listener.accept().await.expect("a connection");
        let mut request = Vec::new();
        let call: Value = loop {
            let read = client.read_buf(&mut request).await;
            assert!(read.expect("it is open") > 0);
            let text = String::from_utf8_lossy(&request);
            let body = text.split_once("\r\n\r\n").map(|(_, body)| body);
            if let Some(call) = body.and_then(|body| serde_json::from_str(body).ok()) {
                break call;
            }
        };
        let token = &call["params"]["_meta"]["progressToken"];
        let progress = value!({"method": "notifications/progress", "params": {"progressToken": token, "progress": 1}});
        let result = value!({"id": call["id"], "result": {"content": []}});
        let events = format!("data: {progress}\n\ndata: {result}\n\n");
        let head =
            "HTTP/1.1 200 OK\r\nconnection: close\r\ncontent-type: text/event-stream\r\n\r\n";
        let response = head.to_owned() + &events;
        let written = client.write_all(response.as_bytes()).await;
        written.expect("the client reads");
    }

    #[tokio::test]
    async fn a_call_hears_of_its_progress() {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let address = listener.local_addr().expect("it is bound");
        let url = format!("http://{address}/mcp").parse().expect("a URL");
        let server = McpServer::new(ToolEndpoint::new(&url, HeaderMap::new()));
        let tool = value!({"name": "research"});
        let tool: McpTool = serde_json::from_value(tool).expect("a tool");
        let arguments = Map::new();
        let caller = ToolCaller::new(Depth::default(), None);
        let context = caller.begin_call("research", &arguments);
        let (result, ()) = tokio::join!(
            server.call(&tool, &arguments, &context),
            answer_with_progress(listener)
        );
        assert_eq!(result, Ok(String::new()));
        assert!(context.progress.notified().now_or_never().is_some());
    }
}
