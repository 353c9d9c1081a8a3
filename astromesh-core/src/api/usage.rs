//! Who has used how much of the models.

use serde::{Deserialize, Serialize};
use std::cmp::Reverse;
use std::collections::BTreeMap;

/// How many nodes whose requests are missing for the same reason are named.
const MAX_NAMED: usize = 5;

/// `GET /v1/mesh/usage?days=7`: what each client has used, today and on the days before. If another node asks, only on the responding
/// one.
#[derive(Clone, Debug, Default, PartialEq, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct UsageList {
    /// The nodes with model servers, sorted by name.
    pub nodes: Vec<NodeUsage>,
}

/// What clients have used on one node.
#[derive(Clone, Debug, Default, PartialEq, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct NodeUsage {
    /// Its name.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub node: String,
    /// Why its rows are missing. Absent if they are there.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub trouble: Option<String>,
    /// Since when the node counts, in unix seconds.
    #[serde(default)]
    pub since: f64,
    /// A row for each day, client and model. Beyond 31 days, one for each month.
    #[serde(default)]
    pub rows: Vec<UsageRow>,
}

/// What one client has used of one model on one day.
#[derive(Clone, Debug, Default, PartialEq, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct UsageRow {
    /// The day in the time zone of the node, as `2026-12-31`.
    pub day: String,
    /// Whether the row is for all days of a month that have no rows of their own. `day` is then the first of the month.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub month: bool,
    /// The name in the client's token, `machine:NAME`, `channel:NAME`, or an address. A program with several users names them after a
    /// slash.
    pub client: String,
    /// The model, as the client calls it.
    pub model: String,
    /// The requests that were answered.
    pub requests: u64,
    /// The tokens of the prompts, as far as servers report them.
    pub prompt_tokens: u64,
    /// The tokens of the answers, likewise.
    pub completion_tokens: u64,
    /// How long servers have worked for these requests, added up.
    pub server_seconds: f64,
    /// The requests that run now.
    #[serde(default)]
    pub running: u32,
    /// The requests that wait now.
    #[serde(default)]
    pub queued: u32,
}

impl UsageRow {
    /// Whether a server has answered a request of the row, or only the rest of one.
    pub fn has_use(&self) -> bool {
        self.requests > 0 || self.server_seconds > 0.0
    }
}

impl UsageList {
    /// What each client has used of each model on all nodes and days together. The first one has used most.
    pub fn totals(&self) -> Vec<UsageRow> {
        let mut totals: BTreeMap<(&str, &str), UsageRow> = BTreeMap::new();
        for row in self.nodes.iter().flat_map(|node| &node.rows) {
            let total = totals.entry((&row.client, &row.model)).or_default();
            // Model servers report any number of tokens.
            let add = |total: &mut u64, tokens| *total = total.saturating_add(tokens);
            add(&mut total.requests, row.requests);
            add(&mut total.prompt_tokens, row.prompt_tokens);
            add(&mut total.completion_tokens, row.completion_tokens);
            total.server_seconds += row.server_seconds;
            total.running = total.running.saturating_add(row.running);
            total.queued = total.queued.saturating_add(row.queued);
        }
        let named = totals.into_iter().map(|((client, model), total)| UsageRow {
            client: client.to_owned(),
            model: model.to_owned(),
            ..total
        });
        let mut totals: Vec<_> = named.collect();
        totals.sort_by_key(|row| {
            let present = row.running.saturating_add(row.queued);
            Reverse((row.server_seconds as u64, row.requests, present))
        });
        totals
    }

    /// The nodes whose requests are missing, each in one line with the reason. Many nodes with one reason have one line.
    pub fn gaps(&self) -> impl Iterator<Item = String> {
        let mut nodes: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
        for node in &self.nodes {
            if let Some(reason) = &node.trouble {
                nodes.entry(reason).or_default().push(&node.node);
            }
        }
        nodes.into_iter().flat_map(|(reason, names)| {
            let (named, more) = match names.len() {
                0..=MAX_NAMED => (names.len(), String::new()),
                many => (1, format!(", and those of {} other nodes", many - 1)),
            };
            let line = |name: &&str| format!("{name} {reason}: its requests are missing{more}");
            names[..named].iter().map(line).collect::<Vec<_>>()
        })
    }
}

impl UsageRow {
    /// The time at the servers: `21 h 5 min`.
    pub fn time(&self) -> String {
        let seconds = self.server_seconds as u64;
        match (seconds / 3_600, seconds / 60 % 60) {
            (0, 0) => format!("{seconds} s"),
            (0, minutes) => format!("{minutes} min"),
            (hours, minutes) => format!("{hours} h {minutes} min"),
        }
    }

    /// The present requests: `4 running, 196 queued`. Empty if there are none.
    pub fn now(&self) -> String {
        match self.running.saturating_add(self.queued) {
            0 => String::new(),
            active => super::running(active, self.queued),
        }
    }
}

/// Returns a number with a comma after each thousand.
pub fn grouped(number: u64) -> String {
    let digits = number.to_string();
    let parts = digits.as_bytes().rchunks(3).rev();
    let parts: Vec<_> = parts.map(String::from_utf8_lossy).collect();
    parts.join(",")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nodes_and_days_are_added_up() {
        let row = |client: &str, seconds: f64, tokens| UsageRow {
            client: client.to_owned(),
            requests: 1,
            server_seconds: seconds,
            prompt_tokens: tokens,
            ..UsageRow::default()
        };
        let node = |name: &str, trouble: Option<&str>, rows| NodeUsage {
            node: name.to_owned(),
            trouble: trouble.map(str::to_owned),
            rows,
            ..NodeUsage::default()
        };
        let list = UsageList {
            nodes: vec![
                node(
                    "a",
                    None,
                    vec![row("ana", 70.0, 9), row("ci", 4_000.0, 1_234_567)],
                ),
                node("b", None, vec![row("ana", 50.0, 1)]),
                node("c", Some("does not answer"), Vec::new()),
            ],
        };
        let totals = list.totals();
        let lines = totals.iter().map(|row| {
            let tokens = grouped(row.prompt_tokens);
            (row.client.as_str(), row.requests, tokens, row.time())
        });
        let lines: Vec<_> = lines.collect();
        assert_eq!(
            lines,
            [
                ("ci", 1, "1,234,567".to_owned(), "1 h 6 min".to_owned()),
                ("ana", 2, "10".to_owned(), "2 min".to_owned()),
            ]
        );
        let gaps: Vec<_> = list.gaps().collect();
        assert_eq!(gaps, ["c does not answer: its requests are missing"]);
        let autoscaled = UsageList {
            nodes: vec![node("pod", Some("is not in the mesh"), Vec::new()); 300],
        };
        let gaps: Vec<_> = autoscaled.gaps().collect();
        let expected =
            "pod is not in the mesh: its requests are missing, and those of 299 other nodes";
        assert_eq!(gaps, [expected]);
        assert_eq!([0, 999, 1_000].map(grouped), ["0", "999", "1,000"]);
    }

    #[test]
    fn absurd_numbers_of_servers_stay_at_the_highest_one() {
        let row = UsageRow {
            prompt_tokens: u64::MAX,
            running: u32::MAX,
            queued: u32::MAX,
            ..UsageRow::default()
        };
        let node = NodeUsage {
            rows: vec![row],
            ..NodeUsage::default()
        };
        let list = UsageList {
            nodes: vec![node; 2],
        };
        assert_eq!(list.totals()[0].prompt_tokens, u64::MAX);
    }
}
