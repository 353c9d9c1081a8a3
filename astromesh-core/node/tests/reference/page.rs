//! Writes the tables of `docs/reference/http-api.md`. What only nodes send is left to the OpenAPI
//! document.

use super::headers::{HEADERS, Header};
use super::operation::{Group, Operation};
use super::operations;
use astromesh_server::access::Access;

const END: &str = "<!-- end of the generated part -->";

/// Returns the page with a current text after each comment that begins a generated part.
pub(super) fn with_tables(page: &str) -> String {
    let groups = operations::groups();
    let for_clients = groups.iter().filter(|group| !group.is_internal());
    let tables: Vec<_> = for_clients.map(routes).collect();
    let parts = [
        ("routes", tables.join("\n")),
        ("request headers", headers(|header| header.request)),
        ("response headers", headers(|header| header.response)),
    ];
    parts.iter().fold(page.to_owned(), |page, (name, text)| {
        with_part(&page, name, text)
    })
}

pub(super) fn with_part(page: &str, name: &str, text: &str) -> String {
    let start = format!("<!-- generated: {name} -->");
    let (before, rest) = page.split_once(&start).expect(name);
    let (_, after) = rest.split_once(END).expect(END);
    format!("{before}{start}\n\n{text}\n{END}{after}")
}

pub(super) fn table(columns: &[&str], rows: impl Iterator<Item = Vec<String>>) -> String {
    let mut lines = vec![columns.join(" | "), vec!["---"; columns.len()].join(" | ")];
    lines.extend(rows.map(|row| row.join(" | ")));
    let lines: Vec<_> = lines.iter().map(|line| format!("| {line} |\n")).collect();
    lines.concat()
}

fn routes(group: &Group) -> String {
    let has_apis = group
        .operations
        .iter()
        .any(|operation| operation.follows.is_some());
    let columns = &["request", "needs", "purpose", "API"][..3 + usize::from(has_apis)];
    let rows = group
        .operations
        .iter()
        .map(|operation| row(operation)[..columns.len()].to_vec());
    format!(
        "### {}\n\n{}\n\n{}",
        group.title,
        group.description,
        table(columns, rows)
    )
}

fn row(operation: &Operation) -> [String; 4] {
    let needs = match operation.access() {
        Access::Anyone if operation.is_signed => "a secret of the channel".to_owned(),
        Access::Anyone => "nothing".to_owned(),
        Access::Client(scope) => format!("`{scope}`"),
        Access::AnyClient => "any token".to_owned(),
        Access::MeshKey => "the mesh key".to_owned(),
        Access::Invited => "a join code".to_owned(),
    };
    let purpose = match operation.page {
        Some(page) => format!("[{}]({})", operation.summary, link(page)),
        None => operation.summary.to_owned(),
    };
    let api = operation
        .follows
        .map(|api| format!("[{}]({})", api.name, api.url));
    let request = format!("`{} {}`", operation.method, operation.path);
    [request, needs, purpose, api.unwrap_or_default()]
}

/// Turns a path below `docs/` into a link from `docs/reference/`.
fn link(page: &str) -> String {
    match page.strip_prefix("reference/") {
        Some(name) => name.to_owned(),
        None => format!("../{page}"),
    }
}

fn headers(meaning: fn(&Header) -> Option<&'static str>) -> String {
    let headers = HEADERS.iter().filter(|header| !header.is_internal);
    let row = |header: &Header| {
        Some(vec![
            format!("`{}`", header.name),
            meaning(header)?.to_owned(),
        ])
    };
    table(&["header", "meaning"], headers.filter_map(row))
}
