//! The exit code of each command, and its error on stderr.

use crate::stage;
use crate::stage::{
    CliOutput, FakeDaemon, alone, five_nodes, http, json, member, mesh_off, not_alive, run_cli,
    seen_by_gateway,
};
use std::io::Read;
use std::net::TcpListener;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

/// A URL without a server.
const UNUSED_URL: &str = "http://127.0.0.1:1";

const COMMANDS: [&str; 6] = [
    "mesh status",
    "mesh nodes",
    "mesh leave",
    "mesh join",
    "agents list",
    "run echo hi",
];

/// Asserts that a command failed with this code and that its error contains these words.
fn assert_failed(output: &CliOutput, code: i32, words: &[&str], about: &str) {
    assert_eq!(
        (output.code, output.stdout.as_str()),
        (code, ""),
        "{about}: {output:?}"
    );
    assert_eq!(output.stderr.lines().count(), 1, "{about}: {output:?}");
    assert!(
        output.stderr.starts_with("astromeshctl: "),
        "{about}: {output:?}"
    );
    for word in words {
        assert!(
            output.stderr.contains(word),
            "{about}: {word:?} in {output:?}"
        );
    }
}

/// In a container, the port is often set only in the mounted configuration file.
#[test]
fn the_port_is_read_from_the_configuration_file() {
    let folder = tempfile::tempdir().expect("a folder");
    let file =
        "apiVersion: astromesh/v1\nkind: RuntimeConfig\nspec: {api: {host: 127.0.0.1, port: 1}}\n";
    std::fs::write(folder.path().join("runtime.yaml"), file).expect("it can be written");
    let run_cli = |variables: &[(&str, &str)]| {
        let mut program = stage::program();
        program
            .args(["mesh", "status"])
            .envs(variables.iter().copied())
            .current_dir(folder.path());
        CliOutput::from(program.output().expect("runs"))
    };
    assert_failed(&run_cli(&[]), 3, &[UNUSED_URL], "the port in the file");
    let other = ("ASTROMESH_PORT", "2");
    assert_failed(
        &run_cli(&[other]),
        3,
        &["http://127.0.0.1:2"],
        "the variable",
    );
    for off in ["false", "0", "No"] {
        let ignored = [other, ("ASTROMESH_AUTO_CONFIG", off)];
        assert_failed(&run_cli(&ignored), 3, &[UNUSED_URL], "the file is ignored");
    }
}

#[test]
fn a_refused_connection_exits_with_3_and_shows_the_url() {
    for line in COMMANDS {
        let output = run_cli(&format!("{line} --url {UNUSED_URL}"));
        let words = [
            UNUSED_URL,
            "connection refused",
            "is astromeshd running there?",
            "--url",
        ];
        assert_failed(&output, 3, &words, line);
    }
    let output = run_cli(&format!("healthcheck --url {UNUSED_URL}"));
    assert_failed(
        &output,
        1,
        &[UNUSED_URL, "connection refused"],
        "healthcheck",
    );
    let output = run_cli("mesh status --url http://no-such-host.invalid:80");
    assert_failed(
        &output,
        3,
        &["http://no-such-host.invalid:80"],
        "an unknown name",
    );
}

/// `src/lib.rs` tests the time that this takes, on a paused clock.
#[test]
fn a_daemon_without_a_response_exits_with_3_and_names_the_timeout() {
    let silent = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let url = format!("http://{}", silent.local_addr().expect("bound"));
    for line in COMMANDS {
        let output = run_cli(&format!("{line} --timeout 0.2 --url {url}"));
        assert_failed(&output, 3, &[&url, "within 0.2s"], line);
    }
    let output = run_cli(&format!("healthcheck --timeout=0.2 --url={url}"));
    assert_failed(&output, 1, &["within 0.2s"], "healthcheck");
    let output = run_cli(&format!("mesh leave --timeout=0.2 --url={url}"));
    assert_failed(&output, 3, &["may still be leaving"], "leave");
}

#[test]
fn a_closed_connection_exits_with_3() {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let url = format!("http://{}", listener.local_addr().expect("bound"));
    std::thread::spawn(move || {
        for stream in listener.incoming() {
            let _ = stream.expect("accepted").read(&mut [0; 16_384]);
        }
    });
    assert_failed(
        &run_cli(&format!("mesh status --url {url}")),
        3,
        &[&url],
        "a closed connection",
    );
}

#[test]
fn an_error_response_exits_with_1_and_shows_its_reason() {
    for (status, body, words) in [
        (
            404,
            r#"{"detail":"no agent \"echo\""}"#,
            ["status 404", "no agent \"echo\""],
        ),
        (
            503,
            r#"{"detail":"No available node provides echo"}"#,
            ["status 503", "No available node"],
        ),
        (500, "oops <html>", ["status 500", "oops <html>"]),
        (403, "", ["status 403", "an empty body"]),
        (429, r#"{"error":1}"#, ["status 429", r#"{"error":1}"#]),
    ] {
        let daemon = FakeDaemon::with_response(status, body);
        for line in COMMANDS {
            for line in [line.to_owned(), format!("{line} --json")] {
                let mut output = daemon.run_cli(&line);
                if status == 404 && line.starts_with("run") {
                    // The further lines say that there is no such model either, and what to do.
                    let (error, advice) = output.stderr.split_once('\n').expect("a line");
                    assert!(advice.contains("list the names"), "{line}: {output:?}");
                    output.stderr = error.to_owned();
                }
                let url = daemon.url();
                assert_failed(&output, 1, &[&words[..], &[url.as_str()]].concat(), &line);
            }
        }
        assert_failed(&daemon.run_cli("healthcheck"), 1, &words, "healthcheck");
    }
}

#[test]
fn an_unexpected_response_exits_with_1() {
    let array = format!("[{}]", "1,".repeat(50_000));
    for (what, body) in [
        ("an empty body", ""),
        ("no JSON", "<html>It works!</html>"),
        ("cut JSON", r#"{"node":"#),
        ("other JSON", r#"{"status":"running","agents":1}"#),
        ("a long body", array.as_str()),
        ("null", "null"),
    ] {
        let other = FakeDaemon::with_response(200, body);
        for line in COMMANDS {
            let output = other.run_cli(line);
            assert_failed(
                &output,
                1,
                &["unexpected response", &other.url()],
                &format!("{line}: {what}"),
            );
            assert!(output.stderr.len() < 1_000, "{line}: {what}");
        }
    }
    let moved = FakeDaemon::with_response(302, "");
    assert_failed(
        &moved.run_cli("mesh status"),
        1,
        &["status 302"],
        "redirected",
    );
    let raw = FakeDaemon::with_response(200, b"\xff\xfe".as_slice());
    assert_failed(
        &raw.run_cli("mesh nodes"),
        1,
        &["unexpected response"],
        "not UTF-8",
    );
}

#[test]
fn a_response_that_is_not_http_exits_with_3() {
    let garbage = FakeDaemon::new(|_| b"220 mail.example.org ESMTP\r\n\r\n".to_vec());
    assert_failed(
        &garbage.run_cli("mesh status"),
        3,
        &["broke: ", "is it astromeshd?"],
        "SMTP",
    );
}

#[test]
fn a_response_that_is_too_long_exits_with_3() {
    let endless = FakeDaemon::new(|_| {
        let head = b"HTTP/1.1 200 OK\r\ncontent-length: 99999999999\r\n\r\n";
        [head.as_slice(), &vec![b' '; 80 << 20]].concat()
    });
    assert_failed(
        &endless.run_cli("mesh status"),
        3,
        &["longer than"],
        "endless",
    );
}

#[test]
fn a_disabled_mesh_exits_with_5() {
    let off = FakeDaemon::new(|call| match call {
        "GET /v1/system/status" => http(200, &json(&mesh_off())),
        _ => http(503, br#"{"detail":"Mesh not enabled on this node"}"#),
    });
    for line in [
        "mesh status",
        "mesh status --check",
        "mesh status --wait 2",
        "mesh nodes",
        "mesh leave",
        "mesh join",
    ] {
        for line in [line.to_owned(), format!("{line} --json")] {
            assert_failed(
                &off.run_cli(&line),
                5,
                &[&off.url(), "ASTROMESH_MESH_ENABLED=true"],
                &line,
            );
        }
    }
}

/// The exit code does not depend on the age of the node, which is near zero both after a start and after a rejoin.
#[test]
fn mesh_join_fails_for_a_lone_node_unless_it_had_left() {
    for (had_left, since_seconds, code) in [(false, 0.0, 1), (true, 840.0, 0)] {
        let has_left = AtomicBool::new(had_left);
        let daemon = FakeDaemon::new(move |call| {
            if call.starts_with("POST /v1/mesh/join") {
                has_left.store(false, Ordering::Relaxed);
                return http(200, br#"{"nodes":[{"status":"alive"}]}"#);
            }
            let mut here = member("gateway");
            (here.here, here.since_seconds) = (true, since_seconds);
            let mut seen = seen_by_gateway(vec![here]);
            let mesh = seen.mesh.as_mut().expect("a mesh");
            mesh.left = has_left.load(Ordering::Relaxed);
            mesh.seeds.clear();
            http(200, &json(&seen))
        });
        let output = daemon.run_cli("mesh join");
        assert_eq!(output.code, code, "had left: {had_left}: {output:?}");
    }
}

#[test]
fn mesh_status_check_exits_with_4_if_there_is_a_problem() {
    let dead = not_alive(
        "a",
        "dead",
        1.0,
        "last heartbeat 31s ago",
        "forgotten in 59s",
    );
    let mut left = seen_by_gateway(Vec::new());
    left.mesh.as_mut().expect("a mesh").left = true;
    for (seen, words) in [
        (five_nodes(), "1 of 5 members not alive"),
        (seen_by_gateway(vec![dead]), "1 of 1 member not alive"),
        (alone(), "has not joined the mesh yet"),
        (left, "has left the mesh"),
    ] {
        let daemon = FakeDaemon::with_status(&seen);
        let plain = daemon.run_cli("mesh status");
        let output = daemon.run_cli("mesh status --check");
        assert_eq!((plain.code, output.code), (0, 4), "{words}");
        assert_eq!(output.stdout, plain.stdout);
        assert!(output.stderr.contains(words), "{output:?}");
        assert_eq!(daemon.run_cli("mesh status --check --json").code, 4);
    }
    let healthy = FakeDaemon::with_status(&seen_by_gateway(vec![member("a"), member("b")]));
    let output = healthy.run_cli("mesh status --check");
    assert_eq!((output.code, output.stderr.as_str()), (0, ""));
}

#[test]
fn wait_returns_when_enough_nodes_are_alive() {
    let attempts = AtomicUsize::new(0);
    let daemon = FakeDaemon::new(move |_| {
        // The first response is an error. Each later one has one more member, up to three.
        let members = ["a", "b", "c"].map(member);
        match attempts.fetch_add(1, Ordering::Relaxed) {
            0 => http(503, br#"{"detail":"starting"}"#),
            attempt => http(
                200,
                &json(&seen_by_gateway(members[..attempt.min(3)].to_vec())),
            ),
        }
    });
    let output = daemon.run_cli("mesh status --wait 3 --timeout 20");
    assert_eq!((output.code, output.stderr.as_str()), (0, ""));
    assert!(
        output.stdout.starts_with("Mesh      3 nodes: 3 alive"),
        "{output:?}"
    );
    assert_eq!(daemon.requests().len(), 4);
}

#[test]
fn wait_exits_with_4_after_the_timeout_and_prints_the_status() {
    // The first response must arrive within the timeout, also on a busy machine.
    let daemon = FakeDaemon::with_status(&five_nodes());
    let output = daemon.run_cli("mesh status --wait=5 --timeout=5");
    assert_eq!(output.code, 4);
    assert!(
        output.stdout.starts_with("Mesh      5 nodes: 4 alive"),
        "{output:?}"
    );
    assert_eq!(
        output.stderr,
        "astromeshctl: 4 of 5 nodes alive after 5s; --timeout waits longer\n"
    );
    let output = daemon.run_cli("mesh status --wait 4 --check --timeout 5");
    assert_eq!(
        (output.code, output.stderr.as_str()),
        (4, "astromeshctl: 1 of 5 members not alive\n")
    );
    assert_eq!(daemon.run_cli("mesh status --wait 4").code, 0);
}

#[test]
fn wait_exits_with_3_if_no_daemon_starts() {
    let output = run_cli(&format!(
        "mesh status --wait 1 --timeout 0.6 --url {UNUSED_URL}"
    ));
    assert_failed(&output, 3, &[UNUSED_URL, "connection refused"], "no daemon");
}

#[test]
fn wait_continues_until_the_daemon_has_started() {
    let early = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let port = early.local_addr().expect("bound").port();
    let line = format!("mesh status --wait 1 --timeout 20 --url http://127.0.0.1:{port}");
    let waiting = std::thread::spawn(move || run_cli(&line));
    // The first attempt fails, because the daemon does not run yet.
    drop(early.accept().expect("a first attempt"));
    let _daemon = FakeDaemon::on_listener(early, |_| {
        http(200, &json(&seen_by_gateway(vec![member("a")])))
    });
    assert_eq!(waiting.join().expect("ends").code, 0);
}

#[cfg(target_os = "linux")]
#[test]
fn a_failed_write_to_stdout_exits_with_1() {
    let daemon = FakeDaemon::with_status(&five_nodes());
    let full = std::fs::OpenOptions::new()
        .write(true)
        .open("/dev/full")
        .expect("opens");
    let mut status = stage::program();
    status
        .args(["mesh", "status", "--url", &daemon.url()])
        .stdout(full);
    let output = CliOutput::from(status.output().expect("runs"));
    assert_failed(&output, 1, &["cannot write the answer"], "a full disk");
}

#[test]
fn a_removal_exits_with_4_only_if_a_machine_has_not_confirmed_it() {
    for (fields, absent, code, words) in [
        ("", "", 0, "All tokens of clients have ended: "),
        ("", r#""pi""#, 0, "mesh invite): pi"),
        (r#","trouble":"off""#, "", 0, "mesh invite): server"),
        (
            r#","unconfirmed":"no space""#,
            "",
            4,
            "! server may still accept the old key and its tokens: no space",
        ),
    ] {
        let removal = format!(
            r#"{{"name":"laptop","removed":true,"absent":[{absent}],"machines":[{{"name":"server","known_seconds":0{fields}}}]}}"#
        );
        let daemon = FakeDaemon::with_response(200, removal);
        let output = daemon.run_cli("mesh remove laptop");
        assert!(
            output.code == code && output.stdout.contains(words),
            "{output:?}"
        );
        assert_eq!(
            output.stdout.contains("All tokens"),
            words.contains("All tokens")
        );
        assert_eq!(output.stderr.contains("run the command again"), code == 4);
        assert_eq!(daemon.run_cli("mesh remove laptop --json").code, code);
    }
    let rollback = FakeDaemon::with_response(409, r#"{"detail":"the key stays as it is"}"#);
    assert_eq!(rollback.run_cli("mesh remove laptop").code, 1);
}
