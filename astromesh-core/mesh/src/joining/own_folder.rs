//! The files in which a node keeps what it has learned: its mesh, and the keys.

use astromesh_core::config::error::ConfigError;
use astromesh_core::config::file_edit::FileEdit;
use astromesh_core::config::settings::{
    Environment, Flags, MeshKey, Origin, Settings, record_for_services,
};
use astromesh_core::text::text_file;
use maia::key::{Key, Keys};
use serde_json::json;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

/// The log target. Operators' filters name it, so it does not follow the module path.
const LOG: &str = "astromeshd::own_folder";

/// The configuration in the folder.
const CONFIGURATION: &str = "runtime.yaml";

/// The keys of the mesh.
const KEYS: &str = "mesh.key";

/// The keys that the mesh had before a machine was removed.
const REVOKED: &str = "revoked.keys";

/// The addresses of the members.
const MEMBERS: &str = "members";

/// Is there if the node has lost its mesh because its key is revoked. The settings then have a warning.
const REMOVED: &str = "removed";

/// The folder of this node.
#[derive(Clone, Debug)]
pub struct OwnFolder {
    path: PathBuf,
    /// Whether the system gives it to a service, which needs no help to find it.
    is_of_service: bool,
}

impl OwnFolder {
    /// `None` if the user has no home folder.
    pub fn of(environment: &Environment) -> Option<Self> {
        let own_file = environment.own_file()?;
        Some(Self {
            path: own_file.parent()?.to_owned(),
            is_of_service: environment.get("STATE_DIRECTORY").is_some(),
        })
    }

    /// Where it is.
    pub fn path(&self) -> &Path {
        &self.path
    }

    fn file(&self, name: &str) -> PathBuf {
        self.path.join(name)
    }

    /// Whether the folder has the configuration of a mesh. The node may use another one.
    pub fn has_mesh(&self) -> bool {
        self.file(CONFIGURATION).exists()
    }

    /// Writes the files of a mesh that the node belongs to from now on. The last one makes them valid. An existing configuration keeps its
    /// other settings.
    ///
    /// # Errors
    /// If a file cannot be written.
    pub fn write_mesh(
        &self,
        flags: &Flags,
        port: u16,
        mesh: &str,
        keys: &Keys,
        seeds: &[String],
    ) -> io::Result<()> {
        let mut edit = None;
        if self.has_mesh() {
            let changed = self.changed_configuration(flags, port, mesh, keys);
            edit = Some(changed.map_err(io::Error::other)?);
        }
        fs::create_dir_all(&self.path)?;
        self.write_keys(keys)?;
        text_file::replace(&self.file(MEMBERS), &seeds.join("\n"))?;
        drop(fs::remove_file(self.file(REMOVED)));
        let file = self.file(CONFIGURATION);
        match edit {
            Some(edit) => edit.write()?,
            None => text_file::replace(&file, &self.new_configuration(flags, port, mesh))?,
        }
        if !self.is_of_service
            && let Err(error) = record_for_services(&file)
        {
            log::debug!(target: LOG, "services of this machine do not find this node: {error}");
        }
        Ok(())
    }

    /// The existing configuration with the flags, and with what makes the node a member of the `mesh`.
    fn changed_configuration(
        &self,
        flags: &Flags,
        port: u16,
        mesh: &str,
        keys: &Keys,
    ) -> Result<FileEdit, ConfigError> {
        let mut edit = FileEdit::read(&self.file(CONFIGURATION))?;
        let path = |name| json!(self.file(name).to_string_lossy());
        if edit.get("api", "key_file").is_null() {
            // The first key must not lock out the programs of this machine. After that, the owner may remove these settings.
            edit.set_default("spec.api", "trust_local", &json!(true))?;
            edit.set_default("spec", "find_servers", &json!(true))?;
        }
        // Other nodes may read a key file that the owner has chosen, so it is never written.
        let key_file = edit.get("api", "key_file").as_str();
        let present = key_file.and_then(|file| MeshKey::read(Path::new(file)).ok());
        let has_keys = |present: Keys| keys.ids().all(|id| present.ids().any(|it| it == id));
        if !present.is_some_and(has_keys) {
            edit.set("api", "key_file", &path(KEYS))?;
        }
        if let Some(host) = &flags.host {
            edit.set("api", "host", &json!(host))?;
        }
        edit.set("api", "port", &json!(port))?;
        edit.set("mesh", "enabled", &json!(true))?;
        edit.set("mesh", "name", &json!(mesh))?;
        edit.set("mesh", "seeds_file", &path(MEMBERS))?;
        Ok(edit)
    }

    fn new_configuration(&self, flags: &Flags, port: u16, mesh: &str) -> String {
        // A JSON text is also YAML, whatever characters a path has.
        let quoted = |text: &str| serde_json::Value::from(text).to_string();
        let path = |name: &str| quoted(&self.file(name).to_string_lossy());
        // The key opens the node. With a named address, it would stay open if somebody removed the key.
        let host = (flags.host.as_deref())
            .map_or_else(String::new, |host| format!("host: {}\n    ", quoted(host)));
        format!(
            "# astromeshd --invite or --join wrote this. You can change it: docs/runtime.yaml explains all settings.\n\
             apiVersion: astromesh/v1\n\
             kind: RuntimeConfig\n\
             metadata: {{name: full}}\n\
             spec:\n  \
               find_servers: true\n  \
               api:\n    \
                 {host}\
                 port: {port}\n    \
                 key_file: {}\n    \
                 trust_local: true\n  \
               mesh:\n    \
                 enabled: true\n    \
                 name: {}\n    \
                 seeds_file: {}\n",
            path(KEYS),
            quoted(mesh),
            path(MEMBERS),
        )
    }

    /// Whether the node has its key from this folder and may replace it.
    ///
    /// # Errors
    /// Says where else the key is.
    pub fn check_key(&self, settings: &Settings) -> Result<(), String> {
        let variable = "ASTROMESH_KEY";
        match &settings.api.key_file {
            _ if settings.environment.get(variable).is_some() => {
                Err(format!("its key is in the variable {variable}"))
            }
            Some(path) if *path == self.file(KEYS) => Ok(()),
            Some(path) => Err(format!("its key is in {}", path.display())),
            None => Err("it has no key".to_owned()),
        }
    }

    /// The keys of the mesh.
    ///
    /// # Errors
    /// Says why they cannot be read.
    pub fn keys(&self) -> Result<Keys, String> {
        MeshKey::read(&self.file(KEYS)).map_err(|error| error.to_string())
    }

    /// Replaces the keys of the mesh.
    ///
    /// # Errors
    /// If the file cannot be written.
    pub fn write_keys(&self, keys: &Keys) -> io::Result<()> {
        text_file::replace(&self.file(KEYS), &format!("{}\n", keys.expose()))
    }

    /// The keys that are revoked for ever.
    pub fn revoked(&self) -> Vec<Key> {
        let keys = MeshKey::read(&self.file(REVOKED)).ok();
        keys.iter().flat_map(Keys::iter).cloned().collect()
    }

    /// Revokes further keys. Returns all that are revoked.
    ///
    /// # Errors
    /// If a file cannot be written.
    pub fn revoke(&self, keys: &Keys) -> io::Result<Vec<Key>> {
        let mut revoked = self.revoked();
        let known: Vec<_> = revoked.iter().map(Key::id).collect();
        revoked.extend(
            keys.iter()
                .filter(|key| !known.contains(&key.id()))
                .cloned(),
        );
        let text: String = revoked.iter().map(|key| key.expose() + "\n").collect();
        text_file::replace(&self.file(REVOKED), &text)?;
        Ok(revoked)
    }

    /// Makes the node the only member of a mesh with another key. Its settings stay.
    ///
    /// # Errors
    /// If a file cannot be written.
    pub fn leave_mesh(&self) -> io::Result<()> {
        text_file::replace(&self.file(REMOVED), "")?;
        text_file::replace(&self.file(MEMBERS), "")?;
        self.write_keys(&Key::generate().into())
    }
}

/// Whether the settings come from the file that `--invite` and `--join` write.
pub fn is_own(settings: &Settings) -> bool {
    let own_file = settings.environment.own_file();
    matches!(&settings.origin, Origin::File(path) if Some(&**path) == own_file)
}
