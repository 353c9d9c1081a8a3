//! The problems that `mesh status` prints, as links to what they are about, and those that only this node knows.

use super::address::View;
use super::snapshot::Snapshot;
use super::state_label::Tone;
use askama::Template;
use astromesh_core::api::{ServiceKind, Withheld};
use astromesh_core::mesh_summary::{self, Problem, Severity, Subject};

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
        let problems = all(snapshot).into_iter().filter(is_wanted);
        let mut rows: Vec<Row> = problems.map(|it| Row::new(it, snapshot)).collect();
        rows.sort_by_key(|row| row.tone);
        Self { rows }
    }
}

impl Row {
    fn new(problem: Problem, snapshot: &Snapshot) -> Self {
        let href = match problem.subject {
            Some(Subject::Node(id)) => snapshot.node(&id).map(|node| node.href.clone()),
            Some(Subject::Service(kind, name)) => Some(View::Service(kind, name).href()),
            None => None,
        };
        Self {
            tone: match problem.severity {
                Severity::Error => Tone::Bad,
                Severity::Warning => Tone::Warning,
                Severity::Resolved | Severity::Intended => Tone::Neutral,
            },
            text: problem.text,
            href: href.unwrap_or_default(),
        }
    }
}

fn all(snapshot: &Snapshot) -> Vec<Problem> {
    let warning = |text| Problem::new(Severity::Warning, text);
    let mut problems = match &snapshot.status.mesh {
        Some(mesh) => mesh_summary::problems(mesh),
        None => {
            let mut problems = mesh_summary::service_problems(&snapshot.health.services);
            for list in &snapshot.servers {
                let line = |(name, reason)| warning(format!("{}/{name}: {reason}", list.node));
                problems.extend(list.troubles().map(line));
            }
            problems
        }
    };
    let node = &snapshot.status.node;
    // The settings do not allow these agents, so they are no replicas.
    let is_rejected = |agent: &&Withheld| {
        let service = snapshot.health.service(ServiceKind::Agent, &agent.name);
        service.is_none_or(|it| it.replicas.iter().all(|replica| replica.node != node.name))
    };
    let rejected = node.withheld.iter().filter(is_rejected);
    problems.extend(rejected.chain(&node.rejected_files).map(|agent| {
        let (name, reason) = (&agent.name, &agent.reason);
        warning(format!("agent {name} on {}: {reason}", node.name))
    }));
    problems
}
