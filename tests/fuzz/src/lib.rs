//! Fuzz targets: functions that panic if an input breaks a rule.
//!
//! libFuzzer calls them through `fuzz_targets/`. `tests/mutations.rs` calls them without libFuzzer, with a fixed number of
//! inputs. Both start from the inputs in [`seeds`].

#![forbid(unsafe_code)]

pub mod address;
pub mod bytes;
pub mod decode;
pub mod event_stream;
pub mod form;
pub mod http_client;
pub mod merge;
pub mod model_request;
pub mod operations;
pub mod packets;
pub mod seeds;
pub mod settings;
pub mod table;

/// Checks one input.
pub type Target = fn(&[u8]);

/// All targets and their names.
pub const TARGETS: [(&str, Target); 10] = [
    ("decode", decode::run),
    ("merge", merge::run),
    ("operations", operations::run),
    ("settings", settings::run),
    ("address", address::run),
    ("http_client", http_client::run),
    ("event_stream", event_stream::run),
    ("form", form::run),
    ("table", table::run),
    ("model_request", model_request::run),
];
