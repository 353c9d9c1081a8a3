//! `run` prints the answer of an agent whose server sends no more than the manual asks for.

use crate::stage::FakeDaemon;

fn node(status: u16, kind: &str, body: &str) -> FakeDaemon {
    let head =
        format!("HTTP/1.1 {status} OK\r\nx-astromesh-routed-to: mini\r\ncontent-type: {kind}");
    let response = format!("{head}\r\ncontent-length: {}\r\n\r\n{body}", body.len());
    FakeDaemon::new(move |_| response.clone().into_bytes())
}

#[test]
fn each_successful_response_is_printed() {
    for (status, kind, body) in [
        (
            200,
            "application/json",
            r#"{"answer":"hello","model":null,"usage":null}"#,
        ),
        (
            200,
            "application/json",
            r#"{"answer":"hello","usage":{"input_tokens":3}}"#,
        ),
        (202, "application/json", r#"{"answer":"hello"}"#),
        (200, "text/plain", "hello"),
    ] {
        let daemon = node(status, kind, body);
        let output = daemon.run_cli("run coder hi");
        assert_eq!((output.code, &*output.stdout), (0, "hello\n"), "{output:?}");
        let output = daemon.run_cli("--json run coder hi");
        let json: serde_json::Value = serde_json::from_str(&output.stdout).expect("JSON");
        assert_eq!(json["answer"], "hello");
    }
}

#[test]
fn a_cut_answer_has_a_remark() {
    let daemon = node(
        200,
        "application/json",
        r#"{"answer":"Once","finish_reason":"length"}"#,
    );
    let output = daemon.run_cli("run coder hi");
    assert!(
        output
            .stderr
            .contains("the answer is incomplete (finish_reason length)"),
        "{output:?}"
    );
}
