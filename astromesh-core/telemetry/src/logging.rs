//! The log on stderr: text lines, or JSON objects with the node and, within a request, its trace.

use crate::log_queue::LogQueue;
use crate::traces::{self, SpanId, TraceId};
use astromesh_core::clock;
use astromesh_core::config::settings::{Log, LogFormat};
use astromesh_core::text::words::count;
use astromesh_core::text::{one_line, printable};
use fern::{Dispatch, Output};
use log::{Level, LevelFilter, Metadata, Record};
use maia::Invalid;
use parking_lot::RwLock;
use serde_json::{Map, Value};
use std::cell::RefCell;
use std::fmt::Arguments;
use std::io::{self, Write};
use std::sync::{Arc, OnceLock};
use std::thread;
use std::time::Duration;

/// The target of the log lines about requests.
pub const REQUESTS: &str = "astromeshd::requests";

/// How long [`flush`] waits if nobody reads stderr.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(2);

static QUEUE: LogQueue = LogQueue::new();

thread_local! {
    /// The further keys of the JSON line that this thread is logging.
    static FIELDS: RefCell<Map<String, Value>> = RefCell::default();
}

/// Calls `log`, whose line gets these further keys if it is JSON.
pub(crate) fn with_fields(fields: Map<String, Value>, log: impl FnOnce()) {
    FIELDS.set(fields);
    log();
    FIELDS.take();
}

/// The log levels of this process. They can change while it runs.
#[derive(Clone, Debug)]
pub struct Levels(Arc<RwLock<Filter>>);

/// The levels of the log that [`start`] has started.
static LEVELS: OnceLock<Levels> = OnceLock::new();

#[derive(Debug)]
struct Filter {
    settings: Log,
    /// Modules with a level of their own, the longest name first.
    targets: Vec<(String, LevelFilter)>,
}

/// Changes the levels of this process, in the format of `--log-level`, and returns the previous ones.
///
/// # Errors
/// Says what is wrong with `levels`, or that the program that embeds the daemon has a log of its own.
pub fn set_levels(levels: &str) -> Result<String, Invalid> {
    let Some(current) = LEVELS.get() else {
        let reason = "the program that runs this node has a log of its own";
        return Err(Invalid::new("level", reason));
    };
    let mut settings = current.0.read().settings.clone();
    let previous = settings.levels();
    settings.set_levels(levels)?;
    current.set(&settings);
    Ok(previous)
}

/// Starts the log of this process. JSON lines contain the name of the node. Call [`flush`] before the process ends.
///
/// Systemd's journal takes the priority of a line from a number in front, and removes that (sd-daemon(3)). `is_journal` says that
/// it reads stderr.
///
/// # Errors
/// If the process has a log already, or the system allows no further thread.
pub fn start(settings: &Log, node: &str, is_journal: bool) -> io::Result<Levels> {
    let levels = Levels(Arc::new(RwLock::new(Filter::new(settings))));
    let (filter, format, node) = (levels.clone(), settings.format, node.to_owned());
    let line = move |message: &Arguments<'_>, record: &Record<'_>| {
        let line = match format {
            LogFormat::Text => text(&now(), message, record),
            LogFormat::Json => json(&now(), &node, traces::current(), message, record),
        };
        match is_journal {
            true => format!("<{}>{line}", priority(record.level())),
            false => line,
        }
    };
    let notice = {
        let line = line.clone();
        move |lost| {
            let mut record = Record::builder();
            let record = record.level(Level::Warn).target(module_path!()).build();
            let lost = count(lost, "line");
            let message = format_args!("{lost} of the log lost: stderr was full or not read");
            line(&message, &record) + "\n"
        }
    };
    Dispatch::new()
        .filter(move |metadata| filter.allows(metadata))
        .format(move |out, message, record| {
            out.finish(format_args!("{}", line(message, record)));
        })
        .chain(Output::call(|record| {
            QUEUE.push(&record.args().to_string());
        }))
        .apply()
        .map_err(io::Error::other)?;
    let writer = thread::Builder::new().name("log".to_owned());
    writer.spawn(move || QUEUE.write_to(io::stderr(), notice))?;
    levels.set(settings);
    Ok(LEVELS.get_or_init(|| levels).clone())
}

/// Prints a message to stderr that is not part of the log, such as why the process ends. It follows what was logged before.
pub fn print(message: &str) {
    let message = printable(message);
    match LEVELS.get() {
        Some(_) => QUEUE.push(&message),
        // If stderr cannot be written to, the message cannot be shown anywhere.
        None => drop(writeln!(io::stderr(), "{message}")),
    }
}

/// Waits until the log is written, for two seconds at most.
pub fn flush() {
    QUEUE.flush(FLUSH_TIMEOUT);
}

/// Returns how many lines of the log were lost because stderr was full or not read.
pub fn lost_lines() -> u64 {
    QUEUE.total_lost()
}

impl Levels {
    /// Changes the levels. The format stays.
    pub fn set(&self, settings: &Log) {
        let filter = Filter::new(settings);
        log::set_max_level(filter.most_verbose());
        *self.0.write() = filter;
    }

    fn allows(&self, metadata: &Metadata<'_>) -> bool {
        metadata.level() <= self.0.read().level_of(metadata.target())
    }
}

impl Filter {
    fn new(settings: &Log) -> Self {
        let mut targets = settings.targets.clone();
        if settings.requests {
            targets.push((REQUESTS.to_owned(), LevelFilter::Debug));
        }
        targets.sort_by_key(|(name, _)| std::cmp::Reverse(name.len()));
        Self {
            settings: settings.clone(),
            targets,
        }
    }

    fn level_of(&self, target: &str) -> LevelFilter {
        let covers = |name: &str| {
            let rest = target.strip_prefix(name);
            rest.is_some_and(|rest| rest.is_empty() || rest.starts_with("::"))
        };
        let found = self.targets.iter().find(|(name, _)| covers(name));
        found.map_or(self.settings.level, |(_, level)| *level)
    }

    fn most_verbose(&self) -> LevelFilter {
        let levels = self.targets.iter().map(|(_, level)| *level);
        levels.fold(self.settings.level, Ord::max)
    }
}

/// The priority of syslog.
fn priority(level: Level) -> u8 {
    match level {
        Level::Error => 3,
        Level::Warn => 4,
        Level::Info => 6,
        Level::Debug | Level::Trace => 7,
    }
}

fn now() -> String {
    format!("{:.3}", clock::timestamp())
}

/// `2026-01-31T12:00:00.000Z INFO  astromeshd::mesh: bob joined`, always on one line.
fn text(time: &str, message: &Arguments<'_>, record: &Record<'_>) -> String {
    let message = one_line(&message.to_string().replace(['\n', '\r'], " "));
    format!(
        "{time} {:<5} {}: {message}",
        record.level(),
        record.target()
    )
}

fn json(
    time: &str,
    node: &str,
    span: Option<(TraceId, SpanId)>,
    message: &Arguments<'_>,
    record: &Record<'_>,
) -> String {
    let mut line = serde_json::json!({
        "time": time,
        "level": record.level().as_str().to_ascii_lowercase(),
        "target": record.target(),
        "node": node,
        "message": message.to_string(),
    });
    for (name, value) in FIELDS.take() {
        line[name] = value;
    }
    if let Some((trace_id, span_id)) = span {
        line["trace_id"] = trace_id.to_string().into();
        line["span_id"] = span_id.to_string().into();
    }
    one_line(&line.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;
    use log::Level;

    #[test]
    fn a_message_is_one_line_in_both_formats() {
        let record = Record::builder().level(Level::Warn).target("mesh").build();
        let line = text("now", &format_args!("a \"b\"\nc\u{9b}\u{202e}"), &record);
        assert_eq!(line, "now WARN  mesh: a \"b\" c\\u009b\\u202e");
        let span = (TraceId::from(0xabc), SpanId::from(0xde));
        let message = format_args!("a \"b\"\nc\u{9b}\u{202e}");
        let line = json("now", "bob", Some(span), &message, &record);
        assert!(line.contains(r"\nc\u009b\u202e"), "{line}");
        let read: Value = serde_json::from_str(&line).expect("JSON");
        assert_eq!(read["message"], "a \"b\"\nc\u{9b}\u{202e}");
        assert_eq!(read["level"], "warn");
        assert_eq!(read["node"], "bob");
        assert_eq!(read["trace_id"], "00000000000000000000000000000abc");
        assert_eq!(read["span_id"], "00000000000000de");
        let elsewhere = json("now", "bob", None, &message, &record);
        assert!(!elsewhere.contains("trace_id"), "{elsewhere}");
    }

    #[test]
    fn the_most_specific_target_sets_the_level() {
        let filter = Filter::new(&Log {
            level: LevelFilter::Warn,
            targets: vec![
                ("astromeshd".to_owned(), LevelFilter::Info),
                ("astromeshd::server".to_owned(), LevelFilter::Trace),
            ],
            requests: false,
            format: LogFormat::Text,
        });
        assert_eq!(filter.level_of("hyper"), LevelFilter::Warn);
        assert_eq!(filter.level_of("astromeshd::app"), LevelFilter::Info);
        assert_eq!(filter.level_of("astromeshd_other"), LevelFilter::Warn);
        assert_eq!(
            filter.level_of("astromeshd::server::routes"),
            LevelFilter::Trace
        );
        assert_eq!(filter.most_verbose(), LevelFilter::Trace);
    }

    #[test]
    fn a_time_says_its_zone() {
        let now = now();
        assert!(
            now.ends_with('Z') && now.len() == "2026-01-31T12:00:00.000Z".len(),
            "{now}"
        );
    }
}
