//! What a newcomer types first: nothing, `help`, `version`, or the name of a group. The list of commands is grouped by purpose, which
//! the parser cannot do.

use std::ffi::OsString;

/// The global options that are followed by a value.
const WITH_VALUE: [&str; 3] = ["--url", "--timeout", "--ca-cert"];

/// All commands by their purpose, each with a short description. A test checks that none is missing.
const GROUPS: [(&str, &[(&str, &str)]); 6] = [
    (
        "See what works and what fails",
        &[
            ("status", "Summarize the node, its mesh and all problems"),
            ("doctor", "Find problems, and say how to solve them"),
            ("agents list", "List the agents with their health"),
            ("models", "List the models with their health"),
            ("mesh status", "Summarize the mesh; --check is for scripts"),
            ("mesh nodes", "List the nodes, or show one in detail"),
            ("mesh top", "Follow the load of the nodes"),
            ("mesh watch", "Follow the events of the mesh"),
            ("mesh events", "Print past events"),
            ("requests", "Show recent requests, and why one was slow"),
            ("usage", "Show the requests and tokens of each client"),
        ],
    ),
    (
        "Use agents and models",
        &[
            ("run", "Ask an agent or a model, or chat with it"),
            ("batch", "Run a file of prompts"),
            ("pull", "Download a model to one or more machines"),
        ],
    ),
    (
        "Maintain nodes",
        &[
            ("mesh drain", "Send no new requests to a node"),
            ("mesh undrain", "Send requests to it again"),
            ("mesh leave", "Take this node out of the mesh"),
            ("mesh join", "Bring it back after `mesh leave`"),
            ("mesh forget", "Take a dead node off the list"),
            ("mesh sleep", "Announce that this machine will sleep"),
            ("mesh wake", "Wake a machine that sleeps"),
            ("yield", "Free this machine for another program"),
        ],
    ),
    (
        "Control access and data",
        &[
            ("mesh invite", "Show how a new machine joins"),
            ("mesh remove", "Revoke the access of a machine"),
            ("key", "Make mesh keys and client tokens"),
            ("forget", "Delete the data of a client or a session"),
        ],
    ),
    (
        "Inspect this node",
        &[
            ("providers", "List its model servers"),
            ("peers", "List the nodes that it forwards requests to"),
            ("services", "List its parts that are on, such as `api`"),
            ("metrics", "Print its metrics for Prometheus"),
            ("log-level", "Change its log level"),
            ("healthcheck", "Check that it responds, for containers"),
        ],
    ),
    (
        "Set up this machine",
        &[
            ("service", "Install astromeshd as a system service"),
            ("completion", "Print a completion script for a shell"),
        ],
    ),
];

/// A command line in the form that the parser knows.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct UsualForm {
    pub(crate) arguments: Vec<OsString>,
    /// Whether the user has named no command, or only a group. The arguments then ask for its help.
    pub(crate) lacks_command: bool,
}

/// Rewrites the other forms of a command: `help mesh` to `mesh --help`, `agents` to `agents list`, and so on.
pub(crate) fn usual_form(mut arguments: Vec<OsString>) -> UsualForm {
    let places = word_places(&arguments);
    let words = places.iter().map(|place| arguments[*place].to_str());
    let words: Vec<&str> = words.map(Option::unwrap_or_default).collect();
    let is_question = |word: &OsString| {
        ["-h", "--help", "-V", "--version"]
            .iter()
            .any(|it| word == it)
    };
    let has_question = arguments.iter().any(is_question);
    let mut lacks_command = false;
    match words.as_slice() {
        ["help", ..] => arguments[places[0]] = "--help".into(),
        ["version"] => arguments[places[0]] = "--version".into(),
        ["models", "list"] => drop(arguments.remove(places[1])),
        ["service", "uninstall"] => arguments[places[1]] = "remove".into(),
        ["agents"] if !has_question => arguments.insert(places[0] + 1, "list".into()),
        [] | ["mesh" | "key" | "service"] if !has_question && has_only_words(&arguments) => {
            arguments.insert(0, "--help".into());
            lacks_command = true;
        }
        _ => {}
    }
    UsualForm {
        arguments,
        lacks_command,
    }
}

/// The places of the arguments that are neither options nor the values of global options.
fn word_places(arguments: &[OsString]) -> Vec<usize> {
    let is_value = |place: usize| {
        let before = place.checked_sub(1).map(|before| &arguments[before]);
        before.is_some_and(|before| WITH_VALUE.iter().any(|option| before == option))
    };
    let is_word = |place: &usize| !is_option(&arguments[*place]) && !is_value(*place);
    (0..arguments.len()).filter(is_word).collect()
}

fn is_option(argument: &OsString) -> bool {
    argument.as_encoded_bytes().starts_with(b"-")
}

/// Whether there are no options but global ones. A wrong option gets its own error.
fn has_only_words(arguments: &[OsString]) -> bool {
    let is_global = |option: &OsString| {
        let name = option.to_str().and_then(|option| option.split('=').next());
        name.is_some_and(|name| name == "--json" || WITH_VALUE.contains(&name))
    };
    arguments.iter().filter(|it| is_option(it)).all(is_global)
}

/// Replaces the list of commands in the parser's help of the whole program by the groups. Other texts stay as they are. The `short` help
/// leaves out the options, the notes and the exit codes.
pub(crate) fn with_groups(help: String, short: bool) -> String {
    if !help.starts_with("Usage: astromeshctl [") {
        return help;
    }
    let mut sections = Vec::new();
    for section in help.split("\n\n") {
        match section.lines().next().unwrap_or_default() {
            "Commands:" => sections.insert(2, groups()),
            "Options:" | "Notes:" | "Error codes:" if short => {}
            _ => sections.push(section.to_owned()),
        }
    }
    sections.push(match short {
        true => "`astromeshctl help` adds the options, and `astromeshctl help COMMAND` explains one\ncommand.".to_owned(),
        false => "`astromeshctl help COMMAND` explains one command.".to_owned(),
    });
    sections.join("\n\n")
}

fn groups() -> String {
    let group = |(title, commands): &(&str, &[(&str, &str)])| {
        let lines = commands.iter();
        let lines = lines.map(|(command, purpose)| format!("\n  {command:<18}{purpose}"));
        format!("{title}:{}", lines.collect::<String>())
    };
    GROUPS.iter().map(group).collect::<Vec<_>>().join("\n\n")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::CommandLine;
    use argh::{ArgsInfo, FlagInfoKind};
    use std::collections::BTreeSet;

    #[test]
    fn the_groups_have_each_command_and_no_other() {
        let mut commands = BTreeSet::new();
        for command in CommandLine::get_args_info().commands {
            match command.name {
                group @ ("mesh" | "agents") => {
                    let inner = command.command.commands.iter();
                    commands.extend(inner.map(|inner| format!("{group} {}", inner.name)));
                }
                name => commands.extend([name.to_owned()]),
            }
        }
        let listed = GROUPS.iter().flat_map(|(_, commands)| commands.iter());
        let listed: BTreeSet<_> = listed.map(|(name, _)| (*name).to_owned()).collect();
        assert_eq!(listed, commands);
    }

    #[test]
    fn all_global_options_with_a_value_are_known() {
        let flags = CommandLine::get_args_info().flags.iter();
        let with_value = flags.filter(|flag| matches!(flag.kind, FlagInfoKind::Option { .. }));
        let names: BTreeSet<_> = with_value.map(|flag| flag.long).collect();
        assert_eq!(names, BTreeSet::from(WITH_VALUE));
    }

    #[test]
    fn other_forms_become_the_usual_one_but_a_query_stays_as_it_is() {
        for (typed, expected) in [
            ("help mesh nodes", "--help mesh nodes"),
            ("version", "--version"),
            (
                "--url agents agents --json",
                "--url agents agents list --json",
            ),
            ("agents --help", "agents --help"),
            ("models --timeout 5s list", "models --timeout 5s"),
            ("mesh", "--help mesh"),
            ("mesh --wide", "mesh --wide"),
            ("run echo help", "run echo help"),
            ("run models list", "run models list"),
        ] {
            let usual = usual_form(typed.split(' ').map(OsString::from).collect());
            assert_eq!(
                usual.arguments,
                Vec::from_iter(expected.split(' ')),
                "{typed}"
            );
        }
    }
}
