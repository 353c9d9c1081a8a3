//! Reads and changes single settings in a `runtime.yaml`. Loading all of them would need the variables and secrets of the node.

use super::error::{ServiceError, failed};
use astromesh_core::config::settings::Api;
use astromesh_core::config::yaml;
use astromesh_core::http::chain;
use astromesh_core::text::text_file;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

pub(super) const FILE: &str = "runtime.yaml";

/// The configuration in a folder.
#[derive(Debug)]
pub(super) struct Configuration {
    file: PathBuf,
    text: String,
    content: Value,
}

impl Configuration {
    /// The path of the file, if it exists.
    pub(super) fn file_in(folder: &Path) -> Option<PathBuf> {
        Some(folder.join(FILE)).filter(|file| file.exists())
    }

    pub(super) fn read(folder: &Path) -> Result<Option<Self>, ServiceError> {
        let Some(file) = Self::file_in(folder) else {
            return Ok(None);
        };
        let text = text_file::read(&file).map_err(|error| ServiceError(chain(&error)))?;
        let content = yaml::parse(&text).map_err(|error| invalid(&file, &error))?;
        Ok(Some(Self {
            file,
            text,
            content,
        }))
    }

    pub(super) fn node_name(&self) -> Option<String> {
        self.content["spec"]["mesh"]["node_name"]
            .as_str()
            .map(str::to_owned)
    }

    pub(super) fn address(&self) -> SocketAddr {
        let (api, default) = (&self.content["spec"]["api"], Api::default());
        let host = api["host"].as_str().and_then(|host| host.parse().ok());
        // A number may be in quotes.
        let port = api["port"].to_string().trim_matches('"').parse();
        SocketAddr::new(host.unwrap_or(default.host), port.unwrap_or(default.port))
    }

    pub(super) fn revoked_clients(&self) -> Result<BTreeSet<String>, ServiceError> {
        let clients = serde_json::from_value(self.content["spec"]["api"]["revoked"].clone());
        clients
            .map(Option::unwrap_or_default)
            .map_err(|_| invalid(&self.file, "spec.api.revoked is no list of names"))
    }

    /// Sets `spec.SECTION.KEY` in the file. If that takes more than one line, the comments are only in the copy `runtime.yaml.old`.
    pub(super) fn set(
        mut self,
        section: &str,
        key: &str,
        value: &Value,
    ) -> Result<(), ServiceError> {
        let mut place = &mut self.content;
        for step in ["spec", section, key] {
            if !place.is_object() && !place.is_null() {
                return Err(invalid(&self.file, &format!("spec.{section} is no map")));
            }
            place = &mut place[step];
        }
        place.clone_from(value);
        let write = |file: &Path, text: &str| {
            text_file::replace(file, text).map_err(|error| failed("write", file, &error))
        };
        if let Some(text) = with_line(&self.text, section, key, value)
            && yaml::parse(&text).is_ok_and(|content| content == self.content)
        {
            return write(&self.file, &text);
        }
        write(&self.file.with_extension("yaml.old"), &self.text)?;
        let text = yaml::to_text(&self.content).map_err(|error| invalid(&self.file, &error))?;
        write(&self.file, &text)
    }
}

fn invalid(file: &Path, reason: &str) -> ServiceError {
    ServiceError(format!(
        "{} is not valid: {reason}; correct the file",
        file.display()
    ))
}

/// Replaces the line of `key`, or adds one at the start of `section`. The result is right only for the usual layout.
fn with_line(text: &str, section: &str, key: &str, value: &Value) -> Option<String> {
    let mut lines: Vec<&str> = text.lines().collect();
    let find = |key: &str| {
        lines
            .iter()
            .position(|line| line.trim_start().starts_with(&format!("{key}:")))
    };
    let (first, replaced) = match find(key) {
        Some(line) => (line, 1),
        None => (find(section)? + 1, 0),
    };
    let indentation: String = lines
        .get(first)?
        .chars()
        .take_while(|c| *c == ' ')
        .collect();
    let line = format!("{indentation}{key}: {value}");
    lines.splice(first..first + replaced, [line.as_str()]);
    Some(lines.join("\n") + "\n")
}

/// Replaces the folder `from` in the paths of a configuration or an agent file. They may be written as JSON texts.
pub(super) fn with_folder(text: &str, from: &Path, to: &Path) -> String {
    // With the separator at its end, it matches no longer name.
    let [from, to] = [from, to].map(|folder| folder.join("").to_string_lossy().into_owned());
    let in_json = |path: &str| json!(path).to_string().trim_matches('"').to_owned();
    text.replace(&in_json(&from), &in_json(&to))
        .replace(&from, &to)
}
