//! Each route and each header is described, and nothing else is.

use super::headers::HEADERS;
use super::{openapi, operations, read, repository};
use astromesh_node::RouteSummary;
use maia::wire::Endpoint;
use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

#[test]
fn each_route_has_a_description() {
    let operations = operations::all();
    for route in RouteSummary::all() {
        let is_described = operations.iter().any(|it| it.route() == route);
        assert!(
            is_described,
            "describe {} in tests/reference/operations/",
            route.path
        );
    }
}

/// The route `/v1/mesh/{call}` stands for all of them.
#[test]
fn each_call_of_the_protocol_has_a_description() {
    let (operations, source) = (operations::all(), read("maia/src/wire.rs"));
    let endpoints: Vec<_> = source.split('"').filter_map(Endpoint::at).collect();
    assert!(endpoints.contains(&Endpoint::Heartbeat), "{endpoints:?}");
    for endpoint in endpoints {
        let request = (endpoint.method(), endpoint.path());
        let is_described = operations.iter().any(|it| (it.method, it.path) == request);
        assert!(
            is_described,
            "describe {request:?} in tests/reference/operations/"
        );
    }
}

#[test]
fn each_operation_has_its_own_id_and_a_response() {
    let mut ids = BTreeSet::new();
    for operation in operations::all() {
        assert!(ids.insert(operation.id), "{} occurs twice", operation.id);
        assert!(!operation.responses.is_empty(), "{}", operation.id);
    }
}

/// Adds the names of our own headers that the sources below `folder` have as a literal.
fn add_headers(folder: &Path, is_source: bool, names: &mut BTreeSet<String>) {
    for entry in fs::read_dir(folder).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            add_headers(&path, is_source || path.ends_with("src"), names);
        } else if is_source && path.extension().is_some_and(|it| it == "rs") {
            let text = fs::read_to_string(&path).unwrap().to_lowercase();
            let literals = text.split('"').filter(|literal| is_own_header(literal));
            names.extend(literals.map(str::to_owned));
        }
    }
}

fn is_own_header(text: &str) -> bool {
    let name = text
        .strip_prefix("x-astromesh-")
        .or(text.strip_prefix("sec-astromesh-"));
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || c == '-';
    name.is_some_and(|name| !name.is_empty() && name.chars().all(is_allowed))
}

/// Many of the constants are private, so this reads the sources.
#[test]
fn each_header_has_a_description() {
    let mut used = BTreeSet::new();
    for package in ["maia", "astromesh-core", "astromeshd", "astromeshctl"] {
        add_headers(&repository().join(package), false, &mut used);
    }
    let described = HEADERS.iter().map(|header| header.name.to_lowercase());
    let described: BTreeSet<_> = described.filter(|name| is_own_header(name)).collect();
    let different: Vec<_> = used.symmetric_difference(&described).collect();
    assert!(
        different.is_empty(),
        "tests/reference/headers.rs and the sources differ in {different:?}"
    );
}

#[test]
fn each_reference_leads_to_a_component() {
    let document: serde_json::Value = serde_json::from_str(&openapi::document()).unwrap();
    let text = document.to_string();
    let references: Vec<_> = text.split(r##""$ref":"#"##).skip(1).collect();
    assert!(!references.is_empty());
    for rest in references {
        let pointer = rest.split('"').next().unwrap();
        assert!(document.pointer(pointer).is_some(), "{pointer}");
    }
}
