//! The scripts for completion in shells.

use crate::stage::run_cli;
use std::process::{Command, Stdio};

fn script(shell: &str) -> String {
    let output = run_cli(&format!("completion {shell}"));
    assert_eq!((output.code, &*output.stderr), (0, ""), "{shell}");
    output.stdout
}

/// The completions that bash offers after these words.
fn completions(words: &[&str]) -> Vec<String> {
    let command = format!(
        "set -u; cmd=mine; COMP_WORDS=(astromeshctl {} ''); COMP_CWORD={}; _astromeshctl; [ $cmd = mine ] && printf '%s\\n' \"${{COMPREPLY[@]}}\"",
        words.join(" "),
        words.len() + 1
    );
    let text = format!("{}\n{command}\n", script("bash"));
    let output = Command::new("bash")
        .args(["--norc", "-c", &text])
        .output()
        .expect("bash runs");
    assert!(output.stderr.is_empty(), "{output:?}");
    let printed = String::from_utf8(output.stdout).expect("UTF-8");
    printed.lines().map(str::to_owned).collect()
}

#[test]
fn bash_offers_commands_and_their_options() {
    for (words, expected) in [
        (
            &[][..],
            &["mesh", "agents", "run", "completion", "--json"][..],
        ),
        (
            &["mesh"],
            &["status", "nodes", "leave", "join", "watch", "forget"],
        ),
        (&["mesh", "status"], &["--check", "--wait"]),
        (&["run"], &["--session"]),
    ] {
        let completions = completions(words);
        for word in expected {
            assert!(
                completions.iter().any(|o| o == word),
                "{words:?}: {completions:?}"
            );
        }
    }
}

/// Debian 12 has fish 3.6, where `commandline -x` is an error.
#[test]
fn completion_works_in_older_releases_of_fish() {
    let script = script("fish");
    assert!(script.contains("(commandline -xpc 2>/dev/null; or commandline -opc)"));
}

#[test]
fn each_shell_gets_its_own_completion_script() {
    for (shell, word) in [
        ("bash", "complete -F"),
        ("zsh", "#compdef"),
        ("fish", "complete -c"),
    ] {
        let script = script(shell);
        assert!(
            script.contains(word) && script.contains("healthcheck"),
            "{script}"
        );
    }
}

fn assert_valid_syntax(shell: &str) {
    let child = Command::new(shell)
        .args(["-n", "/dev/stdin"])
        .stdin(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn();
    let mut child = child.unwrap_or_else(|error| panic!("this test needs {shell}: {error}"));
    let mut stdin = child.stdin.take().expect("piped");
    std::io::Write::write_all(&mut stdin, script(shell).as_bytes())
        .expect("the shell reads its input");
    drop(stdin);
    let output = child.wait_with_output().expect("the shell exits");
    assert!(
        output.status.success() && output.stderr.is_empty(),
        "{shell}: {output:?}"
    );
}

#[test]
fn the_script_for_bash_is_valid() {
    assert_valid_syntax("bash");
}

#[test]
#[ignore = "needs zsh"]
fn the_script_for_zsh_is_valid() {
    assert_valid_syntax("zsh");
}

#[test]
#[ignore = "needs fish"]
fn the_script_for_fish_is_valid() {
    assert_valid_syntax("fish");
}

#[test]
fn completion_for_an_unknown_shell_exits_with_2() {
    let output = run_cli("completion nu");
    assert_eq!((output.code, &*output.stdout), (2, ""));
    assert!(output.stderr.contains("nu"), "{}", output.stderr);
}
