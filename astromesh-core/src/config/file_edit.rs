//! Changes single settings in a `runtime.yaml`, and keeps what its owner has written.

use crate::config::error::ConfigError;
use crate::config::yaml;
use crate::text::text_file;
use serde_json::Value;
use std::path::{Path, PathBuf};
use std::{fmt, io};

/// A configuration file with changes that are not written yet.
pub struct FileEdit {
    path: PathBuf,
    original: String,
    text: String,
    content: Value,
    has_lost_layout: bool,
}

/// Without the text, which may have secrets.
impl fmt::Debug for FileEdit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "FileEdit({})", self.path.display())
    }
}

impl FileEdit {
    /// Reads the file.
    ///
    /// # Errors
    /// If it cannot be read, or is not YAML.
    pub fn read(path: &Path) -> Result<Self, ConfigError> {
        let text = text_file::read(path)?;
        Ok(Self {
            path: path.to_owned(),
            content: yaml::parse(&text).map_err(|reason| invalid(path, &reason))?,
            original: text.clone(),
            text,
            has_lost_layout: false,
        })
    }

    /// The value of `spec.SECTION.KEY`; null if the file has none.
    pub fn get(&self, section: &str, key: &str) -> &Value {
        &self.content["spec"][section][key]
    }

    /// Sets `spec.SECTION.KEY`.
    ///
    /// # Errors
    /// If the section is no map.
    pub fn set(&mut self, section: &str, key: &str, value: &Value) -> Result<(), ConfigError> {
        if self.get(section, key) == value {
            return Ok(());
        }
        self.set_in(&format!("spec.{section}"), key, value)
    }

    /// Sets `key` in the map `parent`, such as `spec` or `spec.api`, unless the file has a value for it.
    ///
    /// # Errors
    /// If the parent is no map.
    pub fn set_default(
        &mut self,
        parent: &str,
        key: &str,
        value: &Value,
    ) -> Result<(), ConfigError> {
        let map = parent
            .split('.')
            .fold(&self.content, |map, step| &map[step]);
        if map[key].is_null() {
            self.set_in(parent, key, value)?;
        }
        Ok(())
    }

    fn set_in(&mut self, parent: &str, key: &str, value: &Value) -> Result<(), ConfigError> {
        let section = parent.rsplit('.').next().unwrap_or(parent);
        let mut place = &mut self.content;
        for step in parent.split('.').chain([key]) {
            if !place.is_object() && !place.is_null() {
                return Err(invalid(&self.path, &format!("{parent} is no map")));
            }
            place = &mut place[step];
        }
        place.clone_from(value);
        let is_right = |text: &String| yaml::parse(text).is_ok_and(|it| it == self.content);
        let mut edits = line_edits(&self.text, section, key, value).into_iter();
        if let Some(text) = edits.find(is_right) {
            self.text = text;
        } else {
            self.text =
                yaml::to_text(&self.content).map_err(|reason| invalid(&self.path, &reason))?;
            self.has_lost_layout = true;
        }
        Ok(())
    }

    /// Writes the changes, if there are any. If a change took more than one line, the comments are only in the copy `runtime.yaml.old`.
    ///
    /// # Errors
    /// If a file cannot be written.
    pub fn write(&self) -> io::Result<()> {
        if self.text == self.original {
            return Ok(());
        }
        if self.has_lost_layout {
            text_file::replace(&self.path.with_extension("yaml.old"), &self.original)?;
        }
        text_file::replace(&self.path, &self.text)
    }
}

fn invalid(path: &Path, reason: &str) -> ConfigError {
    ConfigError::new(
        format!("{} is not valid", path.display()),
        format!("{reason}; correct the file"),
    )
}

/// The texts in which one line with `key` is replaced, or one is added at the start of `section`. Other sections may have the same names,
/// so only the parser can tell which text is right.
fn line_edits(text: &str, section: &str, key: &str, value: &Value) -> Vec<String> {
    let lines: Vec<&str> = text.lines().collect();
    let ending = if text.contains("\r\n") { "\r\n" } else { "\n" };
    let has_key = |line: &str, key: &str| line.trim_start().starts_with(&format!("{key}:"));
    let is_setting = |line: &&&str| !matches!(line.trim_start().chars().next(), None | Some('#'));
    let indented_as = |line: &str| {
        let indentation: String = line.chars().take_while(|c| *c == ' ').collect();
        format!("{indentation}{key}: {value}")
    };
    let (mut replaced, mut added) = (Vec::new(), Vec::new());
    for (index, line) in lines.iter().enumerate() {
        let (before, after) = (&lines[..index], &lines[index + 1..]);
        let with = |middle: &[&str]| [before, middle, after].concat().join(ending) + ending;
        if has_key(line, key) {
            let comment = line.find(" #").map_or("", |start| &line[start..]);
            replaced.push(with(&[&(indented_as(line) + comment)]));
        } else if has_key(line, section)
            && let Some(first) = after.iter().find(is_setting)
        {
            added.push(with(&[line, &indented_as(first)]));
        }
    }
    [replaced, added].concat()
}
