//! `docs/reference/commands.md` is the help of both programs as Markdown. After a change of the help, `UPDATE_DOCS=1 cargo test reference` writes it.

use argh::{ArgsInfo, CommandInfoWithArgs, FlagInfo, FlagInfoKind, Optionality, PositionalInfo};
use astromesh_core::config::arguments::{self, Parsed};
use astromeshctl::CommandLine;
use astromeshd::options::Options;
use std::fs;
use std::path::Path;
use std::process;
use tempfile::TempDir;

/// A program, a group of commands, or a command.
struct Command {
    /// The program and the words that select the command.
    words: Vec<&'static str>,
    info: CommandInfoWithArgs,
}

/// Both programs, each followed by its commands in the order of the help.
fn all_commands() -> Vec<Command> {
    fn add(all: &mut Vec<Command>, words: &[&'static str], info: &CommandInfoWithArgs) {
        all.push(Command {
            words: words.to_vec(),
            info: info.clone(),
        });
        for inner in &info.commands {
            add(all, &[words, &[inner.name]].concat(), &inner.command);
        }
    }
    let mut all = Vec::new();
    add(&mut all, &["astromeshd"], &Options::get_args_info());
    add(&mut all, &["astromeshctl"], &CommandLine::get_args_info());
    all
}

impl Command {
    /// The options, without `--help`.
    fn flags(&self) -> impl Iterator<Item = &FlagInfo<'static>> {
        let flags = self.info.flags.iter();
        flags.filter(|flag| !flag.hidden && flag.long != "--help")
    }

    fn positionals(&self) -> impl Iterator<Item = &PositionalInfo<'static>> {
        self.info.positionals.iter().filter(|it| !it.hidden)
    }

    fn examples(&self) -> Vec<String> {
        self.info.examples.iter().copied().map(unescape).collect()
    }

    fn index_row(&self) -> Vec<String> {
        let link = format!("[`{}`](#{})", self.words.join(" "), self.words.join("-"));
        vec![link, prose(self.info.description)]
    }

    fn usage(&self) -> String {
        let flags = self.flags().map(|it| (flag_name(it), &it.optionality));
        let positionals = self.positionals();
        let positionals = positionals.map(|it| (it.name.to_uppercase(), &it.optionality));
        let arguments = flags.chain(positionals).map(|(name, count)| match count {
            Optionality::Required => name,
            Optionality::Optional => format!("[{name}]"),
            Optionality::Repeating | Optionality::Greedy => format!("[{name}]..."),
        });
        let command = (!self.info.commands.is_empty()).then(|| "COMMAND".to_owned());
        let words = [self.words.join(" ")].into_iter();
        let words: Vec<_> = words.chain(arguments).chain(command).collect();
        words.join(" ")
    }

    fn section(&self) -> String {
        let row = |name: String, help| vec![format!("`{name}`"), sentence(help)];
        let positionals = self.positionals();
        let positionals = positionals.map(|it| row(it.name.to_uppercase(), it.description));
        let flags = self.flags().map(|it| row(flag_name(it), it.description));
        let notes = self.info.notes.iter();
        let notes: Vec<_> = notes.map(|note| format!("- {}", prose(note))).collect();
        let examples = match self.examples().as_slice() {
            [] => String::new(),
            [one] => format!("Example:\n\n```sh\n{one}\n```"),
            several => format!("Examples:\n\n```sh\n{}\n```", several.join("\n")),
        };
        let codes = self.info.error_codes.iter();
        let codes = codes.map(|it| vec![it.code.to_string(), prose(it.description)]);
        let level = "#".repeat(self.words.len() + 1);
        let mut blocks = vec![
            format!("{level} {}", self.words.join(" ")),
            prose(self.info.description),
            format!("```text\n{}\n```", self.usage()),
            table(["argument", "meaning"], positionals.chain(flags)),
            notes.join("\n"),
            examples,
            table(["exit code", "meaning"], codes),
        ];
        blocks.retain(|block| !block.is_empty());
        blocks.join("\n\n")
    }
}

fn flag_name(flag: &FlagInfo<'_>) -> String {
    match flag.kind {
        FlagInfoKind::Switch => flag.long.to_owned(),
        FlagInfoKind::Option { arg_name } => format!("{} {}", flag.long, arg_name.to_uppercase()),
    }
}

/// A table in Markdown, or nothing if there are no rows.
fn table(head: [&str; 2], rows: impl Iterator<Item = Vec<String>>) -> String {
    let line = |cells: Vec<String>| {
        let cells: Vec<_> = cells.iter().map(|it| it.replace('|', "\\|")).collect();
        format!("| {} |", cells.join(" | "))
    };
    let rows: Vec<_> = rows.map(line).collect();
    match rows.is_empty() {
        true => String::new(),
        false => {
            let (head, rows) = (head.join(" | "), rows.join("\n"));
            format!("| {head} |\n| --- | --- |\n{rows}")
        }
    }
}

/// argh keeps its texts as format strings.
fn unescape(help: &str) -> String {
    help.replace("{{", "{").replace("}}", "}")
}

/// A text of the help as Markdown. Options, variables and paths become code, which the help does not mark.
fn prose(help: &str) -> String {
    let mark = |word: &str| {
        let name = word.trim_end_matches([',', '.', ';', ':', ')']);
        let starts = ["--", "-V", "ASTROMESH_", "/", "./"];
        match starts.iter().any(|start| name.starts_with(start)) {
            true => format!("`{name}`{}", &word[name.len()..]),
            false => word.to_owned(),
        }
    };
    let text = unescape(help.trim());
    let is_code = [false, true].into_iter().cycle();
    let parts = text.split('`').zip(is_code);
    let parts = parts.map(|(part, is_code)| match is_code {
        true => part.to_owned(),
        false => part.split(' ').map(mark).collect::<Vec<_>>().join(" "),
    });
    parts.collect::<Vec<_>>().join("`")
}

/// The help of an argument as a sentence. argh requires it to begin in lower case.
fn sentence(help: &str) -> String {
    let mut text = prose(help) + ".";
    text[..1].make_ascii_uppercase();
    text
}

#[test]
fn the_page_has_the_help_of_all_commands() {
    let commands = all_commands();
    let is_listed = |it: &&Command| it.words.len() == 1 || it.info.commands.is_empty();
    let index = commands.iter().filter(is_listed).map(Command::index_row);
    let sections: Vec<_> = commands.iter().map(Command::section).collect();
    let parts = [
        ("index", table(["command", "purpose"], index)),
        ("commands", sections.join("\n\n")),
    ];
    lab::check_generated_page("reference/commands.md", &parts);
}

/// `ArgsInfo` leaves out a command that is optional, such as `list` in `peers list`. A note has to name it instead.
#[test]
fn the_page_lacks_no_command_that_the_help_lists() {
    let mut count = 0;
    for command in all_commands() {
        let ["astromeshctl", words @ ..] = command.words.as_slice() else {
            continue;
        };
        let line = words.iter().chain(&["--help"]);
        let Ok(Parsed::Say(help)) = arguments::parse::<CommandLine>("", "", line) else {
            panic!("{words:?} has no help")
        };
        let lines = help.lines().skip_while(|line| *line != "Commands:");
        let entries = lines.skip(1).map_while(|line| line.strip_prefix("  "));
        let names = entries.filter_map(|entry| entry.split(' ').next());
        for name in names.filter(|name| !name.is_empty()) {
            let has_section = command.info.commands.iter().any(|it| it.name == name);
            let named = format!("`{} {name}`", words.join(" "));
            let has_note = command.info.notes.iter().any(|it| it.contains(&named));
            assert!(has_section || has_note, "{named}");
            count += 1;
        }
    }
    assert!(count > 0);
}

/// The program and the arguments that a shell makes of `example`. Functions stand in for the programs, so nothing is run.
fn words_in_shell(example: &str) -> Vec<String> {
    const STAND_INS: &str = r#"exec 3>&1; PATH=
        astromeshd() { printf '%s\n' astromeshd "$@" >&3; }
        astromeshctl() { printf '%s\n' astromeshctl "$@" >&3; }
        sudo() { "$@"; }"#;
    let folder = TempDir::new().expect("a folder");
    let output = process::Command::new("bash")
        .args(["--norc", "-ec", &format!("{STAND_INS}\n{example}")])
        .current_dir(&folder)
        .output()
        .expect("bash runs");
    assert!(output.status.success(), "{example}: {output:?}");
    let printed = String::from_utf8(output.stdout).expect("UTF-8");
    printed.lines().map(str::to_owned).collect()
}

#[test]
fn each_example_is_a_valid_call_of_its_command() {
    let mut count = 0;
    for command in all_commands() {
        for example in command.examples() {
            let words = words_in_shell(&example);
            let first = words.iter().take(command.words.len());
            assert!(first.eq(&command.words), "{example}: {words:?}");
            let runs = match command.words[0] {
                "astromeshd" => Options::parse(&words[1..])
                    .map(|parsed| matches!(parsed, Parsed::Run(it) if it.start().is_ok())),
                program => arguments::parse::<CommandLine>(program, "", &words[1..])
                    .map(|parsed| matches!(parsed, Parsed::Run(_))),
            };
            assert_eq!(runs, Ok(true), "{example}");
            count += 1;
        }
    }
    assert!(count > 0);
}

/// The file of a command has a constant such as `WAIT_TIMEOUT` if the command does not use the usual timeout.
#[test]
fn the_help_names_each_default_timeout() {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("src/commands");
    let mut count = 0;
    for command in all_commands().iter().filter(|it| it.words.len() > 1) {
        let file = match command.words[1..] {
            ["yield"] => "yield_machine".to_owned(),
            ["key", "revoke"] => "key/revoke".to_owned(),
            // These groups have one file.
            [group @ ("agents" | "key" | "service"), _] => group.to_owned(),
            _ => command.words[1..].join("/").replace('-', "_"),
        };
        let source = fs::read_to_string(folder.join(format!("{file}.rs"))).expect(&file);
        let constants = source.split("TIMEOUT: Duration = Duration::from_secs(");
        let in_code = constants.skip(1).filter_map(|it| it.split(')').next());
        let notes = command.info.notes.iter();
        let notes = notes.filter(|note| note.contains("--timeout"));
        let in_help = notes.filter_map(|note| note.strip_suffix(" s.")?.rsplit(' ').next());
        let in_code: Vec<_> = in_code.collect();
        assert_eq!(in_help.collect::<Vec<_>>(), in_code, "{file}.rs");
        count += in_code.len();
    }
    assert!(count > 0);
}
