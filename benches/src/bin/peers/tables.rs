//! The Markdown tables that the program prints.

use crate::contender::{Contender, LIBRARIES};
use crate::results::{Figure, Results};
use benches::grouped;

/// The rows of the comparison.
const COMPARED: [Figure; 6] = [
    Figure::JoinTime,
    Figure::JoinBytes,
    Figure::HealTime,
    Figure::HealBytes,
    Figure::Crash,
    Figure::IdleBytes,
];

/// The rows of the second table: the figures that have an aim or a limit for `maia`, and the use of resources.
const JUDGED: [Figure; 10] = [
    Figure::JoinTime,
    Figure::HealTime,
    Figure::Crash,
    Figure::CrashWithLoss,
    Figure::IdleBytes,
    Figure::LoadBytes,
    Figure::ProcessorTime,
    Figure::Memory,
    Figure::FalseReports,
    Figure::FalseReportsWithHeavyLoss,
];

pub(crate) const METHOD: &str = "\
- Both libraries use the same simulated network: a latency of 0.5 to 1.5 ms, and no limit of bandwidth. Messages are lost \
only where a row says so. A dash means that a figure was not measured.
- Joining: all nodes start within about a second and join through the first. The time counts from the start of the last node.
- Healing: the mesh is split into halves for 120 s. The time counts from the end of the partition.
- Joining and healing are complete when all nodes see each other, and still do so 10 s later. Their bytes include these 10 s.
- Bytes are the mean of all nodes. They are the payload of TCP or UDP, for `maia` with the HTTP headers. For `maia`, the wire carries \
about twice as many, because most exchanges open a TCP connection from 16 nodes on.
- Crash: the time until the first and the last other node marks the node as dead. For `maia` it counts from the last heartbeat, \
which is up to 2 s before the crash. For foca it counts from the crash.
- Meshes of more than 2,048 nodes are measured for a shorter time, and their partition lasts 35 s.";

pub(crate) const METHOD_OF_AIMS: &str = "\
- False reports: deaths of running nodes, and their suspicions and rejoins. foca does not report suspicions.
- Changing load: the load of every tenth node changes every 5 s. Nodes of foca do not report a load.
- Processor time includes the simulator, and for `maia` the encoding of messages. Memory is the growth of the process.";

/// Returns the settings of one library. A setting that depends on the size of the mesh has a value for each size.
pub(crate) fn settings(contenders: [Contender; 2], sizes: &[usize]) -> String {
    let value = |contender: Contender, row: usize| {
        let of_size = |nodes: &usize| contender.settings(*nodes).swap_remove(row).1;
        let mut values: Vec<_> = sizes.iter().map(of_size).collect();
        if values.iter().all(|value| *value == values[0]) {
            values.truncate(1);
        }
        values.join("; ")
    };
    let names = contenders[0].settings(sizes[0]).into_iter().enumerate();
    let rows = names.map(|(row, (name, _))| {
        let values = contenders.map(|contender| value(contender, row));
        [format!("`{name}`")].into_iter().chain(values).collect()
    });
    table(&["setting"], &contenders, rows)
}

/// Returns the table that compares all contenders.
pub(crate) fn comparison(results: &[Results], sizes: &[usize]) -> String {
    let contenders = LIBRARIES.as_flattened();
    figures(&COMPARED, contenders, results, sizes, Results::value)
}

/// Returns the table with the aims for `maia`.
pub(crate) fn aims(results: &[Results], sizes: &[usize]) -> String {
    let contenders = LIBRARIES.as_flattened();
    figures(&JUDGED, contenders, results, sizes, Results::judged_value)
}

fn figures(
    figures: &[Figure],
    contenders: &[Contender],
    results: &[Results],
    sizes: &[usize],
    text: fn(&Results, Figure) -> Option<String>,
) -> String {
    let cell = |figure: Figure, nodes: usize, contender: Contender| {
        let mut all = results.iter();
        let found = all.find(|one| (one.contender, one.nodes) == (contender, nodes));
        let text = found.and_then(|found| text(found, figure));
        text.unwrap_or_else(|| "–".to_owned())
    };
    let mut rows = Vec::new();
    for &figure in figures {
        for (place, &nodes) in sizes.iter().enumerate() {
            let title = if place == 0 { figure.title() } else { "" };
            let mut row = vec![title.to_owned(), grouped(nodes as u64)];
            row.extend(contenders.iter().map(|one| cell(figure, nodes, *one)));
            rows.push(row);
        }
    }
    table(&["what", "nodes"], contenders, rows)
}

fn table(
    first_columns: &[&str],
    contenders: &[Contender],
    rows: impl IntoIterator<Item = Vec<String>>,
) -> String {
    let mut head = first_columns.to_vec();
    head.extend(contenders.iter().map(|contender| contender.title()));
    let mut lines = vec![head.join(" | "), vec!["---"; head.len()].join(" | ")];
    lines.extend(rows.into_iter().map(|row| row.join(" | ")));
    format!("| {} |", lines.join(" |\n| "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_figure_stands_in_the_column_of_its_contender_and_the_row_of_its_size() {
        let mut results = Results::new(Contender::Foca, 1_024);
        results.add_value(Figure::JoinTime, 389.0);
        let table = comparison(&[results], &[16, 1_024]);
        let lines: Vec<_> = table.lines().collect();
        assert!(lines[0].ends_with("| foca, `new_lan` | foca, same budget |"));
        assert!(lines[2].ends_with("| 16 | – | – | – | – |"));
        assert_eq!(lines[3], "|  | 1,024 | – | – | 389 | – |");
    }

    #[test]
    fn a_setting_has_a_value_for_each_size_only_if_they_differ() {
        let table = settings(LIBRARIES[1], &[16, 1_024]);
        assert!(table.contains("| `max_packet_size` | 1,400 B | 393,216 B |"));
        assert!(table.contains("| `max_transmissions` | 4; 12 | 20 |"));
    }
}
