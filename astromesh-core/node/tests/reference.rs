//! Generates the reference of the HTTP API and the schemas of the configuration files, and fails if the files in `docs/` differ.
//!
//! `UPDATE_DOCS=1 cargo test reference` writes the files. The scopes and services come from the table of routes, and the schemas
//! from the types. `operations` and `headers` add what only a person can say.

mod bodies;
mod coverage;
mod file_schemas;
mod headers;
mod model_apis;
mod openapi;
mod operation;
mod operations;
mod page;
mod real_node;
mod schemas;

use serde_json::Value;
use std::fs;
use std::path::{Path, PathBuf};

fn repository() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..")
}

fn read(path: &str) -> String {
    fs::read_to_string(repository().join(path)).expect(path)
}

fn assert_current(path: &str, expected: &str) {
    let text = fs::read_to_string(repository().join(path)).unwrap_or_default();
    if text == expected {
        return;
    }
    if std::env::var_os("UPDATE_DOCS").is_some() {
        fs::write(repository().join(path), expected).unwrap();
        return;
    }
    let mut lines = text.lines().zip(expected.lines());
    let different = lines.find(|(line, expected)| line != expected);
    panic!("{path} is stale, UPDATE_DOCS=1 cargo test reference writes it: {different:?}");
}

/// With sorted keys, a file changes only where its content does.
fn pretty(value: &Value) -> String {
    let mut value = value.clone();
    value.sort_all_objects();
    serde_json::to_string_pretty(&value).unwrap() + "\n"
}

#[test]
fn the_openapi_document_is_current() {
    assert_current("docs/openapi.json", &openapi::document());
}

#[test]
fn the_tables_of_the_api_page_are_current() {
    assert_current(
        "docs/reference/http-api.md",
        &page::with_tables(&read("docs/reference/http-api.md")),
    );
}

#[test]
fn the_tables_of_the_model_apis_are_current() {
    let path = "docs/reference/model-apis.md";
    assert_current(path, &model_apis::with_tables(&read(path)));
}

#[test]
fn the_schemas_of_the_configuration_files_are_current() {
    let (runtime, agent) = (file_schemas::runtime(), file_schemas::agent());
    assert_current("docs/runtime.schema.json", &pretty(&runtime));
    assert_current("docs/agent.schema.json", &pretty(&agent));
}
