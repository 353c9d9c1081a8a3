//! Runs `mesh watch` and `mesh forget` against real daemons and against servers that respond with errors.

use crate::stage::daemons::{
    environment, member_settings, run_cli_at, start, start_member, wait_for_status,
};
use crate::stage::{FakeDaemon, http, member, mesh_off, program, run_cli, seen_by_gateway};
use astromesh_core::api::{MeshEvent, SystemStatus};
use lab::eventually;
use maia::view::Status;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpListener;
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{Receiver, channel};
use std::time::Duration;
use tokio::task::spawn_blocking;

/// A running `mesh watch`, which is killed on drop.
struct Watch {
    child: Child,
    stdout: Receiver<String>,
    stderr: Receiver<String>,
}

impl Watch {
    fn of(url: &str, options: &str) -> Self {
        let mut child = program()
            .args(["mesh", "watch", "--url", url])
            .args(options.split_whitespace())
            .env("TZ", "UTC")
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .expect("runs");
        let stdout = lines(child.stdout.take().expect("piped"));
        let stderr = lines(child.stderr.take().expect("piped"));
        Self {
            child,
            stdout,
            stderr,
        }
    }

    /// Waits for a line on stdout that contains all of these words.
    async fn wait_for_stdout(&self, words: &[&str]) -> String {
        self.wait_for_line(&self.stdout, words).await
    }

    /// Waits for a line on stderr that contains all of these words.
    async fn wait_for_stderr(&self, words: &[&str]) -> String {
        self.wait_for_line(&self.stderr, words).await
    }

    async fn wait_for_line(&self, lines: &Receiver<String>, words: &[&str]) -> String {
        let mut others = Vec::new();
        eventually(&format!("a line with {words:?}"), async || {
            for line in lines.try_iter() {
                if words.iter().all(|word| line.contains(word)) {
                    return Ok(line);
                }
                others.push(line);
            }
            Err(others.clone())
        })
        .await
    }

    /// Sends Ctrl-C.
    fn interrupt(&self) {
        let pid = self.child.id().to_string();
        let sent = Command::new("kill").args(["-INT", &pid]).status();
        assert!(sent.expect("kill runs").success());
    }

    async fn code(&mut self) -> Option<i32> {
        let has_exited = async || self.child.try_wait().expect("a child");
        eventually("the program exits", has_exited).await.code()
    }
}

impl Drop for Watch {
    fn drop(&mut self) {
        // It may have exited already.
        drop(self.child.kill());
        drop(self.child.wait());
    }
}

fn lines(from: impl Read + Send + 'static) -> Receiver<String> {
    let (sender, receiver) = channel();
    std::thread::spawn(move || {
        let lines = BufReader::new(from).lines().map_while(Result::ok);
        lines.for_each(|line| drop(sender.send(line)));
    });
    receiver
}

#[tokio::test]
async fn watch_prints_one_line_for_each_event() {
    // The events are kept until the program reads them, so a busy machine only delays them.
    let mut settings = member_settings(environment("ana", "worker"), &[]);
    let config = &mut settings.mesh.as_mut().expect("a mesh").config;
    config.failure_timeout = Duration::from_millis(1_500);
    config.dead_timeout = Duration::from_secs(3);
    let ana = start(settings).await;
    let mut watch = Watch::of(ana.url().as_str(), "");
    let first = watch
        .wait_for_stdout(&["ana", "1 alive, 0 suspect, 0 dead"])
        .await;
    let time = &first.as_bytes()[..10];
    assert!(
        time[2] == b':' && time[5] == b':' && time.ends_with(b"  "),
        "{first}"
    );
    let bob = start_member("bob", "worker", &[&ana]).await;
    watch
        .wait_for_stdout(&["  bob  joined at http://127.0.0.1:"])
        .await;
    bob.kill().await;
    let suspect = watch.wait_for_stdout(&["  bob  is suspect after "]).await;
    assert!(
        suspect.ends_with(" s: no heartbeat, and no answer to probes"),
        "{suspect}"
    );
    watch.wait_for_stdout(&["  bob  is dead after "]).await;
    watch.interrupt();
    assert_eq!(watch.code().await, Some(0));
}

#[tokio::test]
async fn watch_with_json_prints_each_event_as_a_line_of_json() {
    let ana = start_member("ana", "worker", &[]).await;
    let mut watch = Watch::of(ana.url().as_str(), "--json");
    let event = |line: &str| serde_json::from_str::<MeshEvent>(line).expect("an event");
    let first = event(&watch.wait_for_stdout(&[]).await);
    assert_eq!(first.kind.as_str(), "reset");
    assert_eq!(first.mesh.expect("a mesh").members.len(), 1);
    let bob = start_member("bob", "worker", &[&ana]).await;
    let joined = event(&watch.wait_for_stdout(&["\"joined\""]).await);
    assert_eq!(joined.node_id, bob.id().as_str());
    watch.interrupt();
    assert_eq!(watch.code().await, Some(0));
}

#[tokio::test]
async fn watch_reconnects_when_the_daemon_has_restarted() {
    let ana = start_member("ana", "worker", &[]).await;
    let (url, port) = (ana.url(), ana.address().port());
    let mut watch = Watch::of(url.as_str(), "--timeout 60");
    watch.wait_for_stdout(&["(the events begin here)"]).await;
    ana.stop().await;
    watch
        .wait_for_stderr(&[url.as_str(), "ended the stream; trying again"])
        .await;
    let mut settings = member_settings(environment("ana", "worker"), &[]);
    settings.api.port = port;
    let ana = start(settings).await;
    watch.wait_for_stderr(&[url.as_str(), "is back"]).await;
    watch.wait_for_stdout(&["(the daemon was restarted)"]).await;
    // A killed daemon closes the connection without the end of the stream.
    ana.kill().await;
    watch.wait_for_stderr(&["trying again"]).await;
    watch.interrupt();
    assert_eq!(watch.code().await, Some(0));
}

#[tokio::test]
async fn watch_sends_the_last_event_id_when_it_reconnects() {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let url = format!("http://{}", listener.local_addr().expect("bound"));
    let (sender, request_heads) = channel();
    std::thread::spawn(move || {
        for (number, stream) in listener.incoming().enumerate() {
            let mut stream = stream.expect("accepted");
            let reader = BufReader::new(stream.try_clone().expect("a socket"));
            let lines = reader.lines().map_while(Result::ok);
            let head: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
            drop(sender.send(head.join("\n").to_ascii_lowercase()));
            let event = format!(
                r#"{{"id":{number},"at":1,"type":"left","message":"left","node_id":"b","name":"bob"}}"#
            );
            let head = "HTTP/1.1 200 OK\r\ncontent-type: text/event-stream\r\n\r\n";
            let answer = format!("{head}id: s-{number}\ndata: {event}\n\n");
            stream.write_all(answer.as_bytes()).expect("written");
        }
    });
    let watch = Watch::of(&url, "");
    for expected in [None, Some("last-event-id: s-0"), Some("last-event-id: s-1")] {
        watch.wait_for_stdout(&["00:00:01  bob  left"]).await;
        let head = request_heads.recv_timeout(lab::PATIENCE).expect("a call");
        let found = head.lines().find(|line| line.starts_with("last-event-id"));
        assert_eq!(found, expected, "{head}");
    }
}

#[tokio::test]
async fn watch_exits_with_0_when_its_stdout_pipe_is_closed() {
    let ana = start_member("ana", "worker", &[]).await;
    let mut child = program()
        .args(["mesh", "watch", "--url", ana.url().as_str()])
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .expect("runs");
    let mut stdout = BufReader::new(child.stdout.take().expect("piped"));
    let first = spawn_blocking(move || {
        let mut line = String::new();
        stdout.read_line(&mut line).map(|_| line)
    });
    assert!(
        first
            .await
            .expect("reads")
            .expect("a line")
            .contains("1 alive")
    );
    // The next event may be hours away.
    let output = spawn_blocking(move || child.wait_with_output());
    let output = output.await.expect("ends").expect("a child");
    assert_eq!(output.status.code(), Some(0));
    assert_eq!(String::from_utf8_lossy(&output.stderr), "");
}

#[test]
fn watch_exits_with_an_error_if_the_first_request_fails() {
    let silent = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let silent = format!("http://{}", silent.local_addr().expect("bound"));
    let off = FakeDaemon::with_response(503, r#"{"detail":"Mesh not enabled on this node"}"#);
    let full = FakeDaemon::with_response(
        503,
        r#"{"detail":"64 clients already read the events; try again later"}"#,
    );
    let older = FakeDaemon::with_response(404, r#"{"detail":"Not Found"}"#);
    let other = FakeDaemon::with_response(200, "<html>");
    let garbled = FakeDaemon::new(|_| {
        let text = "HTTP/1.1 200 OK\r\ncontent-type: text/event-stream\r\n\r\ndata: {}\n\n";
        text.as_bytes().to_vec()
    });
    for (url, code, word) in [
        ("http://127.0.0.1:1", 3, "connection refused"),
        (&silent, 3, "within 0.3s"),
        (&off.url(), 5, "the mesh is off"),
        (&full.url(), 1, "64 clients"),
        (&older.url(), 1, "404"),
        (&other.url(), 1, "expected server-sent events"),
        (&garbled.url(), 1, "missing field"),
    ] {
        let timeout = if url == silent { "0.3" } else { "60" };
        let output = run_cli(&format!("mesh watch --timeout {timeout} --url {url}"));
        assert_eq!(
            (output.code, output.stdout.as_str()),
            (code, ""),
            "{output:?}"
        );
        assert!(output.stderr.contains(word), "{word}: {output:?}");
        assert_eq!(output.stderr.lines().count(), 1, "{output:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn forget_removes_dead_members_by_name_or_id() {
    let ana = start_member("ana", "worker", &[]).await;
    let bob = start_member("bob", "worker", &[&ana]).await;
    let (url, id) = (ana.url(), bob.id().clone());
    wait_for_status(&ana, &id, Status::Alive).await;
    for name in ["bob", id.as_str()] {
        let refused = run_cli_at(&url, &format!("mesh forget {name}")).await;
        assert_eq!((refused.code, refused.stdout.as_str()), (1, ""));
        assert!(refused.stderr.contains("bob is alive"), "{refused:?}");
    }
    let unknown = run_cli_at(&url, "mesh forget eve").await;
    assert_eq!((unknown.code, unknown.stdout.as_str()), (1, ""));
    assert!(
        unknown.stderr.contains("repeat this command"),
        "{unknown:?}"
    );
    assert!(unknown.stderr.contains("no member \"eve\""), "{unknown:?}");

    bob.kill().await;
    wait_for_status(&ana, &id, Status::Dead).await;
    let done = run_cli_at(&url, "mesh forget bob").await;
    assert_eq!((done.code, done.stderr.as_str()), (0, ""));
    assert_eq!(
        done.stdout,
        format!(
            "{url} removed bob ({id}) from its member list; if clients still get an error that names it, repeat this command on the node that the error names\n"
        )
    );
    assert_eq!(ana.view().expect("a mesh").members.len(), 1);
    let again = run_cli_at(&url, &format!("mesh forget {id}")).await;
    assert_eq!((again.code, again.stdout), (0, done.stdout));

    let eve = start_member("eve", "worker", &[&ana]).await;
    let id = eve.id().clone();
    wait_for_status(&ana, &id, Status::Alive).await;
    eve.kill().await;
    wait_for_status(&ana, &id, Status::Dead).await;
    let done = run_cli_at(&url, &format!("mesh forget --json {id}")).await;
    let report: serde_json::Value = serde_json::from_str(&done.stdout).expect("JSON");
    assert_eq!(
        report,
        serde_json::json!({ "forgotten": true, "node_id": id.as_str(), "name": "eve", "url": url.as_str() })
    );
}

#[test]
fn forget_lists_the_ids_of_members_with_the_same_name() {
    let mut one = member("bob");
    let mut two = member("bob");
    (one.node_id, one.status) = ("1-one".to_owned(), "dead".into());
    two.node_id = "2-two".to_owned();
    let status: SystemStatus = seen_by_gateway(vec![member("gateway"), one, two]);
    let status = serde_json::to_vec(&status).expect("JSON");
    let daemon = FakeDaemon::new(move |call| match call {
        "GET /v1/system/status" => http(200, &status),
        _ => http(200, br#"{"node_id":"1-one","name":"bob"}"#),
    });
    let output = daemon.run_cli("mesh forget bob");
    assert_eq!((output.code, output.stdout.as_str()), (1, ""));
    let lines: Vec<&str> = output.stderr.lines().collect();
    assert_eq!(
        lines,
        [
            "astromeshctl: 2 members are called \"bob\"; name one by its id:",
            "  1-one  dead",
            "  2-two  alive",
        ]
    );
    assert_eq!(daemon.requests().len(), 1, "no member may be removed");
    let output = daemon.run_cli("mesh forget 1-one");
    assert_eq!(output.code, 0, "{output:?}");
    assert_eq!(
        daemon.requests().last().map(String::as_str),
        Some(r#"POST /v1/mesh/forget {"node_id":"1-one"}"#)
    );
    let off = FakeDaemon::with_status(&mesh_off()).run_cli("mesh forget bob");
    assert_eq!(off.code, 5, "{off:?}");
    assert_eq!(run_cli("mesh forget").code, 2);
}
