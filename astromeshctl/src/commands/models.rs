//! The command `models`: all models, and the servers that have them.

use crate::context::{Context, DEFAULT_TIMEOUT};
use crate::output::{CommandOutput, CommandResult};
use crate::terminal::table::{self, Column, TableRow};
use crate::terminal::text::{ERROR, PLAIN, WARNING, list, problem_line, styled};
use crate::terminal::{health, terminal_width};
use anstyle::Style;
use argh::{ArgsInfo, FromArgs};
use astromesh_core::api::{
    MeshHealth, ModelServer, NodeServers, ReplicaHealth, ReplicaState, ServerList, ServerOfModel,
    ServiceKind, single_copies, size,
};
use astromesh_core::report::mesh_summary;
use astromesh_core::text::{excerpt, one_line};
use std::collections::{BTreeMap, BTreeSet};

/// The columns that are left out on a narrow terminal, in this order.
const SPARE: [&str; 6] = ["ABILITIES", "CONTEXT", "CACHED", "P50", "SIZE", "REQUESTS"];

/// Lists all models, with their health, their sizes and the servers that have them.
#[derive(Debug, ArgsInfo, FromArgs)]
#[argh(
    subcommand,
    name = "models",
    help_triggers("-h", "--help"),
    note = "`models list` does the same. The requests, the errors, the median latency (P50) and the share of cached prompt tokens are those of the last ten minutes.",
    note = "The command also names the models that only one machine has.",
    note = "With --json, the command prints the response of `GET /v1/mesh/servers`. `GET /v1/mesh/health` has the health."
)]
pub(crate) struct Options {}

/// Shows all models.
pub(super) async fn run(_: &Options, context: &Context) -> CommandResult {
    let daemon = &context.client(DEFAULT_TIMEOUT)?;
    let body = daemon.servers().await?;
    let servers = body.parse()?;
    if context.json {
        return Ok(CommandOutput::done(body.text()?));
    }
    let health = daemon.service_health().await;
    let footer = format!("As {} sees it", daemon.url());
    let mut parts = vec![
        table(&servers, &health),
        problems(&servers, &health).join("\n"),
        single(&servers).join("\n"),
    ];
    parts.extend(mesh_summary::setup::model_server_hint(&servers.nodes).map(str::to_owned));
    parts.push(styled(Style::new().dimmed(), &footer));
    parts.retain(|part| !part.is_empty());
    Ok(CommandOutput::done(parts.join("\n\n")))
}

/// What servers say of a model. If they differ, the most that one of them offers.
#[derive(Default)]
struct Description {
    bytes: Option<u64>,
    window: Option<u64>,
    abilities: BTreeSet<String>,
}

fn descriptions(servers: &ServerList) -> BTreeMap<&str, Description> {
    let mut all: BTreeMap<&str, Description> = BTreeMap::new();
    let servers = servers.nodes.iter().flat_map(|node| &node.models);
    for model in servers.flat_map(|server| &server.models) {
        let of_model = all.entry(&model.id).or_default();
        of_model.bytes = of_model.bytes.max(model.size.filter(|bytes| *bytes > 0));
        of_model.window = of_model.window.max(model.window());
        let abilities = model.abilities().map(str::to_owned);
        of_model.abilities.extend(abilities);
    }
    all
}

fn table(servers: &ServerList, health: &MeshHealth) -> String {
    let (listed, descriptions) = (servers.by_model(), descriptions(servers));
    // The worst come first, and the built-in model last. A daemon of an earlier release reports no health.
    let services = health.of_kind(ServiceKind::Model);
    let mut models: Vec<_> = services.map(|it| (it.name.as_str(), Some(it))).collect();
    if models.is_empty() {
        models.extend(listed.keys().map(|model| (*model, None)));
    }
    models.sort_by_key(|(name, service)| {
        *name == "echo" && service.is_none_or(|it| it.reason.is_none())
    });
    if models.is_empty() {
        return "No models".to_owned();
    }
    let number = |number: Option<String>| number.unwrap_or_else(|| "-".to_owned());
    let mut columns = vec![Column::left("MODEL")];
    columns.extend(health::COLUMNS);
    columns.extend([
        Column::right("SIZE"),
        Column::right("CONTEXT"),
        Column::left("ABILITIES"),
        Column::left("SERVERS"),
    ]);
    let unknown = Description::default();
    let rows = models.into_iter().map(|(model, service)| {
        let of_model = listed.get(model).map_or(&[][..], Vec::as_slice);
        let names: Vec<String> = match service {
            Some(service) => {
                (service.replicas.iter().map(|it| replica_name(it, of_model))).collect()
            }
            None => of_model.iter().map(ToString::to_string).collect(),
        };
        let known = descriptions.get(model).unwrap_or(&unknown);
        let abilities: Vec<String> = known.abilities.iter().cloned().collect();
        let mut cells = vec![one_line(model)];
        cells.extend(health::cells(service));
        cells.extend([
            number(known.bytes.map(|bytes| size(bytes).to_string())),
            number(known.window.map(|tokens| tokens.to_string())),
            list(&abilities, ", "),
            list(&names, ", "),
        ]);
        let style = service.map_or_else(|| style_of(of_model), |it| health::row_style(it.state));
        TableRow { cells, style }
    });
    let mut rows: Vec<TableRow> = rows.collect();
    table::remove_unknown(&mut columns, &mut rows);
    let width = terminal_width().unwrap_or(usize::MAX);
    table::render_cut(width, &columns, &rows, &SPARE, "SERVERS")
}

/// Names a replica with its state, or with what its server says of the model if it is healthy.
fn replica_name(replica: &ReplicaHealth, servers: &[ServerOfModel<'_>]) -> String {
    let mut servers = servers.iter();
    let server = servers.find(|it| it.node == replica.node && it.name == replica.provider);
    match (replica.state, server) {
        (ReplicaState::Healthy, Some(server)) => server.to_string(),
        (ReplicaState::Healthy, None) => replica.place(),
        (state, _) => format!("{} ({state})", replica.place()),
    }
}

fn style_of(servers: &[ServerOfModel<'_>]) -> Style {
    let healthy = servers.iter().filter(|server| server.trouble.is_none());
    match healthy.count() {
        0 => ERROR,
        some if some < servers.len() => WARNING,
        _ => PLAIN,
    }
}

/// A line for each machine with models that no other one has.
fn single(servers: &ServerList) -> Vec<String> {
    let lines = single_copies(servers.nodes.iter()).into_iter();
    let lines = lines.map(|(machine, models)| mesh_summary::single_copies(&machine, &models).text);
    lines.map(|line| one_line(&line)).collect()
}

/// A line for each model whose requests fail, and for each model server with another problem.
fn problems(servers: &ServerList, health: &MeshHealth) -> Vec<String> {
    let models = || health.of_kind(ServiceKind::Model);
    let is_said = |node: &NodeServers, server: &ModelServer| {
        let mut replicas = models().flat_map(|service| &service.replicas);
        replicas
            .any(|it| it.state.has_errors() && it.node == node.node && it.provider == server.name)
    };
    let of_node = |node: &NodeServers| {
        let servers = node.models.iter();
        let servers = servers.filter(|it| !(it.trouble_is_partial && is_said(node, it)));
        let lines = servers.filter_map(|server| {
            let (node, name) = (one_line(&node.node), one_line(&server.name));
            let line = format!("! {node}/{name}: {}", excerpt(server.trouble.as_ref()?));
            Some(styled(ERROR, &line))
        });
        lines.collect::<Vec<_>>()
    };
    let of_models = mesh_summary::service_problems(models());
    let of_models = of_models.iter().map(problem_line);
    of_models
        .chain(servers.nodes.iter().flat_map(of_node))
        .collect()
}
