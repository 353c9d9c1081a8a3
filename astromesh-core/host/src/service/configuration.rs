//! Reads and changes single settings in a `runtime.yaml`. Loading all of them would need the variables and secrets of the node.

use super::error::{ServiceError, failed};
use astromesh_core::config::file_edit::FileEdit;
use astromesh_core::config::settings::Api;
use astromesh_core::http::chain;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

pub(super) const FILE: &str = "runtime.yaml";

/// The configuration in a folder.
#[derive(Debug)]
pub(super) struct Configuration {
    file: PathBuf,
    content: FileEdit,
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
        let content = FileEdit::read(&file).map_err(|error| ServiceError(chain(&error)))?;
        Ok(Some(Self { file, content }))
    }

    pub(super) fn node_name(&self) -> Option<String> {
        self.content
            .get("mesh", "node_name")
            .as_str()
            .map(str::to_owned)
    }

    pub(super) fn address(&self) -> SocketAddr {
        let default = Api::default();
        let host = self
            .content
            .get("api", "host")
            .as_str()
            .and_then(|host| host.parse().ok());
        // A number may be in quotes.
        let port = self
            .content
            .get("api", "port")
            .to_string()
            .trim_matches('"')
            .parse();
        SocketAddr::new(host.unwrap_or(default.host), port.unwrap_or(default.port))
    }

    pub(super) fn revoked_clients(&self) -> Result<BTreeSet<String>, ServiceError> {
        let clients = serde_json::from_value(self.content.get("api", "revoked").clone());
        clients
            .map(Option::unwrap_or_default)
            .map_err(|_| invalid(&self.file, "spec.api.revoked is no list of names"))
    }

    /// Sets `spec.SECTION.KEY` in the file.
    pub(super) fn set(
        mut self,
        section: &str,
        key: &str,
        value: &Value,
    ) -> Result<(), ServiceError> {
        let changed = self.content.set(section, key, value);
        changed.map_err(|error| ServiceError(chain(&error)))?;
        self.content
            .write()
            .map_err(|error| failed("write", &self.file, &error))
    }
}

fn invalid(file: &Path, reason: &str) -> ServiceError {
    ServiceError(format!(
        "{} is not valid: {reason}; correct the file",
        file.display()
    ))
}

/// Replaces the folder `from` in the paths of a configuration or an agent file. They may be written as JSON texts.
pub(super) fn with_folder(text: &str, from: &Path, to: &Path) -> String {
    // With the separator at its end, it matches no longer name.
    let [from, to] = [from, to].map(|folder| folder.join("").to_string_lossy().into_owned());
    let in_json = |path: &str| json!(path).to_string().trim_matches('"').to_owned();
    text.replace(&in_json(&from), &in_json(&to))
        .replace(&from, &to)
}
