//! The first view: the problems, the numbers, the picture of the mesh, and the first rows of each list.

use super::address::{Filter, View};
use super::event_list::EventList;
use super::lists::event_texts;
use super::mesh_map::MeshMap;
use super::problem_list::ProblemList;
use super::service_table::{Figures, ServiceTable};
use super::snapshot::{LIST_TIMEOUT, Snapshot};
use super::state_label::{StateLabel, Tone};
use crate::api::batches;
use crate::app::App;
use crate::status::usage;
use askama::Template;
use astromesh_core::api::{self, BatchStatus, ServiceKind, Topic, UsageRow};
use astromesh_core::report::mesh_summary;
use astromesh_core::text::words::{age, count};
use astromesh_models::ECHO;

/// How many agents, models and events are shown. Their own views have all.
const MAX_ROWS: usize = 8;

/// How many lines the table of clients has. `astromeshctl usage` has the others.
const MAX_CLIENTS: usize = 20;

#[derive(Template)]
#[template(path = "overview.html")]
struct Overview<'a> {
    snapshot: &'a Snapshot,
    filter: &'a Filter,
    verdict: StateLabel,
    problems: ProblemList,
    model_server_hint: Option<&'static str>,
    counts: [Counts; 3],
    /// The client requests of the whole mesh. Their error count has the colour of the problem that reports these errors.
    traffic: Figures,
    traffic_tone: Tone,
    map: MeshMap<'a>,
    sections: [Section; 2],
    events: EventList,
    /// The names for the form "Ask".
    agents: Vec<&'a str>,
    models: Vec<&'a str>,
    batches: Vec<BatchStatus>,
    /// Who has used how much today, and which nodes do not say it.
    usage: Vec<UsageRow>,
    usage_gaps: Vec<String>,
}

/// How many nodes, agents or models have each state.
struct Counts {
    view: View,
    total: usize,
    /// The best first.
    parts: Vec<Part>,
}

struct Part {
    state: StateLabel,
    count: usize,
    /// How many the earlier parts have.
    start: usize,
    href: String,
}

/// The first agents or models.
struct Section {
    view: View,
    total: usize,
    table: ServiceTable,
}

pub(super) async fn render(app: &App, snapshot: &Snapshot, filter: &Filter) -> String {
    let (usage, batches) = tokio::join!(usage::all(app, 1, LIST_TIMEOUT), batches::running(app));
    let (mesh, health) = (snapshot.status.mesh.as_ref(), &snapshot.health);
    let problems = ProblemList::new(snapshot, |_| true);
    let nodes = snapshot.nodes.iter().map(|node| node.status.clone());
    let services = |kind| {
        let states = health.of_kind(kind);
        let states = states.map(|service| StateLabel::of_service(service.state));
        Counts::new(View::Services(kind), states.collect())
    };
    let names = |kind| {
        let names = health.of_kind(kind).map(|service| service.name.as_str());
        let mut names: Vec<_> = names.collect();
        // The order of the choices must not change with the states.
        names.sort_by_key(|name| (*name == ECHO, *name));
        names
    };
    let failures = snapshot
        .problems()
        .iter()
        .find(|it| it.topic == Topic::Requests);
    let overview = Overview {
        snapshot,
        filter,
        verdict: verdict(&problems),
        problems,
        model_server_hint: mesh_summary::setup::model_server_hint(&snapshot.servers),
        counts: [
            Counts::new(View::Nodes, nodes.collect()),
            services(ServiceKind::Agent),
            services(ServiceKind::Model),
        ],
        traffic: Figures::of(&mesh_summary::client_traffic(mesh, &snapshot.servers)),
        traffic_tone: failures.map_or(Tone::Good, Tone::of_problem),
        map: MeshMap::new(snapshot, filter),
        sections: [ServiceKind::Agent, ServiceKind::Model]
            .map(|kind| Section::new(snapshot, kind, filter)),
        events: EventList::new(app, MAX_ROWS, |event| filter.matches(event_texts(event))),
        agents: names(ServiceKind::Agent),
        models: names(ServiceKind::Model),
        batches,
        usage: usage.totals().into_iter().take(MAX_CLIENTS).collect(),
        usage_gaps: usage.gaps().collect(),
    };
    overview.to_string()
}

fn verdict(problems: &ProblemList) -> StateLabel {
    let tones = problems.rows.iter().map(|row| row.tone);
    let tones: Vec<Tone> = tones.filter(|tone| tone.is_problem()).collect();
    StateLabel {
        name: match tones.len() {
            0 => "No problems".to_owned(),
            problems => count(problems as u64, "problem"),
        },
        tone: tones.into_iter().min().unwrap_or(Tone::Good),
    }
}

impl Counts {
    fn new(view: View, mut states: Vec<StateLabel>) -> Self {
        states.sort_by(|one, other| (other.tone, &one.name).cmp(&(one.tone, &other.name)));
        let mut start = 0;
        let parts = states.chunk_by(|one, other| one.name == other.name);
        let parts = parts.map(|same| {
            start += same.len();
            Part {
                state: same[0].clone(),
                count: same.len(),
                start: start - same.len(),
                href: view.href_with(&same[0].name),
            }
        });
        Self {
            parts: parts.collect(),
            total: states.len(),
            view,
        }
    }
}

impl Section {
    fn new(snapshot: &Snapshot, kind: ServiceKind, filter: &Filter) -> Self {
        let mut table = ServiceTable::of_kind(snapshot, kind, filter);
        let total = table.rows.len();
        table.rows.truncate(MAX_ROWS);
        Self {
            view: View::Services(kind),
            total,
            table,
        }
    }
}
