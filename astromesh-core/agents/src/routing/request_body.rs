//! What the first node reads of the body of a run, before it chooses a node.

use crate::service::Agents;
use astromesh_core::http::body_limit::{Longest, UploadTimeout, Uploader};
use astromesh_core::http::response::{Response, error_response};
use astromesh_core::http::{Body, full, peeked_body};
use astromesh_core::identity::client_name::ClientName;
use astromesh_core::json_tree;
use astromesh_core::text::text_file::plain_json;
use hyper::body::{Body as _, Bytes};
use hyper::{HeaderMap, StatusCode};
use serde::Deserialize;
use serde_json::Value;
use std::time::Duration;

/// The header that names the session if the body is longer than [`SESSION_LOOKUP`], or of unknown length.
const SESSION_HEADER: &str = "x-astromesh-session";

/// The longest body that is searched for a session.
pub(crate) const SESSION_LOOKUP: Longest = Longest {
    bytes: 1_024 * 1_024,
    limit: "run_body_bytes",
};

/// The body of a run at its first node.
pub(crate) enum RequestBody {
    Short(Bytes),
    /// It is long or of unknown length, and is forwarded while it arrives.
    Unread(Body),
}

impl From<RequestBody> for Body {
    fn from(body: RequestBody) -> Self {
        match body {
            RequestBody::Short(bytes) => full(bytes),
            RequestBody::Unread(body) => body,
        }
    }
}

impl Agents {
    /// Reads a body whose length is known and short. The node that runs the request needs all of it before it
    /// begins.
    pub(crate) async fn read_short(
        &self,
        headers: &HeaderMap,
        body: Body,
    ) -> Result<RequestBody, Response> {
        let length = body.size_hint().exact();
        let Some(length) = length.filter(|length| *length <= SESSION_LOOKUP.bytes as u64) else {
            return Ok(RequestBody::Unread(body));
        };
        let bytes = match peeked_body::take_if_buffered(body, length).await {
            Ok(bytes) => bytes,
            Err(body) => {
                let patience = UploadTimeout::Client(self.context.settings.limits.body_timeout);
                self.read_run(headers, body, SESSION_LOOKUP, patience)
                    .await?
            }
        };
        Ok(RequestBody::Short(plain_json(bytes)))
    }

    /// Reads the body of a run. It may wait in a queue for long, so it counts for the share of its client.
    pub(crate) async fn read_run(
        &self,
        headers: &HeaderMap,
        body: Body,
        longest: Longest,
        patience: UploadTimeout,
    ) -> Result<Bytes, Response> {
        let uploader = Uploader {
            client: ClientName::of_request(headers),
            max_wait: Duration::ZERO,
        };
        let body = (self.context.bodies).try_read(body, longest, patience, Some(uploader));
        let respond = |status, detail: &str| error_response(status, detail);
        body.await.map_err(|refusal| refusal.told_by(respond))
    }
}

/// The fields of a run that the first node needs.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct FirstFields {
    session_id: Value,
    pub(crate) stream: Option<bool>,
    /// The client comes back for the answer.
    pub(crate) background: Value,
}

impl FirstFields {
    /// Reads a body that has one of these `names`. Most have none, and need not be parsed. An invalid body is reported by the node that
    /// runs the request.
    pub(crate) fn read(body: &[u8], names: &[&str]) -> Self {
        let text = std::str::from_utf8(body).unwrap_or_default();
        let has_name = names.iter().any(|name| text.contains(name));
        let fields = has_name.then(|| Self::deserialize(json_tree::outline_lossy(body).ok()?).ok());
        fields.flatten().unwrap_or_default()
    }
}

/// Returns the name of the session from the header, or else from the body.
pub(crate) fn session_name(headers: &HeaderMap, body: &[u8]) -> Result<Option<String>, Response> {
    let Some(name) = headers.get(SESSION_HEADER) else {
        return Ok(session_id(body));
    };
    let name = name.to_str().map(str::to_owned).map_err(|_| {
        let detail = format!("{SESSION_HEADER}: expected visible ASCII");
        error_response(StatusCode::BAD_REQUEST, detail)
    });
    name.map(Some)
}

fn session_id(body: &[u8]) -> Option<String> {
    let id = FirstFields::read(body, &["session_id"]).session_id;
    id.as_str().map(str::to_owned)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_session_is_a_field_of_the_body_itself() {
        for (body, session) in [
            (r#"{"query":"a","session_id":"s"}"#, Some("s")),
            (r#"{"query":"a","context":{"session_id":"s"}}"#, None),
            (r#"{"query":"session_id"}"#, None),
            (r#"{"session_id":null}"#, None),
            (r#"{"session_id":7}"#, None),
            ("session_id", None),
            ("", None),
        ] {
            assert_eq!(session_id(body.as_bytes()).as_deref(), session, "{body}");
        }
    }
}
