//! Runs `yield --while` until the system ends it.

use crate::stage::{FakeDaemon, json, program};
use astromesh_core::api::Drained;
use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};

#[test]
fn a_machine_is_given_back_when_the_command_is_told_to_end() {
    for signal in ["-INT", "-TERM", "-HUP"] {
        let answer = json(&Drained {
            name: "pc".to_owned(),
            drain: false,
            persist: false,
            active_requests: 0,
        });
        let daemon = FakeDaemon::with_response(200, answer);
        // This program always runs while the test does.
        let mut child = program()
            .args(["yield", "--while", "astromeshctl", "--url", &daemon.url()])
            .stdout(Stdio::piped())
            .spawn()
            .expect("runs");
        let mut lines = BufReader::new(child.stdout.take().expect("piped")).lines();
        let first = lines.next().expect("a line").expect("text");
        assert!(first.starts_with("pc runs no models now"), "{first}");

        let pid = child.id().to_string();
        let sent = Command::new("kill").args([signal, &pid]).status();
        assert!(sent.expect("kill runs").success());
        assert!(child.wait().expect("ends").success(), "{signal}");
        let requests = daemon.requests();
        let drains = requests.iter().map(|it| it.contains(r#""drain":true"#));
        assert_eq!(drains.collect::<Vec<_>>(), [true, false], "{requests:?}");
        let last = lines.next().expect("a line").expect("text");
        assert_eq!(last, "pc gets requests again");
    }
}
