//! Command lines, parsed by argh.
//!
//! argh does not support `--name=value` and `--version`, and accepts an option only directly after the command that declares
//! it. [`parse`] adds these features by rewriting the arguments. Add `#[argh(help_triggers("-h", "--help"))]` to each
//! struct, or `help` cannot be an argument.
//!
//! ```
//! use argh::{ArgsInfo, FromArgs};
//! use astromesh_core::config::arguments::{self, Parsed};
//!
//! /// says hello
//! #[derive(ArgsInfo, FromArgs)]
//! #[argh(help_triggers("-h", "--help"))]
//! struct Hello {
//!     /// the name to greet
//!     #[argh(option)]
//!     to: String,
//! }
//!
//! let Ok(Parsed::Run(hello)) = arguments::parse::<Hello>("hello", "1.0", ["--to=ana"]) else { panic!() };
//! assert_eq!(hello.to, "ana");
//!
//! let Ok(Parsed::Say(text)) = arguments::parse::<Hello>("hello", "1.0", ["-V"]) else { panic!() };
//! assert_eq!(text, "hello 1.0");
//! ```

use crate::text::suggest::nearest;
use argh::{ArgsInfo, CommandInfoWithArgs, FlagInfo, FlagInfoKind, FromArgs, Optionality};
use std::ffi::OsString;

/// How argh's message about an unknown word begins.
const UNRECOGNIZED: &str = "Unrecognized argument: ";

/// What a command line asks for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Parsed<T> {
    /// Run with these arguments.
    Run(T),
    /// Print this text, the help or the version, to stdout and exit with 0.
    Say(String),
}

/// An invalid command line. Print it to stderr and exit with 2.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{program}: {message}; see {program} --help")]
pub struct UsageError {
    program: String,
    message: String,
}

/// Reads `arguments`, which do not include the program's name. Options at the top of `T` may stand anywhere.
///
/// # Errors
/// Names the wrong argument.
pub fn parse<T: FromArgs + ArgsInfo>(
    program: &str,
    version: &str,
    arguments: impl IntoIterator<Item = impl Into<OsString>>,
) -> Result<Parsed<T>, UsageError> {
    let info = T::get_args_info();
    let usage_error = |message: String| UsageError {
        program: program.to_owned(),
        message,
    };
    let typed: Vec<OsString> = arguments.into_iter().map(Into::into).collect();
    let Some(arguments) = rewrite(&info, &typed).map_err(usage_error)? else {
        return Ok(Parsed::Say(format!("{program} {version}")));
    };
    let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
    match T::from_args(&[program], &arguments) {
        Ok(run) => Ok(Parsed::Run(run)),
        Err(exit) if exit.status.is_ok() => Ok(Parsed::Say(exit.output.trim_end().to_owned())),
        Err(exit) => {
            // argh reports missing arguments and missing options in two paragraphs.
            let output = exit.output.replace("\nRequired ", "; required ");
            let words: Vec<&str> = output.split_whitespace().collect();
            // argh lists `help` as a command, but the help triggers replace it.
            let message = words
                .join(" ")
                .replace("must be present: help", "must be present:");
            Err(usage_error(match message.strip_prefix(UNRECOGNIZED) {
                Some(argument) => unexpected(&info, argument, |name| {
                    accepts_instead::<T>(&info, &typed, argument, name)
                }),
                None => wrong_value(&message).unwrap_or_else(|| explain_missing(&info, message)),
            }))
        }
    }
}

/// The arguments as argh accepts them. `None`: the version is requested.
fn rewrite(
    info: &CommandInfoWithArgs,
    arguments: impl IntoIterator<Item = impl Into<OsString>>,
) -> Result<Option<Vec<String>>, String> {
    let options = names(info);
    let arguments = arguments.into_iter().map(|argument| {
        let text = argument.into().into_string();
        text.map_err(|raw| format!("{raw:?} is not UTF-8"))
    });
    let mut arguments = arguments
        .collect::<Result<Vec<String>, String>>()?
        .into_iter();
    let (mut global, mut rest, mut help) = (Vec::new(), Vec::new(), None);
    // The commands so far. An option may mean something else for another command.
    let mut named = vec![info];
    // argh accepts a dash, and what looks like an option, only after `--`, where it accepts no options.
    let mut last = Vec::new();
    while let Some(argument) = arguments.next() {
        let (name, value) = match argument.split_once('=') {
            Some((name, value)) if name.starts_with("--") => (name, Some(value.to_owned())),
            _ => (argument.as_str(), None),
        };
        match name {
            "-V" | "--version" => return Ok(None),
            "-h" | "--help" => help = Some("--help".to_owned()),
            "--" => last.extend(arguments.by_ref()),
            "-" => last.push(argument),
            _ if !last.is_empty() && !name.starts_with('-') => last.push(argument),
            _ => {
                let mut commands = named[named.len() - 1].commands.iter();
                if let Some(command) = commands.find(|command| command.name == name) {
                    named.push(&command.command);
                }
                let mut own = named.iter().flat_map(|command| command.flags.iter());
                let has_value = match own.find(|flag| flag.long == name) {
                    Some(flag) => has_value(flag),
                    None => options.contains(&(name, true)),
                };
                let is_global = info.flags.iter().any(|flag| flag.long == name);
                let target = if is_global { &mut global } else { &mut rest };
                target.push(name.to_owned());
                let value = match value {
                    None if has_value => {
                        let value = arguments.next();
                        Some(value.ok_or_else(|| format!("{name} needs a value"))?)
                    }
                    value => value,
                };
                target.extend(value);
            }
        }
    }
    if !last.is_empty() {
        last.insert(0, "--".to_owned());
    }
    let all = global.into_iter().chain(rest).chain(help).chain(last);
    Ok(Some(all.collect()))
}

/// Rewrites argh's message about a wrong value: `shell: expected "bash" or "fish", found "tcsh"`.
fn wrong_value(message: &str) -> Option<String> {
    let (_, rest) = message.strip_prefix("Error parsing ")?.split_once('\'')?;
    let (name, rest) = rest.split_once("' with value '")?;
    let (value, reason) = rest.split_once("': ")?;
    // The reason may quote the part of the value that is wrong.
    Some(match reason.contains(", found ") {
        true => format!("{name}: {reason}"),
        false => format!("{name}: {reason}, found {value:?}"),
    })
}

/// Adds the help of a required option to argh's message, which only names the option.
fn explain_missing(info: &CommandInfoWithArgs, message: String) -> String {
    let missing = message.split_once("options not provided: ");
    match missing.and_then(|(_, name)| required_option(info, name)) {
        Some(option) => format!("{message}, which is {}", option.description),
        None => message,
    }
}

/// The required option with this name, of the command or of one below it.
fn required_option<'a>(info: &'a CommandInfoWithArgs, name: &str) -> Option<&'a FlagInfo<'a>> {
    let mut flags = info.flags.iter();
    let own = flags.find(|flag| flag.long == name && flag.optionality == Optionality::Required);
    let mut commands = info.commands.iter();
    own.or_else(|| commands.find_map(|below| required_option(&below.command, name)))
}

/// Whether the command takes `name` at the place where the `typed` line has the word `wrong`.
fn accepts_instead<T: FromArgs>(
    info: &CommandInfoWithArgs,
    typed: &[OsString],
    wrong: &str,
    name: &str,
) -> bool {
    let is_wrong = |word: &OsString| {
        word.to_str()
            .is_some_and(|word| word == wrong || word.split('=').next() == Some(wrong))
    };
    let Some(place) = typed.iter().rposition(is_wrong) else {
        return false;
    };
    // The last word is for an option that needs a value.
    let line = typed[..place]
        .iter()
        .cloned()
        .chain([name.into(), "1".into()]);
    let Ok(Some(line)) = rewrite(info, line) else {
        return name == "--version";
    };
    let line: Vec<&str> = line.iter().map(String::as_str).collect();
    let error = T::from_args(&[""], &line).err();
    error.is_none_or(|exit| exit.output.trim_end().strip_prefix(UNRECOGNIZED) != Some(name))
}

/// `accepts` says whether a name could stand in the place of the `argument`.
fn unexpected(
    info: &CommandInfoWithArgs,
    argument: &str,
    accepts: impl Fn(&str) -> bool,
) -> String {
    let names = names(info).into_iter().map(|(name, _)| name);
    let known: Vec<&str> = names.chain(["--help", "--version"]).collect();
    let is_file = |name: &str| name.ends_with(".yaml") || name.ends_with(".yml");
    let accepted: Vec<&str> = known.iter().copied().filter(|name| accepts(name)).collect();
    match nearest(argument, &accepted) {
        _ if is_file(argument) && known.contains(&"--config") => {
            format!("unexpected {argument:?}; a configuration file follows --config")
        }
        _ if ["--host", "--port"].contains(&argument) && known.contains(&"--url") => {
            format!("unexpected {argument:?}; --url http://host:port names the node")
        }
        Some(name) if name != argument => format!("unexpected {argument:?} (did you mean {name}?)"),
        _ => format!("unexpected {argument:?}"),
    }
}

fn has_value(flag: &FlagInfo<'_>) -> bool {
    matches!(flag.kind, FlagInfoKind::Option { .. })
}

/// The names of all commands and options, and whether a value follows them.
fn names(info: &CommandInfoWithArgs) -> Vec<(&'static str, bool)> {
    let mut all: Vec<_> = info
        .flags
        .iter()
        .map(|flag| (flag.long, has_value(flag)))
        .collect();
    for command in &info.commands {
        all.push((command.name, false));
        all.extend(names(&command.command));
    }
    all
}

#[cfg(test)]
mod tests {
    use super::*;

    /// tells the weather
    #[derive(ArgsInfo, Debug, PartialEq, FromArgs)]
    #[argh(help_triggers("-h", "--help"))]
    struct Weather {
        /// where to ask
        #[argh(option)]
        url: Option<String>,
        /// as JSON
        #[argh(switch)]
        json: bool,
        #[argh(subcommand)]
        command: Command,
    }

    #[derive(ArgsInfo, Debug, PartialEq, FromArgs)]
    #[argh(subcommand)]
    enum Command {
        Report(Report),
    }

    /// reports it
    #[derive(ArgsInfo, Debug, PartialEq, FromArgs)]
    #[argh(subcommand, name = "report", help_triggers("-h", "--help"))]
    struct Report {
        #[argh(positional)]
        /// of where
        place: String,
        /// of how many days
        #[argh(option, default = "1")]
        days: u8,
    }

    fn typed(line: &str) -> Result<Parsed<Weather>, UsageError> {
        parse("weather", "1.2.3", line.split_whitespace())
    }

    #[test]
    fn global_options_may_stand_anywhere() {
        let report = |url: Option<&str>, json, place: &str, days| {
            Ok(Parsed::Run(Weather {
                url: url.map(str::to_owned),
                json,
                command: Command::Report(Report {
                    place: place.to_owned(),
                    days,
                }),
            }))
        };
        for (line, expected) in [
            ("report oslo", report(None, false, "oslo", 1)),
            ("--url u report oslo", report(Some("u"), false, "oslo", 1)),
            ("report --url=u oslo", report(Some("u"), false, "oslo", 1)),
            (
                "report oslo --url u --json",
                report(Some("u"), true, "oslo", 1),
            ),
            ("report --json oslo --days=3", report(None, true, "oslo", 3)),
            ("report --days 3 oslo", report(None, false, "oslo", 3)),
            (
                "report oslo --url=a=b",
                report(Some("a=b"), false, "oslo", 1),
            ),
            (
                "report oslo --url --help",
                report(Some("--help"), false, "oslo", 1),
            ),
            ("report help", report(None, false, "help", 1)),
            ("report -- --json", report(None, false, "--json", 1)),
            ("report -- -V", report(None, false, "-V", 1)),
            ("report -", report(None, false, "-", 1)),
            ("report - --days=3 --json", report(None, true, "-", 3)),
        ] {
            assert_eq!(typed(line), expected, "{line}");
        }
    }

    #[test]
    fn help_and_version_may_stand_anywhere() {
        for line in ["-h", "--help", "report -h", "-h report", "--json -h"] {
            let said = typed(line).expect(line);
            assert!(
                matches!(&said, Parsed::Say(text) if text.contains("Usage: weather")),
                "{line}"
            );
        }
        let said = typed("--help report").expect("help");
        assert!(matches!(said, Parsed::Say(text) if text.contains("of how many days")));
        for line in ["-V", "--version", "report oslo -V"] {
            assert_eq!(
                typed(line),
                Ok(Parsed::Say("weather 1.2.3".to_owned())),
                "{line}"
            );
        }
    }

    #[test]
    fn a_usage_error_is_one_line_that_names_the_argument() {
        for (line, named) in [
            ("", "report"),
            ("report", "place"),
            ("report oslo bergen", "bergen"),
            ("report - bergen", "bergen"),
            ("report oslo --dayz 3", "--dayz"),
            ("report oslo --dayz=3", "--dayz"),
            ("report oslo --days x", "--days"),
            ("report oslo --days", "--days"),
            ("--json=yes report oslo", "yes"),
            ("report oslo --url", "--url"),
            ("forecast", "forecast"),
            ("report oslo -x", "-x"),
        ] {
            let error = typed(line).expect_err(line).to_string();
            assert!(error.contains(named), "{line}: {error}");
            assert!(error.ends_with("see weather --help"), "{line}: {error}");
            assert!(!error.contains('\n'), "{line}: {error}");
        }
    }

    #[test]
    fn an_unknown_argument_gets_a_suggestion() {
        for (line, near) in [
            ("raport oslo", "report"),
            ("report oslo --urll x", "--url"),
            ("report oslo --jsn", "--json"),
            ("report oslo --day=3", "--days"),
            ("report oslo --halp", "--help"),
        ] {
            let error = typed(line).expect_err(line).to_string();
            assert!(
                error.contains(&format!("(did you mean {near}?)")),
                "{line}: {error}"
            );
        }
        let error = typed("zebra").expect_err("zebra").to_string();
        assert_eq!(error, "weather: unexpected \"zebra\"; see weather --help");
    }

    #[cfg(unix)]
    #[test]
    fn an_argument_that_is_not_text_is_a_usage_error() {
        use std::os::unix::ffi::OsStringExt;
        let raw = OsString::from_vec(vec![b'a', 0xff]);
        assert!(parse::<Weather>("weather", "1.2.3", [raw]).is_err());
    }
}
