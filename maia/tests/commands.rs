//! Commands that change what a node publishes.

use maia::sim::Sim;
use maia::{Command, Metadata};
use std::time::Duration;

const SECOND: Duration = Duration::from_secs(1);

fn metadata(pairs: &[(&str, &str)]) -> Metadata {
    Metadata::new(pairs.iter().copied()).expect("valid pairs")
}

#[test]
fn new_metadata_keeps_the_pairs_of_the_library() {
    let mut mesh = Sim::new(1, &["ana"]);
    let keys = [
        maia::key::METADATA,
        maia::selector::SLOTS_KEY,
        "jobs:mail",
        "maia.task",
        "term",
        "old",
    ];
    mesh.command(
        "ana",
        Command::UpdateMetadata(metadata(&keys.map(|key| (key, "1")))),
    );
    mesh.command("ana", Command::Decommission);
    mesh.command("ana", Command::Metadata(metadata(&[("zone", "eu-1")])));
    mesh.run_for(SECOND);
    let view = mesh.node("ana").expect("it runs").view();
    let pairs = view.me().expect("it is a member").metadata().iter();
    let keys: Vec<&str> = pairs.map(|(key, _)| key).collect();
    assert_eq!(
        keys,
        [
            "forgotten",
            "jobs:mail",
            "keys",
            "maia.slots",
            "maia.task",
            "term",
            "zone"
        ]
    );
}

#[test]
fn commands_that_change_nothing_send_nothing() {
    let messages = |repeats: bool| {
        let mut mesh = Sim::new(1, &["ana", "bob", "eve"]);
        mesh.run_for(20 * SECOND);
        let commands = [
            Command::Metadata(metadata(&[("weight", "1")])),
            Command::UpdateMetadata(metadata(&[("weight", "1"), ("absent", "")])),
            Command::Services(vec!["cache".parse().expect("a label")]),
            Command::Agents(Vec::new()),
            Command::Url(mesh.url("ana")),
        ];
        for second in 0..10 {
            if second == 0 || repeats {
                for command in &commands {
                    mesh.command("ana", command.clone());
                }
            }
            mesh.run_for(SECOND);
        }
        mesh.messages()
    };
    assert_eq!(messages(true), messages(false));
}
