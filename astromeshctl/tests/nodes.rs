//! The filters of `mesh nodes`, and the nodes that it lists although they are no members any more.

use crate::stage::{FakeDaemon, five_nodes};
use serde_json::{Value, from_value, json};

fn daemon() -> FakeDaemon {
    let mut seen = five_nodes();
    let mesh = seen.mesh.as_mut().expect("a mesh");
    mesh.members[0].role = Some("gateway".to_owned());
    let retired = json!({
        "node_id": "old", "name": "retired", "url": "http://retired:8000", "role": "worker", "status": "dead", "since_seconds": 300,
    });
    mesh.departed = vec![from_value(retired).expect("a node")];
    FakeDaemon::with_status(&seen)
}

#[test]
fn a_filter_chooses_the_same_nodes_in_the_table_and_in_json() {
    let daemon = daemon();
    for (filter, expected) in [
        ("--status dead", &["retired"][..]),
        ("--status suspect,dead", &["worker-7f3a2c", "retired"]),
        ("--role gateway", &["gateway"]),
        ("--role gateway --status dead", &[]),
    ] {
        let table = daemon.run_cli(&format!("mesh nodes {filter}")).stdout;
        let rows = table.lines().skip(1);
        let names: Vec<_> = rows.filter_map(|row| row.split(' ').next()).collect();
        assert_eq!(names, expected, "{table}");

        let output = daemon.run_cli(&format!("mesh nodes --json {filter}"));
        let status: Value = serde_json::from_str(&output.stdout).expect("JSON");
        let lists = ["members", "departed"].map(|key| status["mesh"][key].as_array());
        let nodes = lists.into_iter().flatten().flatten();
        let names: Vec<_> = nodes.filter_map(|node| node["name"].as_str()).collect();
        assert_eq!(names, expected, "{filter}");
    }
}

#[test]
fn a_dead_node_counts_and_has_details_for_as_long_as_it_is_listed() {
    let daemon = daemon();
    let status = daemon.run_cli("mesh status").stdout;
    assert!(
        status.starts_with("Mesh      6 nodes: 4 alive, 1 suspect, 1 dead\n"),
        "{status}"
    );
    assert!(
        status.contains("astromeshctl mesh forget retired"),
        "{status}"
    );
    let details = daemon.run_cli("mesh nodes retired");
    assert!(
        details.stdout.contains("Status     dead for 5m"),
        "{details:?}"
    );
}
