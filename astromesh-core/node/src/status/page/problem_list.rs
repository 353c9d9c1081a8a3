//! The problems that `mesh status` prints, as links to what they are about.

use super::address::View;
use super::snapshot::Snapshot;
use super::state_label::Tone;
use askama::Template;
use astromesh_core::api::{Problem, ServiceKind, Topic};

#[derive(Template)]
#[template(path = "problem_list.html")]
pub(super) struct ProblemList {
    /// The worst first.
    pub(super) rows: Vec<Row>,
}

pub(super) struct Row {
    pub(super) tone: Tone,
    text: String,
    /// Empty if there is no page about it.
    href: String,
}

impl ProblemList {
    /// The problems and the notes that are wanted.
    pub(super) fn new(snapshot: &Snapshot, is_wanted: impl Fn(&Problem) -> bool) -> Self {
        let problems = snapshot.problems().iter().filter(|it| is_wanted(it));
        let mut rows: Vec<Row> = problems.map(|it| Row::new(it, snapshot)).collect();
        rows.sort_by_key(|row| row.tone);
        Self { rows }
    }
}

impl Row {
    fn new(problem: &Problem, snapshot: &Snapshot) -> Self {
        let kind = match problem.topic {
            Topic::Models => ServiceKind::Model,
            _ => ServiceKind::Agent,
        };
        let href = match (&problem.service, &problem.node_id) {
            (Some(name), _) => Some(View::Service(kind, name.clone()).href()),
            (None, Some(id)) => snapshot.node(id).map(|node| node.href.clone()),
            (None, None) => None,
        };
        Self {
            tone: Tone::of_problem(problem),
            text: problem.text.clone(),
            href: href.unwrap_or_default(),
        }
    }
}
