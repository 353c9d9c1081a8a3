//! Keeps revoked tokens invalid after a change of the host name, which gives a node of `--invite` or `--join` a new folder.
//!
//! A node cannot tell its former folder from that of a machine with the same home folder, so it takes no other data. It copies only once,
//! or nobody could delete the list.

use astromesh_core::api::Revocations;
use astromesh_core::config::settings::Settings;
use astromesh_core::http::chain;
use astromesh_core::storage::{node_folder_name, node_folders};
use astromesh_core::text::text_file;
use astromesh_mesh::{OwnFolder, is_own};
use serde_json::json;
use std::path::Path;

/// Copies the revoked clients from the folders of other names, if this node has no folder yet. Call it before anything creates that.
pub(crate) fn inherit_revocations(settings: &Settings) {
    let Some(folder) = OwnFolder::of(&settings.environment).filter(|_| is_own(settings)) else {
        return;
    };
    let (others, name) = (node_folders(folder.path()), &settings.node_name);
    let own = folder.path().join(node_folder_name(name));
    if own.exists() || others.is_empty() {
        return;
    }
    let names: Vec<_> = others
        .iter()
        .filter_map(|it| it.file_name()?.to_str())
        .collect();
    log::warn!(
        "this node starts with the new folder {}, and copies only the revoked clients from {}. If this machine was renamed, its sessions and batches are still there: set spec.mesh.node_name in {} to the former name, and restart the node",
        own.display(),
        names.join(", "),
        settings.origin
    );
    let mut revoked = Revocations::default();
    for file in others
        .iter()
        .map(|it| it.join(Revocations::FILE))
        .filter(|it| it.exists())
    {
        match read(&file) {
            // A folder may be from another mesh, whose `--undo` does not apply to this one.
            Ok(list) => drop(revoked.merge(list.without_undone())),
            Err(error) => warn_of_loss(&error),
        }
    }
    if revoked.is_empty() {
        return;
    }
    let file = own.join(Revocations::FILE);
    let written = std::fs::create_dir(&own)
        .and_then(|()| text_file::replace(&file, &json!(revoked).to_string()));
    if let Err(error) = written {
        warn_of_loss(&format!("cannot write {}: {error}", file.display()));
    }
}

fn read(file: &Path) -> Result<Revocations, String> {
    let text = text_file::read(file).map_err(|error| chain(&error))?;
    serde_json::from_str(&text).map_err(|error| format!("{}: {error}", file.display()))
}

fn warn_of_loss(cause: &str) {
    log::warn!(
        "revoked clients were not copied: {cause}; check astromeshctl key revoked, and revoke the missing ones again"
    );
}
