//! Hints for common mistakes on the command line, such as the commands of other programs.

use crate::commands::mesh::MeshCommand;
use crate::output::CommandError;
use argh::SubCommands;
use std::ffi::OsString;

/// What people type who know other programs, and the command here.
const COMMANDS: [(&str, &str); 34] = [
    (
        "forget",
        "forget --client NAME, or for a dead node mesh forget NAME",
    ),
    ("node drain", "mesh drain"),
    ("nodes drain", "mesh drain"),
    ("node", "mesh nodes"),
    ("members", "mesh nodes"),
    ("info", "mesh status"),
    ("get agents", "agents list"),
    ("get models", "models"),
    ("get", "mesh nodes"),
    ("list", "agents list"),
    ("ls", "agents list"),
    ("agent", "agents list"),
    ("agents ls", "agents list"),
    ("agents get", "agents list"),
    ("models ls", "models"),
    ("model", "models"),
    ("mesh list", "mesh nodes"),
    ("mesh ls", "mesh nodes"),
    ("mesh members", "mesh nodes"),
    ("mesh info", "mesh status"),
    ("mesh get", "mesh nodes"),
    ("ps", "mesh top"),
    ("show", "models"),
    ("chat", "run NAME \"QUERY\""),
    ("ask", "run NAME \"QUERY\""),
    ("ping", "doctor"),
    ("netcheck", "doctor"),
    ("ip", "mesh nodes"),
    ("server", "mesh nodes"),
    ("servers", "mesh nodes"),
    ("peer", "peers list"),
    ("monitor", "mesh watch"),
    ("token", "key client"),
    ("tokens", "key client"),
];

/// Commands of other programs that have no counterpart here, and what to do instead.
const ELSEWHERE: [(&[&str], &str); 6] = [
    (
        &["serve", "start", "up"],
        "the node is the program astromeshd",
    ),
    (
        &["stop", "down"],
        "end astromeshd itself, or take it out of the mesh: astromeshctl mesh leave",
    ),
    (
        &["restart"],
        "start astromeshd again; as a service: sudo systemctl restart astromeshd",
    ),
    (
        &["logs"],
        "as a service: journalctl -u astromeshd; astromeshctl log-level changes how much is there",
    ),
    (&["config"], "astromeshd --print shows the configuration"),
    (
        &["update", "upgrade"],
        "replace the programs or the package, and start astromeshd again",
    ),
];

/// The same for options.
const OPTIONS: [(&str, &str); 5] = [
    ("-o", "--json prints JSON"),
    ("--output", "--json prints JSON"),
    ("--format", "--json prints JSON"),
    ("--watch", "astromeshctl mesh watch prints changes"),
    (
        "-w",
        "astromeshctl mesh watch prints changes, and mesh status --wait N waits for N nodes",
    ),
];

/// Returns the command of another program, and what to do instead.
fn elsewhere(word: &str) -> Option<(&'static str, &'static str)> {
    ELSEWHERE.iter().find_map(|(commands, text)| {
        let command = commands.iter().find(|command| **command == word)?;
        Some((*command, *text))
    })
}

/// Returns what to type instead, if these arguments are a common mistake.
pub(crate) fn hint(arguments: &[OsString]) -> Option<CommandError> {
    let words: Vec<&str> = arguments
        .iter()
        .map(|word| word.to_str())
        .collect::<Option<_>>()?;
    let option = |word: &&str| {
        let name = word.split('=').next().unwrap_or_default();
        OPTIONS.iter().find(|(option, _)| *option == name)
    };
    if let Some((name, why)) = words.iter().find_map(option) {
        let why = (*why).to_owned();
        return Some(CommandError::Setting { name, why });
    }
    if words.iter().any(|word| word.starts_with('-')) {
        return None;
    }
    let advice = |command| format!("the command is astromeshctl {command}");
    let is_typed = |typed: &str| {
        let mut typed = typed.split(' ').zip(0..);
        typed.all(|(word, place)| words.get(place) == Some(&word))
    };
    let (name, why) = match words.as_slice() {
        ["join", _, ..] | ["mesh", "join", _, ..] => {
            let why = "a new node joins when it starts: astromeshd --seed ADDRESS, or astromeshd --join CODE; astromeshctl mesh join only undoes mesh leave";
            ("join", why.to_owned())
        }
        ["mesh", "leave", _, ..] => {
            let why = "a node leaves from its own machine: run the command there, without a name";
            ("mesh", why.to_owned())
        }
        [word, ..] => match COMMANDS.iter().find(|(typed, _)| is_typed(typed)) {
            Some((typed, command)) => (*typed, advice((*command).to_owned())),
            None if let Some((typed, text)) = elsewhere(word) => (typed, text.to_owned()),
            None => {
                let mut names = MeshCommand::COMMANDS.iter().map(|command| command.name);
                let name = names.find(|name| name == word)?;
                (name, advice(format!("mesh {name}")))
            }
        },
        [] => return None,
    };
    Some(CommandError::Setting { name, why })
}
