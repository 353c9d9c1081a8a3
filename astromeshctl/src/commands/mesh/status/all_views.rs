//! The output of `mesh status --all`: how each member sees the mesh.

use crate::terminal::table::{self, Column, TableRow};
use crate::terminal::text::{PLAIN, WARNING, styled};
use astromesh_client::member_views::{MemberView, difference, disagreement, leader};
use astromesh_client::status::count_alive;
use astromesh_core::api::MeshStatus;
use astromesh_core::text::one_line;

const COLUMNS: [Column; 4] = [
    Column::left("NODE"),
    Column::right("ALIVE"),
    Column::left("LEADER"),
    Column::left("DIFFERENCE"),
];

/// Formats a table with a line for each member.
pub(super) fn render(mesh: &MeshStatus, views: &[MemberView]) -> String {
    let rows: Vec<TableRow> = views.iter().map(|view| row(mesh, view)).collect();
    let verdict = match disagreement(mesh, views) {
        Some(disagreement) => styled(WARNING, &format!("! {disagreement}")),
        None => "All members see the same mesh".to_owned(),
    };
    format!("{}\n\n{verdict}", table::render(&COLUMNS, &rows))
}

/// Formats the responses of all members as JSON.
pub(super) fn to_json(views: &[MemberView]) -> String {
    let views = views.iter().map(|view| {
        let (mesh, error) = (view.mesh.as_ref().ok(), view.mesh.as_ref().err());
        serde_json::json!({ "name": view.name, "url": view.url, "mesh": mesh, "error": error })
    });
    serde_json::Value::from_iter(views).to_string()
}

fn row(mesh: &MeshStatus, view: &MemberView) -> TableRow {
    let difference = difference(mesh, view);
    let (alive, leader) = match &view.mesh {
        Ok(seen) => (count_alive(seen).to_string(), leader(seen)),
        Err(_) => ("-".to_owned(), "-".to_owned()),
    };
    let style = if difference.is_some() { WARNING } else { PLAIN };
    TableRow {
        cells: vec![
            one_line(&view.name),
            alive,
            one_line(&leader),
            one_line(&difference.unwrap_or_default()),
        ],
        style,
    }
}
