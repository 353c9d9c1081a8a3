//! Tests the first program of the library's page.

use super::{TIMEOUT, program};
use std::process::Stdio;
use tokio::io::{AsyncBufReadExt, BufReader, Lines};
use tokio::process::{Child, ChildStdout, Command};
use tokio::time::timeout;

type Output = Lines<BufReader<ChildStdout>>;

fn start(seed: Option<&str>) -> (Child, Output) {
    let mut process = Command::new(program("hello"))
        .args(seed)
        .stdout(Stdio::piped())
        .kill_on_drop(true)
        .spawn()
        .expect("`cargo build --examples` has built it");
    let output = BufReader::new(process.stdout.take().expect("a pipe"));
    (process, output.lines())
}

/// Waits for a line with `text`, and returns the rest of it.
async fn read_after(output: &mut Output, text: &str) -> String {
    let found = async {
        loop {
            let line = output.next_line().await.expect("text").expect("it runs");
            if let Some((_, rest)) = line.split_once(text) {
                return rest.to_owned();
            }
        }
    };
    timeout(TIMEOUT, found).await.expect(text)
}

#[tokio::test]
async fn the_first_instance_leads_and_the_second_joins_at_the_printed_address() {
    let (_first, mut first_output) = start(None);
    read_after(&mut first_output, "I lead in term").await;
    // The claim is repeated, so a reader sees when it ends.
    read_after(&mut first_output, "I lead in term").await;
    let address = read_after(&mut first_output, "members: ").await;
    let (_second, mut second_output) = start(Some(&address));
    read_after(&mut second_output, &address).await;
}

#[tokio::test]
async fn a_wrong_seed_is_named() {
    let seed = format!("http://127.0.0.1:{}", lab::free_port(&["127.0.0.1"]));
    let (_process, mut output) = start(Some(&seed));
    read_after(&mut output, &format!("cannot join through {seed}")).await;
}

#[test]
fn the_program_is_in_both_readmes() {
    let example = include_str!("../../../hello.rs");
    let (_, program) = example.split_once(")]\n").expect("an attribute");
    assert!(include_str!("../../../../README.md").contains(program));
    assert!(include_str!("../../../../maia/README.md").contains(program));
}
