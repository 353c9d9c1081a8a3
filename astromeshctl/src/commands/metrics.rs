//! The command `metrics`: the node's `/metrics`, also if the mesh has a key.

use crate::context::{Context, DEFAULT_TIMEOUT};
use crate::output::{CommandOutput, CommandResult};
use argh::{ArgsInfo, FromArgs};
use astromesh_core::text::printable;
use std::collections::BTreeMap;

/// Prints the metrics of the node, in the format of Prometheus.
#[derive(Debug, ArgsInfo, FromArgs)]
#[argh(
    subcommand,
    name = "metrics",
    help_triggers("-h", "--help"),
    note = r#"With --json, the command prints `{{"metrics":{{"astromesh_ready":1.0,…}}}}`."#
)]
pub(crate) struct Options {}

pub(super) async fn run(_: &Options, context: &Context) -> CommandResult {
    let text = context.client(DEFAULT_TIMEOUT)?.metrics().await?;
    Ok(CommandOutput::done(if context.json {
        serde_json::json!({ "metrics": samples(&text) }).to_string()
    } else {
        printable(text.trim_end())
    }))
}

/// The value of each series, by its name with its labels.
fn samples(text: &str) -> BTreeMap<&str, f64> {
    let lines = text.lines().filter(|line| !line.starts_with('#'));
    let samples = lines.filter_map(|line| {
        let (series, value) = line.rsplit_once(' ')?;
        Some((series, value.parse().ok()?))
    });
    samples.collect()
}
