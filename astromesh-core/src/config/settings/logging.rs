//! `spec.log`: the levels and the format of the log.

use crate::config::config_file::ConfigFile;
use crate::config::error::ConfigError;
use crate::text::suggest::quote;
use log::LevelFilter;
use maia::Invalid;
use serde::Deserialize;

/// The log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Log {
    /// The level for all targets that have none of their own. `info` by default.
    pub level: LevelFilter,
    /// Levels for targets and the modules below them.
    pub targets: Vec<(String, LevelFilter)>,
    /// Whether each request for an agent or a model is logged, whatever the level.
    pub requests: bool,
    /// The format of a line.
    pub format: LogFormat,
}

/// The format of the log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "lowercase")]
pub enum LogFormat {
    /// Text for people.
    #[default]
    Text,
    /// One JSON object a line.
    Json,
}

/// `spec.log`
#[derive(Debug, Default, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(default, deny_unknown_fields)]
pub(super) struct LogSection {
    /// error, warn, info, debug, trace or off; target=level; or several with commas between. SIGHUP reads it again.
    level: Option<String>,
    /// Whether each request for an agent or a model is logged.
    requests: bool,
    /// text, or json with one object a line.
    format: LogFormat,
}

pub(super) fn log_settings(section: &LogSection, file: &ConfigFile) -> Result<Log, ConfigError> {
    let mut log = Log {
        level: LevelFilter::Info,
        targets: Vec::new(),
        requests: section.requests,
        format: section.format,
    };
    let levels = log.set_levels(section.level.as_deref().unwrap_or_default());
    levels.map_err(|error| file.error("spec.log.level", error.reason()))?;
    Ok(log)
}

impl Log {
    /// Sets the levels as `--log-level` does: a level, `target=level`, or several with commas between. Without a level for
    /// all targets, that is `info`.
    ///
    /// # Errors
    /// Names the part that is wrong.
    pub fn set_levels(&mut self, levels: &str) -> Result<(), Invalid> {
        let (mut all, mut targets) = (LevelFilter::Info, Vec::new());
        for part in levels.split(',').filter(|part| !part.trim().is_empty()) {
            let (target, level) = part.split_once('=').unwrap_or(("", part));
            let level = level.trim().parse().map_err(|_| {
                let expected = "expected error, warn, info, debug, trace or off, or target=level";
                Invalid::new("level", format!("{expected}, found {}", quote(part)))
            })?;
            match target.trim() {
                "" => all = level,
                target => targets.push((target.to_owned(), level)),
            }
        }
        (self.level, self.targets) = (all, targets);
        Ok(())
    }

    /// Returns the levels as [`Log::set_levels`] accepts them.
    pub fn levels(&self) -> String {
        let targets = self.targets.iter();
        let targets = targets.map(|(target, level)| format!(",{target}={level}"));
        format!("{}{}", self.level, targets.collect::<String>()).to_lowercase()
    }
}
