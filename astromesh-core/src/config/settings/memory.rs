//! `spec.memory`: a server for the history of sessions.

use super::layers::Environment;
use super::secrets::secret;
use crate::config::config_file::ConfigFile;
use crate::config::error::ConfigError;
use maia::{Invalid, MeshNames};
use secrecy::SecretString;
use serde::Deserialize;

pub(super) const PASSWORD: &str = "ASTROMESH_MEMORY_PASSWORD";

/// A Redis or Valkey server that stores the history of sessions. All nodes that use it can continue all sessions.
#[derive(Clone, Debug)]
pub struct SessionStoreSettings {
    /// Its URL, without the password.
    pub url: String,
    /// The password, if the server needs one.
    pub password: Option<SecretString>,
    /// Whether runs fail while the server is unavailable. Otherwise they run without the history.
    pub required: bool,
    /// The name of the mesh. Meshes with different names can use one server and have different sessions.
    pub mesh: String,
}

#[derive(Default, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(default, deny_unknown_fields)]
pub(super) struct MemorySection {
    /// A Redis or Valkey server for the history of sessions: redis://USER@HOST:PORT/DATABASE, or rediss:// for TLS. None by default.
    /// The password is in ASTROMESH_MEMORY_PASSWORD, or in the file that ASTROMESH_MEMORY_PASSWORD_FILE names.
    pub(super) url: Option<String>,
    /// With false, agents run without the history while the server is unavailable.
    required: Option<bool>,
}

impl MemorySection {
    /// `None` if the section has no URL: each node keeps the history of its own sessions.
    pub(super) fn check(
        &self,
        mesh: &MeshNames,
        file: &ConfigFile,
        environment: &Environment,
    ) -> Result<Option<SessionStoreSettings>, ConfigError> {
        let Some(url) = &self.url else {
            return Ok(None);
        };
        // While a mesh is renamed, its nodes have the old name first.
        let mesh = mesh.to_string();
        let mesh = mesh.split(',').next().unwrap_or_default();
        Ok(Some(SessionStoreSettings {
            url: file.parse("spec.memory.url", url, store_url)?,
            password: secret(environment, PASSWORD)?,
            required: self.required.unwrap_or(true),
            mesh: mesh.to_owned(),
        }))
    }
}

/// Reads the URL of a server. The error does not show the text, which may contain a password.
fn store_url(text: &str) -> Result<String, Invalid> {
    let (scheme, rest) = text.trim().split_once("://").unwrap_or_default();
    let user = rest.rsplit_once('@').map_or("", |(user, _)| user);
    if user.contains(':') {
        let advice = format!("put it into {PASSWORD}, or into the file that {PASSWORD}_FILE names");
        let reason = format!("expected a URL without a password; {advice}");
        return Err(Invalid::new("url", reason));
    }
    if !["redis", "rediss", "valkey", "valkeys"].contains(&scheme) || rest.is_empty() {
        let reason = "expected redis://host:port, or rediss://host:port for TLS";
        return Err(Invalid::new("url", reason));
    }
    Ok(text.trim().to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_store_has_a_url_without_a_password() {
        for url in [
            "redis://store",
            "rediss://ana@store.example:6380/2",
            "valkey://[::1]:6379",
        ] {
            assert_eq!(store_url(url).expect(url), url);
        }
        for (url, advice) in [
            ("redis://:hush@store", "ASTROMESH_MEMORY_PASSWORD_FILE"),
            ("redis://ana:hu/sh@store", "ASTROMESH_MEMORY_PASSWORD_FILE"),
            ("http://store", "redis://host:port"),
            ("store:6379", "redis://host:port"),
            ("redis://", "redis://host:port"),
        ] {
            let error = store_url(url).expect_err(url);
            assert!(error.reason().contains(advice), "{url}: {error}");
            assert!(!error.reason().contains("hu"), "{error}");
        }
    }
}
