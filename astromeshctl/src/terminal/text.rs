//! Text for the terminal: lists, questions, styles, and the lines that name the problems of a mesh.

use anstyle::{AnsiColor, Style};
use astromesh_client::client::DaemonClient;
use astromesh_client::status::problems;
use astromesh_core::api::{Problem, Severity, SystemStatus};
use astromesh_core::text::one_line;
use std::io::{self, Write};

/// Joins the escaped items, or returns `-` if there are none.
pub(crate) fn list(items: &[String], separator: &str) -> String {
    if items.is_empty() {
        return "-".to_owned();
    }
    let items: Vec<String> = items.iter().map(|item| one_line(item)).collect();
    items.join(separator)
}

/// Asks the person at the terminal, and returns whether the answer is yes.
pub(crate) fn confirm(question: &str) -> bool {
    let mut stderr = io::stderr();
    drop(write!(stderr, "{question} [y/N] "));
    drop(stderr.flush());
    let mut answer = String::new();
    drop(io::stdin().read_line(&mut answer));
    matches!(answer.trim().to_lowercase().as_str(), "y" | "yes")
}

/// Adds a style to text. It is removed when the text is printed, unless stdout is a terminal.
pub(crate) fn styled(style: Style, text: &str) -> String {
    format!("{style}{text}{style:#}")
}

/// Returns a line for each problem, with its cause and what happens next.
pub(crate) async fn warnings(status: &SystemStatus, daemon: &DaemonClient) -> Vec<String> {
    problems(status, daemon)
        .await
        .iter()
        .map(problem_line)
        .collect()
}

/// Formats a problem in the colour of its severity.
pub(crate) fn problem_line(problem: &Problem) -> String {
    let text = one_line(&problem.text);
    match problem.severity {
        Severity::Error => styled(style("dead"), &format!("! {text}")),
        Severity::Warning => styled(style("suspect"), &format!("! {text}")),
        Severity::Resolved | Severity::Intended => {
            styled(Style::new().dimmed(), &format!("  {text}"))
        }
    }
}

/// Returns the style for a member with this status.
pub(crate) fn style(status: &str) -> Style {
    match status {
        "alive" => Style::new(),
        "dead" => AnsiColor::Red.on_default(),
        _ => AnsiColor::Yellow.on_default(),
    }
}
