//! What each route does. `coverage` fails for a route that is missing here.

mod agents;
mod mesh;
mod models;

use super::operation::{Group, Operation};

pub(super) fn groups() -> Vec<Group> {
    vec![
        agents::agents(),
        models::models(),
        models::ollama(),
        models::batches(),
        mesh::status(),
        mesh::administration(),
        mesh::internal(),
    ]
}

pub(super) fn all() -> Vec<Operation> {
    let groups = groups().into_iter();
    groups.flat_map(|group| group.operations).collect()
}
