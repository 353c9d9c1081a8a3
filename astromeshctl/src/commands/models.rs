//! The command `models`: all models, and the servers that have them.

use crate::context::{Context, DEFAULT_TIMEOUT};
use crate::output::{CommandOutput, CommandResult};
use crate::terminal::table::{self, Column, TableRow};
use crate::terminal::text::{ERROR, PLAIN, WARNING, list, problem_line, styled};
use crate::terminal::{health, terminal_width};
use anstyle::Style;
use argh::{ArgsInfo, FromArgs};
use astromesh_client::client::DaemonClient;
use astromesh_client::error::ClientError;
use astromesh_core::api::{
    AGENT_PREFIX, MeshHealth, Model, ModelList, ModelServer, NodeServers, ReplicaHealth,
    ReplicaState, ServerList, ServerOfModel, ServiceKind, single_copies, size,
};
use astromesh_core::report::mesh_summary;
use astromesh_core::text::{excerpt, one_line};
use std::collections::{BTreeMap, BTreeSet};

/// The columns that are left out on a narrow terminal, in this order.
const SPARE: [&str; 6] = ["ABILITIES", "CONTEXT", "CACHED", "P50", "SIZE", "REQUESTS"];

const NO_MODELS: &str = "No models";

/// Lists all models, with their health, their sizes and the servers that have them.
#[derive(Debug, ArgsInfo, FromArgs)]
#[argh(
    subcommand,
    name = "models",
    help_triggers("-h", "--help"),
    note = "`models list` does the same. The requests, the errors, the median latency (P50) and the share of cached prompt tokens are those of the last ten minutes.",
    note = "The command also names the models that only one machine has.",
    note = "With --json, the command prints the response of `GET /v1/mesh/servers`. `GET /v1/mesh/health` has the health.",
    note = "With a token that has the scope `models` but not `read`, the command shows no servers and no health, and --json prints the response of `GET /v1/models`."
)]
pub(crate) struct Options {}

/// Shows all models.
pub(super) async fn run(_: &Options, context: &Context) -> CommandResult {
    let daemon = &context.client(DEFAULT_TIMEOUT)?;
    let body = match daemon.servers().await {
        Err(refusal @ ClientError::Refused { status: 403, .. }) => {
            return without_servers(daemon, context, refusal).await;
        }
        body => body?,
    };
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

/// Shows the models to a client that may use them, but has got this `refusal` for the servers.
async fn without_servers(
    daemon: &DaemonClient,
    context: &Context,
    refusal: ClientError,
) -> CommandResult {
    let body = daemon.models().await.map_err(|_| refusal)?;
    let table = table_without_servers(&body.parse()?);
    if context.json {
        return Ok(CommandOutput::done(body.text()?));
    }
    let footer = format!(
        "As {} sees it. A token with the scope read also shows the servers and their health.",
        daemon.url()
    );
    let footer = styled(Style::new().dimmed(), &footer);
    Ok(CommandOutput::done(format!("{table}\n\n{footer}")))
}

fn table_without_servers(list: &ModelList) -> String {
    // `agents list` shows the agents.
    let is_agent =
        |model: &Model| model.id.starts_with(AGENT_PREFIX) && model.owned_by == "astromesh";
    let models = list.data.iter().filter(|model| !is_agent(model));
    let rows = models.map(|model| {
        let mut description = Description::default();
        description.add(model);
        let mut cells = vec![one_line(&model.id)];
        cells.extend(description.cells());
        TableRow {
            cells,
            style: PLAIN,
        }
    });
    let mut rows: Vec<TableRow> = rows.collect();
    if rows.is_empty() {
        return NO_MODELS.to_owned();
    }
    let mut columns = vec![Column::left("MODEL")];
    columns.extend(Description::COLUMNS);
    table::remove_unknown(&mut columns, &mut rows);
    let width = terminal_width().unwrap_or(usize::MAX);
    table::render_within(width, &columns, &rows, &SPARE)
}

/// What servers say of a model. If they differ, the most that one of them offers.
#[derive(Default)]
struct Description {
    bytes: Option<u64>,
    window: Option<u64>,
    abilities: BTreeSet<String>,
}

impl Description {
    const COLUMNS: [Column; 3] = [
        Column::right("SIZE"),
        Column::right("CONTEXT"),
        Column::left("ABILITIES"),
    ];

    /// Adds what one server says.
    fn add(&mut self, model: &Model) {
        self.bytes = self.bytes.max(model.size.filter(|bytes| *bytes > 0));
        self.window = self.window.max(model.window());
        self.abilities.extend(model.abilities().map(str::to_owned));
    }

    /// One text for each of [`Self::COLUMNS`].
    fn cells(&self) -> [String; 3] {
        let number = |number: Option<String>| number.unwrap_or_else(|| "-".to_owned());
        let abilities: Vec<String> = self.abilities.iter().cloned().collect();
        [
            number(self.bytes.map(|bytes| size(bytes).to_string())),
            number(self.window.map(|tokens| tokens.to_string())),
            list(&abilities, ", "),
        ]
    }
}

fn descriptions(servers: &ServerList) -> BTreeMap<&str, Description> {
    let mut all: BTreeMap<&str, Description> = BTreeMap::new();
    let servers = servers.nodes.iter().flat_map(|node| &node.models);
    for model in servers.flat_map(|server| &server.models) {
        all.entry(&model.id).or_default().add(model);
    }
    all
}

fn table(servers: &ServerList, health: &MeshHealth) -> String {
    let (listed, descriptions) = (servers.by_model(), descriptions(servers));
    // The worst come first, and the built-in model last. The health is empty if its request has failed.
    let services = health.of_kind(ServiceKind::Model);
    let mut models: Vec<_> = services.map(|it| (it.name.as_str(), Some(it))).collect();
    if models.is_empty() {
        models.extend(listed.keys().map(|model| (*model, None)));
    }
    models.sort_by_key(|(name, service)| {
        *name == "echo" && service.is_none_or(|it| it.reason.is_none())
    });
    if models.is_empty() {
        return NO_MODELS.to_owned();
    }
    let mut columns = vec![Column::left("MODEL")];
    columns.extend(health::COLUMNS);
    columns.extend(Description::COLUMNS);
    columns.push(Column::left("SERVERS"));
    let unknown = Description::default();
    let rows = models.into_iter().map(|(model, service)| {
        let of_model = listed.get(model).map_or(&[][..], Vec::as_slice);
        let names: Vec<String> = match service {
            Some(service) => {
                (service.replicas.iter().map(|it| replica_name(it, of_model))).collect()
            }
            None => of_model.iter().map(ToString::to_string).collect(),
        };
        let mut cells = vec![one_line(model)];
        cells.extend(health::cells(service));
        cells.extend(descriptions.get(model).unwrap_or(&unknown).cells());
        cells.push(list(&names, ", "));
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
