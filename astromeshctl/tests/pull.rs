//! Tests the command `pull` against prepared answers.

use crate::stage::FakeDaemon;

const LINES: &str = r#"{"status":"box: pulling manifest"}
{"status":"box: pulling 1b6eef","digest":"sha256:1b6eef","total":2000000,"completed":500000}
{"status":"box: pulling 1b6eef","digest":"sha256:1b6eef","total":2000000,"completed":2000000}
{"status":"box: has fox"}
"#;

#[test]
fn each_step_of_a_pull_is_printed_once() {
    let daemon = FakeDaemon::with_response(200, format!("{LINES}{{\"status\":\"success\"}}\n"));
    let output = daemon.run_cli("pull fox --on box --on desk");
    assert_eq!((output.code, output.stdout.as_str()), (0, ""), "{output:?}");
    let steps = "box: pulling manifest\nbox: pulling 1b6eef: 25% of 2.0 MB\nbox: has fox\n";
    assert_eq!(output.stderr, steps);
    assert_eq!(
        daemon.requests(),
        [r#"POST /api/pull {"model":"fox","on":["box","desk"]}"#]
    );
    let output = daemon.run_cli("pull fox --json");
    assert_eq!(output.stdout.lines().count(), 5, "{output:?}");
    assert_eq!(output.stderr, "");
}

#[test]
fn a_failed_pull_says_why_whenever_it_fails() {
    const REASON: &str = "{\"error\":\"box has room for 3 GB\",\"undecided\":[\"desk\"]}";
    for (status, body, code, words) in [
        (
            200,
            format!("{LINES}{REASON}\n"),
            1,
            "astromeshctl: box has room for 3 GB",
        ),
        (
            409,
            REASON.to_owned(),
            1,
            "astromeshctl: box has room for 3 GB",
        ),
        (
            200,
            LINES.to_owned(),
            3,
            "the same command goes on from there",
        ),
        // A server without this route.
        (
            404,
            r#"{"detail":"there is nothing at /api/pull"}"#.to_owned(),
            1,
            "there is nothing",
        ),
        (200, "<html>".to_owned(), 1, "is it another program?"),
    ] {
        let output = FakeDaemon::with_response(status, body).run_cli("pull fox");
        assert_eq!(
            (output.code, output.stdout.as_str()),
            (code, ""),
            "{output:?}"
        );
        let last = output.stderr.lines().last().unwrap_or_default();
        assert!(last.contains(words), "{output:?}");
    }
}
