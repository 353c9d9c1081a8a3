//! The files in which a node keeps what it has learned: its mesh, the keys, and the identity of its machine.

use astromesh_core::config::error::ConfigError;
use astromesh_core::config::file_edit::FileEdit;
use astromesh_core::config::settings::{
    Environment, Flags, MeshKey, Origin, Settings, node_folder, record_for_services,
};
use astromesh_core::text::text_file;
use maia::key::{Key, Keys, MachineId};
use maia::tokio::Tls;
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

/// The members that a node has had, in the folder of the node. Its first member makes the file.
const FORMER_MEMBERS: &str = "members.json";

/// The own key of a machine, in the folder of the node.
const MACHINE_KEY: &str = "machine.key";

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

    /// The folders of all nodes that have run here, each under its name.
    pub fn node_folders(&self) -> Vec<PathBuf> {
        let entries = fs::read_dir(&self.path).into_iter().flatten().flatten();
        let of_nodes = entries.filter(|it| it.file_name().to_string_lossy().starts_with("node-"));
        let mut folders: Vec<_> = of_nodes
            .map(|it| it.path())
            .filter(|it| it.is_dir())
            .collect();
        folders.sort();
        folders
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

    /// Where the node keeps the machines that it has met. `None` if the mesh has no key, or the user no home folder.
    pub fn machines_file(settings: &Settings) -> Option<PathBuf> {
        settings.key.as_ref()?;
        Self::node_file(settings, "machines.json")
    }

    /// Where the node keeps the members that it has had. `None` if it has no folder.
    pub(crate) fn former_members_file(settings: &Settings) -> Option<PathBuf> {
        Self::node_file(settings, FORMER_MEMBERS)
    }

    /// Whether the node had a member before its start, also if all have left since or its seeds have changed. A `seeds_file` proves
    /// nothing: `--join` and operators write one for a node that has met nobody.
    pub(crate) fn has_had_members(settings: &Settings) -> bool {
        // A node of `--invite` or `--join` that gets another host name keeps the revocations of its former folder.
        let home = Self::of(&settings.environment).filter(|_| is_own(settings));
        let mut folders = home.iter().flat_map(Self::node_folders);
        Self::former_members_file(settings).is_some_and(|file| file.exists())
            || folders.any(|folder| folder.join(FORMER_MEMBERS).exists())
    }

    /// The path of a file that belongs to this node alone. `None` if it has no folder.
    pub fn node_file(settings: &Settings, name: &str) -> Option<PathBuf> {
        let folder = Self::of(&settings.environment)?;
        Some(
            node_folder(folder.path(), &settings.node_name)
                .ok()?
                .join(name),
        )
    }

    /// Where the own key of the machine is.
    fn machine_file(settings: &Settings) -> io::Result<PathBuf> {
        let folder = Self::of(&settings.environment);
        let folder = folder.ok_or_else(|| io::Error::other("there is no home folder"))?;
        Ok(node_folder(folder.path(), &settings.node_name)?.join(MACHINE_KEY))
    }

    /// Returns the identity of this machine. Other nodes can call exactly this machine from now on.
    pub fn identify(settings: &Settings, tls: &Tls) -> MachineId {
        let key = Self::machine_key(settings);
        tls.set_machine_key(&key);
        key.machine_id()
    }

    /// Has the machine get another key.
    pub fn remove_machine_key(settings: &Settings) {
        drop(Self::machine_file(settings).and_then(fs::remove_file));
    }

    /// The own key of the machine of this node. If it cannot be stored, the machine has another one after the next start.
    pub fn machine_key(settings: &Settings) -> Key {
        let path = Self::machine_file(settings);
        let stored = path
            .as_ref()
            .ok()
            .and_then(|path| text_file::read(path).ok());
        if let Some(key) = stored.and_then(|text| text.trim().parse().ok()) {
            return key;
        }
        let key = Key::generate();
        let written = path.and_then(|path| text_file::replace(&path, &key.expose()));
        if let Err(error) = written {
            log::debug!(target: LOG, "the identity of this machine is new at each start: {error}");
        }
        key
    }
}

/// Whether the settings come from the file that `--invite` and `--join` write.
pub fn is_own(settings: &Settings) -> bool {
    let own_file = settings.environment.own_file();
    matches!(&settings.origin, Origin::File(path) if Some(&**path) == own_file)
}
