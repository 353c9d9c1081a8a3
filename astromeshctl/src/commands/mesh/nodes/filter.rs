//! The options `--status` and `--role` of `mesh nodes`.

use astromesh_core::api::{DepartedNode, MemberState, MemberStatus, MeshStatus};
use astromesh_core::report::mesh_summary::shown_status;
use serde_json::Value;

const STATUSES: [&str; 8] = [
    "alive", "suspect", "dead", "ejected", "drained", "draining", "left", "asleep",
];

const ROLES: [&str; 5] = ["gateway", "worker", "inference", "full", "custom"];

/// The values of one option.
#[derive(Debug)]
pub(super) struct Choices(Vec<&'static str>);

/// Which nodes are shown. An absent option lets all pass.
#[derive(Debug)]
pub(super) struct NodeFilter<'a> {
    pub(super) statuses: Option<&'a Choices>,
    pub(super) roles: Option<&'a Choices>,
}

pub(super) fn statuses(text: &str) -> Result<Choices, String> {
    choices(text, &STATUSES)
}

pub(super) fn roles(text: &str) -> Result<Choices, String> {
    choices(text, &ROLES)
}

/// A mistyped value is an error: an empty list would say that no node is dead.
fn choices(text: &str, known: &[&'static str]) -> Result<Choices, String> {
    let find = |word: &str| known.iter().copied().find(|it| *it == word.trim());
    let chosen: Option<Vec<_>> = text.split(',').map(find).collect();
    let expected = || format!("expected one or more of {}", known.join(", "));
    chosen.map(Choices).ok_or_else(expected)
}

impl NodeFilter<'_> {
    pub(super) fn is_empty(&self) -> bool {
        self.statuses.is_none() && self.roles.is_none()
    }

    /// Whether a member passes with the status that the table shows.
    pub(super) fn has_member(&self, member: &MemberStatus) -> bool {
        self.has(shown_status(member), member.role.as_deref())
    }

    pub(super) fn has_departed(&self, node: &DepartedNode) -> bool {
        self.has(&node.status, node.role.as_deref())
    }

    fn has(&self, status: &MemberState, role: Option<&str>) -> bool {
        let passes =
            |choices: Option<&Choices>, value: &str| choices.is_none_or(|it| it.0.contains(&value));
        passes(self.statuses, status.as_str()) && passes(self.roles, role.unwrap_or_default())
    }

    /// Removes the other nodes from the status `json`, which `mesh` was parsed from. Keys of later releases stay.
    pub(super) fn apply_to_json(&self, json: &str, mesh: &MeshStatus) -> String {
        if self.is_empty() {
            return json.to_owned();
        }
        let mut status: Value = serde_json::from_str(json).unwrap_or_default();
        let members: Vec<_> = mesh.members.iter().map(|it| self.has_member(it)).collect();
        let departed: Vec<_> = mesh
            .departed
            .iter()
            .map(|it| self.has_departed(it))
            .collect();
        for (place, passes) in [("/mesh/members", members), ("/mesh/departed", departed)] {
            if let Some(Value::Array(nodes)) = status.pointer_mut(place) {
                let mut passes = passes.into_iter();
                nodes.retain(|_| passes.next() == Some(true));
            }
        }
        status.to_string()
    }
}
