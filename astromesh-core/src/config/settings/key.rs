//! The key of the mesh, and where the node has it. The key itself is never in `runtime.yaml`.

use super::layers::{self, Environment, Flags, KEY_FILE, MESH_ENABLED, Origin, ROLE};
use super::{Api, RuntimeSpec};
use crate::config::config_file::ConfigFile;
use crate::config::error::ConfigError;
use crate::text::text_file;
use maia::Invalid;
use maia::key::Keys;
use maia::tokio::Tls;
use serde::Deserialize;
use std::path::{self, Path};

const KEY: &str = "ASTROMESH_KEY";
const KEY_FILE_SETTING: &str = "spec.api.key_file";

/// The keys of the mesh as the node finds them when it starts.
#[derive(Clone, Debug)]
pub struct MeshKey {
    /// The keys that the node accepts.
    pub keys: Keys,
    /// Whether the node also exchanges messages with nodes that have no key.
    pub accepts_plain: bool,
    /// The absolute path of the file with the keys, or the name of their variable.
    pub source: String,
}

/// What a node with a key does with nodes that have none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "lowercase")]
pub enum PlainNodes {
    /// They cannot join.
    #[default]
    Rejected,
    /// They are members. For the time in which a mesh gets its first key.
    Accepted,
}

impl MeshKey {
    /// Returns what the node connects to others with. Its clones share the keys, so they can be replaced for all.
    pub fn tls(&self) -> Tls {
        let tls = Tls::new(&self.keys);
        match self.accepts_plain {
            true => tls.calling_plain(),
            false => tls,
        }
    }

    /// Reads only the key of the daemon that has these flags and this environment; `None` if it has none. If the variables of a profile hide
    /// the file of `--invite`, the result is the key of that file, and also accepts nodes without a key.
    ///
    /// # Errors
    /// If the configuration cannot be read, or there is no valid key where it should be.
    pub fn load(flags: &Flags, environment: &Environment) -> Result<Option<Self>, ConfigError> {
        // Every profile has the same key. A shell may have the variables of a mesh, and none for the role of one node.
        let without_profile = environment.clone().with(ROLE, "").with(MESH_ENABLED, "");
        let (file, origin) = layers::read(flags, &without_profile)?;
        let mut api = file.content::<RuntimeSpec>()?.spec.api;
        // A node that this shell starts ignores the file of `--invite`, and has no key. A node of another shell, or the service, has that key.
        let is_hidden = environment.selects_profile()
            && flags.config.is_none()
            && matches!(&origin, Origin::File(path) if environment.own_file() == Some(path.as_path()));
        if is_hidden && environment.get(KEY).is_none() && environment.get(KEY_FILE).is_none() {
            api.plain = PlainNodes::Accepted;
        }
        Self::new(&api, &file, environment)
            .map_err(|error| error.if_denied("run this command with sudo, or as an administrator"))
    }

    pub(super) fn new(
        api: &Api,
        file: &ConfigFile,
        environment: &Environment,
    ) -> Result<Option<Self>, ConfigError> {
        let keys = match (environment.get(KEY), &api.key_file) {
            (Some(_), _) if environment.get(KEY_FILE).is_some() => {
                let reason = format!("{KEY_FILE} is set too; unset one of them");
                return Err(ConfigError::new(KEY, reason));
            }
            (Some(_), _) => environment.parse(KEY, parse)?,
            (None, Some(path)) => {
                let name = file.overridden_by(KEY_FILE_SETTING);
                let keys = environment.files.read(path);
                let keys = keys.and_then(|text| keys_in(path, &text));
                let keys = keys.map_err(|error| error.named_by(name.unwrap_or(KEY_FILE_SETTING)));
                Some(keys?)
            }
            (None, None) => None,
        };
        let source = match (environment.get(KEY), &api.key_file) {
            (None, Some(file)) => {
                let file = path::absolute(file).unwrap_or_else(|_| file.clone());
                file.display().to_string()
            }
            _ => KEY.to_owned(),
        };
        Ok(keys.map(|keys| Self {
            keys,
            source,
            accepts_plain: api.plain == PlainNodes::Accepted,
        }))
    }

    /// Reads the keys in a file.
    ///
    /// # Errors
    /// If it cannot be read, or has anything but keys. The error contains no part of a key.
    pub fn read(path: &Path) -> Result<Keys, ConfigError> {
        keys_in(path, &text_file::read(path)?)
    }
}

/// The keys in the text of a file.
fn keys_in(path: &Path, text: &str) -> Result<Keys, ConfigError> {
    parse(text).map_err(|error| ConfigError::new(path.display(), error.reason()))
}

/// Parses keys. An error about a text without any says how to make one.
fn parse(text: &str) -> Result<Keys, Invalid> {
    text.parse()
        .map_err(|error: Invalid| match text.contains("amk1-") {
            true => error,
            false => Invalid::new(
                error.field(),
                format!("{} (astromeshctl key new makes one)", error.reason()),
            ),
        })
}
