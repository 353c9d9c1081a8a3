//! `GET /openapi.json`: the description of the HTTP API.

use crate::api::call::{Call, HandlerResult};
use astromesh_core::http::full;
use astromesh_core::http::response::Response;
use hyper::header::{CONTENT_TYPE, HeaderValue};

/// `tests/reference.rs` generates the file and fails if it is stale, so the daemon does not contain the generator.
const DOCUMENT: &[u8] = include_bytes!("../../../../docs/openapi.json");

pub(crate) async fn describe(_: Call<'_>) -> HandlerResult {
    let mut response = Response::new(full(DOCUMENT));
    let json = HeaderValue::from_static("application/json");
    response.headers_mut().insert(CONTENT_TYPE, json);
    Ok(response)
}
