//! The command `models`: all models, and the servers that have them.

use crate::context::{Context, DEFAULT_TIMEOUT};
use crate::output::{CommandOutput, CommandResult};
use crate::terminal::table::{self, Column, TableRow};
use crate::terminal::text::{list, style, styled};
use anstyle::Style;
use argh::{ArgsInfo, FromArgs};
use astromesh_core::api::{NodeServers, ServerList, ServerOfModel, single_copies, size};
use astromesh_core::mesh_summary;
use astromesh_core::text::{excerpt, one_line};
use std::collections::{BTreeMap, BTreeSet};

/// Lists all models, with their sizes and the servers that have them.
#[derive(Debug, ArgsInfo, FromArgs)]
#[argh(
    subcommand,
    name = "models",
    help_triggers("-h", "--help"),
    note = "The command also names the models that only one machine has.",
    note = "With --json, the command prints the response of `GET /v1/mesh/servers`."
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
    let footer = format!("As {} sees it", daemon.url());
    let mut parts = vec![
        table(&servers),
        problems(&servers).join("\n"),
        single(&servers).join("\n"),
    ];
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

fn table(servers: &ServerList) -> String {
    let models = servers.by_model();
    if models.is_empty() {
        return "No models".to_owned();
    }
    let descriptions = descriptions(servers);
    let number = |number: Option<String>| number.unwrap_or_else(|| "-".to_owned());
    let columns = [
        Column::left("MODEL"),
        Column::right("SIZE"),
        Column::right("CONTEXT"),
        Column::left("ABILITIES"),
        Column::left("SERVERS"),
    ];
    let row = |(model, of_model): (&&str, &Vec<ServerOfModel<'_>>)| {
        let names: Vec<String> = of_model.iter().map(ToString::to_string).collect();
        let healthy = of_model.iter().filter(|server| server.trouble.is_none());
        let status = match healthy.count() {
            0 => "dead",
            some if some < of_model.len() => "suspect",
            _ => "alive",
        };
        let known = &descriptions[model];
        let abilities: Vec<String> = known.abilities.iter().cloned().collect();
        let cells = vec![
            one_line(model),
            number(known.bytes.map(|bytes| size(bytes).to_string())),
            number(known.window.map(|tokens| tokens.to_string())),
            list(&abilities, ", "),
            list(&names, ", "),
        ];
        TableRow {
            cells,
            style: style(status),
        }
    };
    let rows = models.iter().map(row).collect();
    table::render_known(&columns, rows)
}

/// A line for each machine with models that no other one has.
fn single(servers: &ServerList) -> Vec<String> {
    let lines = single_copies(servers.nodes.iter()).into_iter();
    let lines = lines.map(|(machine, models)| mesh_summary::single_copies(&machine, &models).text);
    lines.map(|line| one_line(&line)).collect()
}

/// A line for each model server that fails.
fn problems(servers: &ServerList) -> Vec<String> {
    let of_node = |node: &NodeServers| {
        let lines = node.models.iter().filter_map(|server| {
            let (node, name) = (one_line(&node.node), one_line(&server.name));
            let line = format!("! {node}/{name}: {}", excerpt(server.trouble.as_ref()?));
            Some(styled(style("dead"), &line))
        });
        lines.collect::<Vec<_>>()
    };
    servers.nodes.iter().flat_map(of_node).collect()
}
