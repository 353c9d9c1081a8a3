//! `GET /openapi.json`: the description of the HTTP API.

use crate::api::call::{Call, HandlerResult};
use astromesh_core::http::full;
use astromesh_core::http::response::Response;
use hyper::header::{CONTENT_TYPE, HeaderValue};
use miniz_oxide::inflate::decompress_to_vec;
use std::sync::LazyLock;

/// `docs/openapi.json`, which `build.rs` has compressed.
static DOCUMENT: LazyLock<Vec<u8>> = LazyLock::new(|| {
    let compressed = include_bytes!(concat!(env!("OUT_DIR"), "/openapi.json.deflate"));
    decompress_to_vec(compressed).expect("the same library has compressed it")
});

pub(crate) async fn describe(_: Call<'_>) -> HandlerResult {
    let mut response = Response::new(full(DOCUMENT.as_slice()));
    let json = HeaderValue::from_static("application/json");
    response.headers_mut().insert(CONTENT_TYPE, json);
    Ok(response)
}
