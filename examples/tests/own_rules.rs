//! Tests the rules of the example `own_rules` with real processes.

use std::net::TcpListener;
use std::process::Stdio;
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, BufReader, Lines};
use tokio::process::{Child, ChildStdout, Command};
use tokio::time::timeout;

const TIMEOUT: Duration = Duration::from_secs(60);

struct Instance {
    process: Child,
    address: String,
    lines: Lines<BufReader<ChildStdout>>,
}

impl Instance {
    fn start(stage: &str, zone: &str, seed: Option<&Self>) -> Self {
        let free = TcpListener::bind("127.0.0.1:0").unwrap().local_addr();
        let address = free.unwrap().to_string();
        let program = crate::example("own_rules");
        let mut process = Command::new(program)
            .args([stage, zone, &address])
            .args(seed.map(|seed| &seed.address))
            .stdout(Stdio::piped())
            .kill_on_drop(true)
            .spawn()
            .expect("`cargo build --examples` has built it");
        let lines = BufReader::new(process.stdout.take().unwrap()).lines();
        Self {
            process,
            address,
            lines,
        }
    }

    /// Waits for the event that contains `text`, and returns the two choices that follow it.
    async fn choices_after(&mut self, text: &str) -> [String; 2] {
        let mut next = async || self.lines.next_line().await.unwrap().expect("it runs");
        let choices = async {
            while !next().await.contains(text) {}
            [next().await, next().await]
        };
        timeout(TIMEOUT, choices).await.expect(text)
    }
}

#[tokio::test]
async fn the_rules_decide_who_joins_leads_and_gets_requests() {
    let mut eu = Instance::start("prod", "eu", None);
    eu.choices_after("the leader is prod-eu").await;
    let mut us = Instance::start("prod", "us", Some(&eu));
    let choices = us.choices_after("the leader is prod-eu").await;
    assert_eq!(choices, ["  jobs -> prod-us", "  mail -> relay"]);

    let mut guest = Instance::start("test", "eu", Some(&eu));
    guest
        .choices_after("the merge policy of prod-eu does not admit test-eu")
        .await;

    eu.process.kill().await.unwrap();
    us.choices_after("prod-eu is dead").await;
    us.choices_after("the leader is prod-us").await;
}
