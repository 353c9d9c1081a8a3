//! Which of the folders `node-*` belongs to a node.
//!
//! A folder keeps the name of its first node, and says in `owner.json` who has used it last. So a node finds its data after a change of
//! the host name, while machines that share a home folder, and clones of one disk, do not take each other's. A clone must not even take
//! its own copy, because it would report the same usage, and answer the same messages.

#[cfg(test)]
mod tests;

use crate::config::error::ConfigError;
use crate::config::settings::Environment;
use crate::identity::machine::Machine;
use crate::storage::lock::{LOCKS, try_existing_locks};
use crate::text::text_file;
use maia::Name;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};
use serde::{Deserialize, Serialize};
use std::fs;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

pub(super) const FILE: &str = "owner.json";

const PREFIX: &str = "node-";

/// The characters of a node's name that are not in the name of its folder.
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.');

/// The longest name of a folder that each system permits, without the prefix.
const MAX_NAME_BYTES: usize = 200;

/// Docker names the host of a container after this many hexadecimal digits of its id.
const CONTAINER_ID_DIGITS: usize = 12;

/// A node as the owner of a folder.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct Owner {
    /// Its present name.
    name: String,
    /// Its machine, if the name is the host name. A name that somebody has chosen identifies the node by itself.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    machine: Option<Machine>,
    /// The role of a container. A new container with another role shares the volume, and does not replace this one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    role: Option<String>,
}

/// The folder of any node.
struct Candidate {
    path: PathBuf,
    /// `None` if release 0.2.0 or an earlier one has used it last, or if the record is damaged.
    owner: Option<Owner>,
}

/// The folders of all nodes that have run in `parent`.
pub fn node_folders(parent: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(parent).into_iter().flatten().flatten();
    let of_nodes = entries.filter(|it| it.file_name().to_string_lossy().starts_with(PREFIX));
    let mut folders: Vec<_> = of_nodes
        .map(|it| it.path())
        .filter(|it| it.is_dir())
        .collect();
    folders.sort();
    folders
}

impl Owner {
    /// The node `name` on this machine.
    pub fn new(name: &Name, is_named_after_host: bool, environment: &Environment) -> Self {
        Self {
            name: name.to_string(),
            machine: is_named_after_host.then(|| Machine::this(environment)),
            role: None,
        }
    }

    /// The same node. If it is a container, it takes only the folders of containers with this role.
    pub(super) fn with_role(self, role: &Name) -> Self {
        let is_container = self.machine == Some(Machine::Container);
        Self {
            role: is_container.then(|| role.to_string()),
            ..self
        }
    }

    /// The folder in `parent` that this node makes if it has none.
    pub fn new_folder(&self, parent: &Path) -> PathBuf {
        let mut name = utf8_percent_encode(&self.name, ESCAPED).to_string();
        name.truncate(MAX_NAME_BYTES);
        parent.join(format!("{PREFIX}{name}"))
    }

    /// Returns the folder of this node in `parent`, which may not exist yet. It changes nothing.
    ///
    /// # Errors
    /// If a folder may be this node's or another one's. The error names the folder, and both ways out.
    pub fn find_folder(&self, parent: &Path) -> Result<PathBuf, ConfigError> {
        let all: Vec<_> = node_folders(parent)
            .into_iter()
            .map(Candidate::read)
            .collect();
        let by_name = self.new_folder(parent);
        let last_used = all
            .iter()
            .filter(|it| it.has_owner(|owner| owner.name == self.name));
        if let Some(found) = last_used.max_by_key(|it| it.path == by_name) {
            return Ok(found.path.clone());
        }
        let Some(machine) = &self.machine else {
            return Ok(by_name);
        };
        // Release 0.2.0 gave a laptop a folder for each of its host names, and each can have data that the others lack.
        if (all.iter()).any(|it| it.path == by_name && it.owner.is_none() && it.has_data()) {
            return Ok(by_name);
        }
        let is_of_machine = |it: &&Candidate| {
            it.has_owner(|owner| {
                owner.role == self.role
                    && owner.machine.as_ref().is_some_and(|it| it.is_same(machine))
            })
        };
        let is_container = *machine == Machine::Container;
        let own: Vec<_> = all.iter().filter(is_of_machine).collect();
        match successor_of(&own) {
            Some(last) if is_container || own.len() == 1 => return Ok(last),
            Some(_) => return Err(self.unclear(parent, &own)),
            None => {}
        }
        if let Some(found) = all.iter().find(|it| it.path == by_name) {
            return match (&found.owner, is_of_machine(&found)) {
                // Another machine had this name once.
                (Some(_), false) => Err(self.unclear(parent, &[found])),
                // Another container has taken the folder while this one was stopped.
                (Some(_), true) if is_container => Ok(unused_beside(&by_name)),
                _ => Ok(by_name),
            };
        }
        // Each node of this release leaves a record, so only the first one can be the owner of a folder without.
        if all.iter().any(|it| it.owner.is_some()) {
            return Ok(by_name);
        }
        let mut earlier: Vec<_> = all.iter().filter(|it| it.has_data()).collect();
        if is_container {
            earlier.retain(|it| is_container_id(&first_name(&it.path)));
            return Ok(successor_of(&earlier).unwrap_or(by_name));
        }
        match &earlier[..] {
            [only] if only.is_free() => Err(self.unclear(parent, &earlier)),
            // Several folders are those of nodes with chosen names, or of machines that share the home folder.
            _ => Ok(by_name),
        }
    }

    /// What the folder says after this node has taken it from the `last` owner. Under the same name, another machine may be a clone that
    /// is about to be renamed, and must not keep its copy then.
    pub(super) fn record_after(&self, last: Option<Self>) -> Self {
        let is_other_machine = |last: &Self| match (&last.machine, &self.machine) {
            (Some(last), Some(present)) => !last.is_same(present),
            _ => false,
        };
        last.filter(|last| last.name == self.name && is_other_machine(last))
            .unwrap_or_else(|| self.clone())
    }

    /// The name with which the node of this `folder` began. The programs on its machine keep it as their client name.
    pub(super) fn first_name(&self, folder: &Path) -> String {
        match folder
            .parent()
            .is_some_and(|parent| self.new_folder(parent) == folder)
        {
            // The name of the folder may be cut.
            true => self.name.clone(),
            false => first_name(folder),
        }
    }

    fn unclear(&self, parent: &Path, folders: &[&Candidate]) -> ConfigError {
        let names: Vec<String> = folders.iter().map(|it| first_name(&it.path)).collect();
        let paths = folders.iter().map(|it| it.path.display().to_string());
        let new_name = match folders.iter().any(|it| it.path == self.new_folder(parent)) {
            true => "a new name",
            false => &self.name,
        };
        let reason = format!(
            "the host name is {}, and it is unclear whether this node has the data in {}. Set ASTROMESH_NODE_NAME (spec.mesh.node_name) for good: \
             to {} to go on with that data, or to {new_name} to begin without it",
            self.name,
            Vec::from_iter(paths).join(" or "),
            names.join(" or "),
        );
        ConfigError::new(parent.display(), reason)
    }
}

impl Candidate {
    fn read(path: PathBuf) -> Self {
        let text = text_file::read(&path.join(FILE)).ok();
        let owner = text.and_then(|text| serde_json::from_str(&text).ok());
        Self { path, owner }
    }

    fn has_owner(&self, is_wanted: impl Fn(&Owner) -> bool) -> bool {
        self.owner.as_ref().is_some_and(is_wanted)
    }

    fn is_free(&self) -> bool {
        try_existing_locks(&self.path).is_some()
    }

    fn last_change(&self) -> Option<SystemTime> {
        let entries = fs::read_dir(&self.path).ok()?.flatten();
        let times = entries.flat_map(|entry| entry.metadata()?.modified());
        times.max()
    }

    /// A node that is starting has made its folder, and may not have locked it yet.
    fn has_data(&self) -> bool {
        let mut entries = fs::read_dir(&self.path).into_iter().flatten().flatten();
        entries.any(|entry| !LOCKS.iter().any(|lock| entry.file_name() == *lock))
    }
}

/// The folder that was changed last. `None` while one of them is in use, because the others lack its revocations and deletions.
fn successor_of(folders: &[&Candidate]) -> Option<PathBuf> {
    let last = folders.iter().max_by_key(|it| it.last_change())?;
    let are_free = folders.iter().all(|it| it.is_free());
    are_free.then(|| last.path.clone())
}

fn unused_beside(folder: &Path) -> PathBuf {
    let mut path = folder.to_owned();
    while path.exists() {
        path.add_extension("new");
    }
    path
}

fn first_name(folder: &Path) -> String {
    let name = folder.file_name().unwrap_or_default().to_string_lossy();
    let name = percent_decode_str(name.trim_prefix(PREFIX));
    name.decode_utf8_lossy().into_owned()
}

fn is_container_id(name: &str) -> bool {
    name.len() == CONTAINER_ID_DIGITS && name.bytes().all(|byte| byte.is_ascii_hexdigit())
}
