//! The formats of streamed responses: server-sent events and JSON lines.

pub mod event_splitter;
pub mod failed_response;
pub mod json_lines;
pub mod sse;
