//! What the program does on a terminal, and not in a pipe.

use crate::stage::{
    CliOutput, EVENTS, FakeDaemon, alone, delta, ejected, five_nodes, http, mesh_off, program,
    status_json,
};
use lab::run_streams::{Expected, RunStream};
use rustix::pty::{OpenptFlags, grantpt, openpt, ptsname, unlockpt};
use rustix::termios::{Winsize, tcsetwinsize};
use std::fs::File;
use std::io::{Read, Write};
use std::process::Stdio;
use std::sync::Mutex;
use std::sync::mpsc::channel;
use std::time::Duration;

/// A terminal of this width. The program uses the second file, and the first has the keyboard and the screen.
fn terminal(columns: u16) -> (File, File) {
    let terminal = openpt(OpenptFlags::RDWR | OpenptFlags::NOCTTY).expect("a terminal");
    grantpt(&terminal).expect("granted");
    unlockpt(&terminal).expect("unlocked");
    let size = Winsize {
        ws_row: 24,
        ws_col: columns,
        ws_xpixel: 0,
        ws_ypixel: 0,
    };
    tcsetwinsize(&terminal, size).expect("resized");
    let name = ptsname(&terminal, Vec::new()).expect("a name");
    let program = File::options()
        .read(true)
        .write(true)
        .open(name.to_str().expect("UTF-8"))
        .expect("the terminal can be opened");
    (terminal.into(), program)
}

/// Runs the program on a terminal of this width, without colours, and returns what it printed.
fn on_terminal(columns: u16, line: &str, url: &str) -> String {
    let (mut terminal, stdout) = terminal(columns);
    let mut child = program()
        .env("ASTROMESH_URL", url)
        .env("NO_COLOR", "1")
        .args(line.split_whitespace())
        .stdout(stdout)
        .spawn()
        .expect("runs");
    // Reading fails when the program has closed the terminal.
    let mut printed = Vec::new();
    let _ = terminal.read_to_end(&mut printed);
    assert!(child.wait().expect("it ends").success());
    let printed = String::from_utf8(printed).expect("UTF-8");
    printed.replace("\r\n", "\n")
}

#[test]
fn mesh_nodes_fits_the_terminal() {
    let mut seen = five_nodes();
    let failing = ejected("worker-3", "its last 5 requests failed: HTTP 500");
    seen.mesh.as_mut().expect("a mesh").members.push(failing);
    let daemon = FakeDaemon::with_status(&seen);
    let url = daemon.url();
    let expected =
        "  NAME           STATUS   SINCE  ADDRESS          ROLE    VERSION  AGENTS  REQS  CPU
  worker-7f3a2c  suspect     6s  172.18.0.6:8000  worker  0.2.0         2     3  41%
  worker-3       ejected    12s  worker-3:8000    worker  0.2.0         0     0   2%
* gateway        alive      14m  gateway:8000     worker  0.2.0         0     4  12%
  inference      alive      14m  inference:8000   worker  0.2.0         0     0   2%
  worker-1       alive      14m  worker-1:8000    worker  0.2.0         0     0   2%
  worker-2       alive      14m  worker-2:8000    worker  0.2.0         0     2   2%

! worker-7f3a2c suspect for 6s: last heartbeat 21s ago; becomes dead in 9s
! worker-3 ejected for 12s: its last 5 requests failed: HTTP 500; tested until it recovers

As gateway sees it (* leader)
";
    assert_eq!(on_terminal(100, "mesh nodes", &url), expected);
    for columns in [60, 80] {
        let printed = on_terminal(columns, "mesh nodes", &url);
        let table = printed.split("\n\n").next().expect("a table");
        let widest = table.lines().map(|line| line.chars().count()).max();
        assert!(
            widest.is_some_and(|widest| widest <= usize::from(columns)),
            "{printed}"
        );
    }
    let wide = on_terminal(80, "mesh nodes --wide", &url);
    let rows = wide.lines().take_while(|line| !line.is_empty());
    let without_marks: String = rows.flat_map(|row| [&row[2..], "\n"]).collect();
    assert_eq!(without_marks, daemon.run_cli("mesh nodes").stdout);
}

#[tokio::test(flavor = "multi_thread")]
async fn models_and_usage_fit_the_terminal() {
    use crate::stage::daemons::{local_url, run_cli_at, start_member};

    let node = start_member("the-gaming-pc-upstairs", "inference", &[]).await;
    let url = local_url(&node);
    assert_eq!(run_cli_at(&url, "run echo hi").await.code, 0);
    for (line, columns) in [("models", 50), ("usage", 70)] {
        let printed = on_terminal(columns, line, url.as_str());
        let row = printed.lines().nth(1).expect("a row");
        assert!(
            row.contains("echo") && row.chars().count() <= columns.into(),
            "{printed}"
        );
    }
}

#[test]
fn mesh_nodes_marks_the_leader_and_this_node_on_a_terminal() {
    let mut seen = five_nodes();
    let members = &mut seen.mesh.as_mut().expect("a mesh").members;
    (members[0].leader, members[1].leader) = (false, true);
    let printed = on_terminal(100, "mesh nodes", &FakeDaemon::with_status(&seen).url());
    for part in ["\n> gateway ", "\n* worker-1 ", "(* leader, > this node)\n"] {
        assert!(printed.contains(part), "{printed}");
    }
}

#[test]
fn run_asks_for_the_query_on_a_terminal() {
    let daemon = FakeDaemon::with_response(200, r#"{"answer":"yes"}"#.to_owned());
    let (mut keyboard, stdin) = terminal(80);
    keyboard.write_all(b"hello\n\x04").expect("it can be typed");
    let mut run = program();
    run.args(["run", "echo", "-", "--url", &daemon.url()]);
    let output = CliOutput::from(run.stdin(stdin).output().expect("runs"));
    let hint = "Type the query, then Enter and Ctrl-D\n";
    assert!(output.stderr.starts_with(hint), "{output:?}");
    let request = r#"POST /v1/agents/echo/run {"query":"hello","stream":false}"#;
    assert_eq!(daemon.requests(), ["GET /v1/agents", request]);
}

/// Runs `run m hello` on a terminal. `seen` gets all that is on it after each change.
fn run_on_terminal(daemon: &FakeDaemon, options: &str, mut seen: impl FnMut(&str)) -> CliOutput {
    let (mut terminal, stdout) = terminal(80);
    let child = program()
        .env("TERM", "xterm")
        .args(["run", "m", "hello", "--url", &daemon.url()])
        .args(options.split_whitespace())
        .stdout(stdout)
        .stderr(Stdio::piped())
        .spawn()
        .expect("runs");
    let (mut screen, mut part) = (Vec::new(), [0; 1_024]);
    // Reading fails when the program has closed the terminal.
    while let Ok(read @ 1..) = terminal.read(&mut part) {
        screen.extend_from_slice(&part[..read]);
        seen(&String::from_utf8_lossy(&screen));
    }
    let stdout = String::from_utf8(screen).expect("UTF-8");
    CliOutput {
        stdout: stdout.replace("\r\n", "\n"),
        ..child.wait_with_output().expect("it ends").into()
    }
}

/// Waiting for the whole answer took minutes, and ended with an error after two.
#[test]
fn run_shows_each_word_when_the_model_has_written_it() {
    let (shown, next) = channel();
    let next = Mutex::new(next);
    let daemon = FakeDaemon::with_model(move |stream| {
        // Signs of life, for longer than the timeout.
        for _ in 0..31 {
            stream.write_all(b": keep-alive\n\n")?;
            std::thread::sleep(Duration::from_millis(200));
        }
        for word in ["one ", "two ", "three"] {
            stream.write_all(delta("content", word).as_bytes())?;
            let next = next.lock().expect("unpoisoned");
            let is_shown = next.recv_timeout(Duration::from_secs(20));
            assert_eq!(is_shown.as_deref(), Ok(word), "it is on the screen");
        }
        stream.write_all(b"data: [DONE]\n\n")
    });
    let output = run_on_terminal(&daemon, "--timeout 6", |screen| {
        let word = ["one ", "two ", "three"];
        let last = word.into_iter().find(|word| screen.ends_with(word));
        last.map(|word| shown.send(word));
    });
    assert_eq!((output.code, &*output.stdout), (0, "one two three\n"));
    assert!(output.stderr.starts_with("smollm2 on mini, "), "{output:?}");
}

#[test]
fn run_shows_thoughts_dimmed_and_no_control_characters() {
    let daemon = FakeDaemon::with_model(|stream| {
        let events = [
            delta("reasoning_content", "hm\u{1b}[2J"),
            delta("content", "\n\nyes\u{9b}31m"),
            "data: [DONE]\n\n".to_owned(),
        ];
        stream.write_all(events.concat().as_bytes())
    });
    let dimmed = |text| format!("\u{1b}[2m{text}\u{1b}[0m");
    let expected = [
        &dimmed("Thinking …\n"),
        &dimmed("hm\\u001b[2J"),
        "\n",
        &dimmed("… done thinking\n\n"),
        "yes\\u009b31m\n",
    ];
    let output = run_on_terminal(&daemon, "", |_| {});
    assert_eq!(output.stdout, expected.concat());
    assert_eq!(daemon.run_cli("run m hello").stdout, "\n\nyes\\u009b31m\n");
}

#[test]
fn run_shows_what_came_before_an_answer_broke_off() {
    let error = "data: {\"error\":{\"message\":\"mini is gone\"}}\n\n";
    for (end, options, code, reason) in [
        (Some(error), "", 1, "mini is gone\n"),
        (Some(""), "", 1, " ended the stream\n"),
        (
            None,
            "--timeout 5",
            3,
            " sent nothing for 5s; --timeout waits longer\n",
        ),
    ] {
        let daemon = FakeDaemon::with_model(move |stream| {
            stream.write_all(delta("content", "Once upon").as_bytes())?;
            match end {
                Some(end) => stream.write_all(end.as_bytes()),
                // Until the client closes the connection.
                None => stream.read(&mut [0]).map(drop),
            }
        });
        for (stdout, output) in [
            ("Once upon\n", run_on_terminal(&daemon, options, |_| {})),
            ("", daemon.run_cli(&format!("run m hello {options}"))),
        ] {
            assert_eq!((output.code, &*output.stdout), (code, stdout), "{output:?}");
            let expected = "astromeshctl: the answer is incomplete: ";
            assert!(output.stderr.starts_with(expected), "{output:?}");
            assert!(output.stderr.ends_with(reason), "{output:?}");
        }
    }
}

/// A node with the agent `m`, whose runs are streams of these `events`.
fn with_agent(events: &'static str) -> FakeDaemon {
    FakeDaemon::new(move |call| match call {
        "GET /v1/agents" => http(200, br#"{"agents":[{"name":"m"}]}"#),
        _ => [EVENTS, events.as_bytes()].concat(),
    })
}

#[test]
fn run_shows_the_steps_of_an_agent_between_its_words() {
    let events = "\
data: {\"delta\":\"I look.\"}

data: {\"step\":{\"tool\":\"weather\",\"arguments\":{},\"ms\":7}}

data: {\"delta\":\"It rains\"}

data: {\"step\":{\"type\":\"model\",\"finish_reason\":\"stop\"}}

data: {\"answer\":\"It rains\",\"node\":\"mini\",\"steps\":[{\"tool\":\"weather\",\"arguments\":{},\"ms\":7},{\"type\":\"model\"}]}

data: [DONE]

";
    let daemon = with_agent(events);
    let output = run_on_terminal(&daemon, "", |_| {});
    assert_eq!((output.code, &*output.stdout), (0, "I look.\nIt rains\n"));
    assert_eq!(output.stderr, "called weather {} (7 ms)\nmini ran it\n");
    let request = r#"POST /v1/agents/m/run {"query":"hello","stream":true}"#;
    assert_eq!(daemon.requests(), ["GET /v1/agents", request]);
}

/// The node passes on what the server of an agent sends.
#[test]
fn run_shows_a_stream_in_another_form_as_it_is() {
    let events = "data: {\"token\":\"Hel\"}\n\ndata: {\"token\":\"lo\"}\n\ndata: [DONE]\n\n";
    let daemon = with_agent(events);
    let output = run_on_terminal(&daemon, "", |_| {});
    let expected = "{\"token\":\"Hel\"}\n{\"token\":\"lo\"}\n";
    assert_eq!((output.code, &*output.stdout), (0, expected));
}

/// The tests of the daemon send the same streams through its entry points, and show that `/run` forwards them unchanged.
#[test]
fn run_comes_to_the_result_of_a_chat_wherever_a_stream_ends() {
    let mut wrong = Vec::new();
    for stream in RunStream::all() {
        let response = format!(
            "HTTP/1.1 200 OK\r\nx-astromesh-routed-to: mini\r\ncontent-type: {}\r\ncontent-length: {}\r\n\r\n{}",
            stream.content_type,
            stream.body.len(),
            stream.body
        );
        let daemon = FakeDaemon::new(move |_| response.clone().into_bytes());
        for (place, output) in [
            ("terminal", run_on_terminal(&daemon, "", |_| {})),
            ("pipe", daemon.run_cli("run m hello")),
        ] {
            let (code, text) = (output.code, output.stdout.trim_end());
            let is_right = match (stream.expected, place) {
                (Expected::Answer(answer), _) => code == 0 && text == answer,
                (Expected::Failure | Expected::Incomplete, "pipe") => code == 1 && text.is_empty(),
                (Expected::Failure | Expected::Incomplete, _) => code == 1,
                (Expected::UnknownForm, "pipe") => code == 0 && text == stream.body.trim_end(),
                (Expected::UnknownForm, _) => code == 0 && text.contains("Lisbon"),
            };
            if !is_right {
                wrong.push(format!("{place}: {stream:?}: {output:?}"));
            }
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn run_ends_if_a_stream_stays_open_after_its_last_event() {
    std::thread::scope(|threads| {
        for (events, code) in [
            ("data: {\"answer\":\"Lisbon\"}\n\n", 0),
            ("data: {\"detail\":\"no credit\"}\n\n", 1),
        ] {
            threads.spawn(move || {
                let output = run_on_terminal(&with_agent(events), "", |_| {});
                assert_eq!(output.code, code, "{output:?}");
            });
            threads.spawn(move || {
                let output = with_agent(events).run_cli("run m hello");
                assert_eq!(output.code, code, "{output:?}");
            });
        }
    });
}

/// Types a line whenever the program shows its prompt. Returns what the terminal showed, and the other output.
fn converse(daemon: &FakeDaemon, options: &str, lines: &[&str]) -> (String, CliOutput) {
    let (mut terminal, program_side) = terminal(80);
    let child = program()
        .args(["run", "m", "--url", &daemon.url()])
        .args(options.split_whitespace())
        .stdin(program_side.try_clone().expect("it can be shared"))
        .stdout(program_side)
        .stderr(Stdio::piped())
        .spawn()
        .expect("runs");
    let (mut screen, mut part, mut lines) = (String::new(), [0; 1_024], lines.iter());
    let mut typed = 0;
    // Reading fails when the program has closed the terminal.
    while let Ok(read @ 1..) = terminal.read(&mut part) {
        screen += &String::from_utf8_lossy(&part[..read]);
        if screen[typed..].ends_with("> ") || screen[typed..].ends_with("... ") {
            typed = screen.len();
            let line = lines.next().expect("it waits for nothing else");
            terminal
                .write_all(line.as_bytes())
                .expect("it can be typed");
        }
    }
    let output = child.wait_with_output().expect("it ends");
    (screen.replace("\r\n", "\n"), output.into())
}

#[test]
fn run_without_a_query_is_a_conversation_with_a_model() {
    let answers = Mutex::new(vec!["Ana.", "Hello"]);
    let daemon =
        FakeDaemon::with_model(
            move |stream| match answers.lock().expect("unpoisoned").pop() {
                Some("Ana.") => {
                    let error = "data: {\"error\":{\"message\":\"mini is gone\"}}\n\n";
                    stream.write_all(
                        [delta("content", "An"), error.to_owned()]
                            .concat()
                            .as_bytes(),
                    )
                }
                text => {
                    let text = delta("content", text.unwrap_or("Ana again."));
                    stream.write_all([text, "data: [DONE]\n\n".to_owned()].concat().as_bytes())
                }
            },
        );
    let lines = [
        "I am Ana\n",
        "\n",
        "Who am I?\n",
        "\"\"\"Who\n",
        "am I?\"\"\"\n",
        "/bye\n",
    ];
    let (screen, output) = converse(&daemon, "", &lines);
    assert_eq!(output.code, 0, "{output:?}");
    assert!(
        screen.contains(">>> I am Ana\nHello\n>>> \n>>> Who am I?\nAn\n>>> "),
        "{screen}"
    );
    assert!(
        output
            .stderr
            .contains("the answer is incomplete: mini is gone"),
        "{output:?}"
    );
    let questions: Vec<_> = daemon
        .requests()
        .into_iter()
        .filter_map(|request| {
            let body = request
                .strip_prefix("POST /v1/chat/completions ")?
                .to_owned();
            let body: serde_json::Value = serde_json::from_str(&body).expect("JSON");
            let messages = body["messages"].as_array().expect("messages").iter();
            let texts =
                messages.map(|message| message["content"].as_str().expect("text").to_owned());
            Some(texts.collect::<Vec<_>>())
        })
        .collect();
    assert_eq!(
        questions,
        [
            &["I am Ana"][..],
            &["I am Ana", "Hello", "Who am I?"],
            &["I am Ana", "Hello", "Who\nam I?"],
        ],
        "what was not answered is no part of it"
    );
}

#[test]
fn a_conversation_with_an_agent_is_one_session() {
    let daemon = FakeDaemon::new(|call| {
        if call == "GET /v1/agents" {
            return http(200, br#"{"agents":[{"name":"m"}]}"#);
        }
        let event = r#"data: {"answer":"yes","session_id":"7","node":"mini"}"#;
        [EVENTS, event.as_bytes(), b"\n\ndata: [DONE]\n\n"].concat()
    });
    let (_, output) = converse(&daemon, "", &["a\n", "b\n", "\x04"]);
    assert_eq!(output.code, 0, "{output:?}");
    assert_eq!(
        daemon.requests(),
        [
            "GET /v1/agents",
            "GET /v1/agents",
            r#"POST /v1/agents/m/run {"query":"a","stream":true}"#,
            r#"POST /v1/agents/m/run {"query":"b","session_id":"7","stream":true}"#,
        ]
    );
    let (_, output) = converse(&daemon, "--session 9", &["c\n", "/bye\n"]);
    assert_eq!(output.code, 0, "{output:?}");
    let last = r#"POST /v1/agents/m/run {"query":"c","session_id":"9","stream":true}"#;
    assert_eq!(daemon.requests()[5], last);
}

/// The list of models is incomplete in each case, and only this node has sent its servers.
#[test]
fn a_conversation_begins_if_a_node_that_does_not_answer_may_have_the_model() {
    let mut away = alone();
    away.mesh.as_mut().expect("a mesh").joined = false;
    for (status, begins) in [(mesh_off(), true), (five_nodes(), true), (away, false)] {
        let daemon = FakeDaemon::new(move |call| {
            let body = match call {
                "GET /v1/agents" => r#"{"agents":[]}"#,
                "GET /v1/models" => {
                    r#"{"object":"list","data":[],"has_more":false,"incomplete":true}"#
                }
                "GET /v1/system/status" => return http(200, &status_json(&status)),
                _ => r#"{"nodes":[{"node":"gateway"}]}"#,
            };
            http(200, body.as_bytes())
        });
        let (_, output) = converse(&daemon, "", &["/bye\n"]);
        assert_eq!(output.code, i32::from(!begins), "{output:?}");
    }
}

#[test]
fn no_conversation_begins_with_a_name_that_nobody_has() {
    let daemon = FakeDaemon::new(|call| {
        let body = match call {
            "GET /v1/agents" => r#"{"agents":[{"name":"coder"}]}"#,
            _ => r#"{"object":"list","data":[],"has_more":false}"#,
        };
        http(200, body.as_bytes())
    });
    let (screen, output) = converse(&daemon, "", &[]);
    assert_eq!((screen.as_str(), output.code), ("", 1));
    assert!(
        output.stderr.contains("there is no agent or model \"m\""),
        "{output:?}"
    );
}
