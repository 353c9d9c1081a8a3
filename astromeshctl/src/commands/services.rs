//! The command `services`: which services of the node are on.

use crate::context::{Context, DEFAULT_TIMEOUT};
use crate::output::{CommandOutput, CommandResult};
use crate::terminal::table::{self, Column, TableRow};
use anstyle::Style;
use argh::{ArgsInfo, FromArgs};
use astromesh_core::config::settings::Service;
use std::collections::BTreeMap;

const COLUMNS: [Column; 2] = [Column::left("SERVICE"), Column::left("STATUS")];

/// Shows which services of the node are on, such as agents and inference.
#[derive(Debug, ArgsInfo, FromArgs)]
#[argh(
    subcommand,
    name = "services",
    help_triggers("-h", "--help"),
    note = r#"With --json, the command prints `{{"services":{{"agents":true,…}}}}`."#
)]
pub(crate) struct Options {}

pub(super) async fn run(_: &Options, context: &Context) -> CommandResult {
    let node = context.client(DEFAULT_TIMEOUT)?.status().await?.status.node;
    let services = Service::ALL.map(|service| {
        let name = service.to_string();
        let is_on = node.services.contains(&name);
        (name, is_on)
    });
    Ok(CommandOutput::done(if context.json {
        serde_json::json!({ "services": BTreeMap::from(services) }).to_string()
    } else {
        table::render(&COLUMNS, &services.map(row))
    }))
}

fn row((name, is_on): (String, bool)) -> TableRow {
    let (status, style) = match is_on {
        true if name == Service::Rag.to_string() => {
            ("no effect: only a label", Style::new().dimmed())
        }
        true => ("on", Style::new()),
        false => ("off", Style::new().dimmed()),
    };
    let cells = vec![name, status.to_owned()];
    TableRow { cells, style }
}
