//! The id of a response of the Responses API. A later request continues the conversation by it, if it comes to the server that
//! stores the response.

use crate::ModelRequest;
use astromesh_core::http::Body;
use astromesh_core::http::response::Response;
use astromesh_core::model_api::ModelApi;
use astromesh_router::RecentSessions;
use http_body_util::BodyExt;
use hyper::body::{Bytes, Frame};
use maia::NodeId;
use memchr::memmem;
use std::sync::Arc;

/// The id is among the first fields, also in the first event of a stream.
const MAX_BYTES: usize = 8 * 1_024;

/// Remembers that `server` answers a request, and that it has the response by its id.
pub(crate) fn remember(
    last: &Arc<RecentSessions>,
    request: &ModelRequest,
    server: NodeId,
    response: Response,
) -> Response {
    request.conversation.answered(last, server.clone());
    if request.api != ModelApi::Responses {
        return response;
    }
    let last = Arc::clone(last);
    response.map(|body| watch(body, move |id| last.insert(id, server)))
}

/// Passes `body` on, and calls `found` with the id.
fn watch(body: Body, found: impl FnOnce(&str) + Send + 'static) -> Body {
    // What came until now, and how many bytes of it are certain to come before the field.
    let (mut start, mut searched) = (Vec::new(), 0);
    let mut found = Some(found);
    let look = move |frame: &Frame<Bytes>| {
        let Some(data) = frame.data_ref().filter(|_| found.is_some()) else {
            return;
        };
        let room = MAX_BYTES - start.len();
        start.extend_from_slice(&data[..data.len().min(room)]);
        let id = find(&start, &mut searched);
        if let Some(id) = id {
            found.take().into_iter().for_each(|found| found(id));
        }
        if found.is_none() || start.len() == MAX_BYTES {
            (found, start) = (None, Vec::new());
        }
    };
    body.inspect_frame(look).boxed_unsync()
}

/// The first value of a field `id`. The next search begins at `searched`.
fn find<'a>(start: &'a [u8], searched: &mut usize) -> Option<&'a str> {
    const FIELD: &[u8] = b"\"id\"";
    let Some(place) = memmem::find(&start[*searched..], FIELD) else {
        // The field may have begun.
        *searched = start.len().saturating_sub(FIELD.len() - 1);
        return None;
    };
    *searched += place;
    let value = start[*searched + FIELD.len()..].trim_ascii_start();
    let value = value
        .strip_prefix(b":")?
        .trim_ascii_start()
        .strip_prefix(b"\"")?;
    let end = value.iter().position(|byte| *byte == b'"')?;
    std::str::from_utf8(&value[..end]).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_id_is_found_in_answers_and_streams() {
        for (start, id) in [
            (r#"{"id":"resp_1","object":"response"}"#, Some("resp_1")),
            (r#"{"created_at": 1, "id" : "resp_1""#, Some("resp_1")),
            (
                "event: response.created\ndata: {\"type\":\"response.created\",\"response\":{\"id\":\"resp_1\"",
                Some("resp_1"),
            ),
            (r#"{"id":"resp_"#, None),
            (r#"{"id":null}"#, None),
            ("", None),
        ] {
            // However it arrives.
            for size in 1..=start.len() {
                let (mut searched, mut found) = (0, None);
                for end in (size..start.len()).step_by(size).chain([start.len()]) {
                    found = found.or_else(|| find(&start.as_bytes()[..end], &mut searched));
                }
                assert_eq!(found, id, "{start} in parts of {size}");
            }
        }
    }
}
