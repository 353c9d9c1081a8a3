//! The node that the user has started by hand, and whether it becomes the service.

use super::configuration::Configuration;
use super::error::ServiceError;
use astromesh_core::config::settings::{Environment, ServiceRecord};
use astromesh_core::storage::Owner;
use maia::Name;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs};

/// A node in a home folder.
#[derive(Debug)]
pub(super) struct HomeNode {
    /// The folder `.astromesh`.
    pub(super) folder: PathBuf,
    /// `ASTROMESH_NODE_NAME`, which the service does not inherit.
    pub(super) given_name: Option<String>,
    /// The name in the configuration of the machine.
    pub(super) machine_name: Option<String>,
    pub(super) host_name: String,
}

impl HomeNode {
    /// Finds the folder, also if the user has used `sudo` only now. A folder with a mesh comes first.
    pub(super) fn of_this_user(service_folder: &Path) -> Option<Self> {
        let environment = Environment::of_process("localhost");
        let own = environment
            .own_file()
            .and_then(Path::parent)
            .map(Path::to_owned);
        let mut folders: Vec<PathBuf> = own.into_iter().chain(folder_before_sudo()).collect();
        let of_service = fs::canonicalize(service_folder).ok();
        folders.retain(|it| it.is_dir() && fs::canonicalize(it).ok() != of_service);
        let with_mesh = folders
            .iter()
            .find(|it| Configuration::file_in(it).is_some());
        // The task on Windows uses its folder only if that has a configuration.
        let folder = with_mesh.or(folders.last().filter(|_| !cfg!(windows)))?;
        let of_machine = Configuration::read(Path::new("/etc/astromesh"))
            .ok()
            .flatten();
        Some(Self {
            folder: folder.clone(),
            given_name: environment.get("ASTROMESH_NODE_NAME").map(str::to_owned),
            machine_name: of_machine.and_then(|it| it.node_name()),
            host_name: sysinfo::System::host_name().unwrap_or_default(),
        })
    }

    /// The name of the node, and the node as the owner of a folder.
    pub(super) fn owner(&self) -> Result<(Name, Owner), ServiceError> {
        let configured = Configuration::read(&self.folder)?.and_then(|it| it.node_name());
        let chosen = [&self.given_name, &configured, &self.machine_name];
        let chosen = chosen.into_iter().flatten().next();
        let name = Name::new(chosen.unwrap_or(&self.host_name)).map_err(|error| {
            ServiceError(format!(
                "the name of the node is not valid: {}; set ASTROMESH_NODE_NAME",
                error.reason()
            ))
        })?;
        let owner = Owner::new(&name, chosen.is_none(), &Environment::empty());
        Ok((name, owner))
    }

    /// A node moves once. A second move would bring back what the operator has deleted from the service since then.
    pub(super) fn must_move_to(&self, service_folder: &Path) -> bool {
        let has_mesh = Configuration::file_in(&self.folder).is_some();
        let service_has_mesh = Configuration::file_in(service_folder).is_some();
        let Some(record) = ServiceRecord::read(service_folder) else {
            return has_mesh || !service_has_mesh;
        };
        let is_other_node = self
            .given_name
            .as_ref()
            .is_some_and(|it| *it != record.node);
        is_other_node || has_mesh && !service_has_mesh
    }
}

fn folder_before_sudo() -> Option<PathBuf> {
    let user = env::var("SUDO_USER").ok()?;
    let is_plain = |letter: char| letter.is_ascii_alphanumeric() || "._-".contains(letter);
    if !user.chars().all(is_plain) || user.starts_with('-') {
        return None;
    }
    // The shell knows the home folders of all users.
    let home = Command::new("sh")
        .args(["-c", &format!("echo ~{user}")])
        .output();
    let home = String::from_utf8(home.ok()?.stdout).ok()?;
    Some(Path::new(home.trim()).join(".astromesh"))
}
