//! Keeps revoked tokens invalid on a node that begins a new folder beside others, such as a clone, or a machine that was restored under
//! another name.
//!
//! Those folders may belong to other machines, so the node takes no other data. It copies only once, or nobody could delete the list.

use astromesh_core::api::Revocations;
use astromesh_core::config::settings::Settings;
use astromesh_core::http::chain;
use astromesh_core::storage::{NodeFolder, node_folders};
use astromesh_core::text::text_file;
use astromesh_mesh::is_own;
use std::path::Path;

/// Copies the revoked clients into the new `folder`, from the folders that this node may have had before.
pub(super) async fn inherit(settings: &Settings, folder: &NodeFolder) {
    let Some((own, parent)) = folder.path().and_then(|own| Some((own, own.parent()?))) else {
        return;
    };
    let mut others = node_folders(parent);
    others.retain(|other| other != own);
    // A node with a chosen name is new on purpose, unless it has the key of `--invite` or `--join` in common with the others.
    if others.is_empty() || !(settings.is_named_after_host || is_own(settings)) {
        return;
    }
    let names: Vec<_> = others
        .iter()
        .filter_map(|it| it.file_name()?.to_str())
        .collect();
    log::warn!(
        "this node starts with the new folder {}, and copies only the revoked clients from {}. If one of these has its sessions and batches, set spec.mesh.node_name (ASTROMESH_NODE_NAME) to that name, and restart the node",
        own.display(),
        names.join(", "),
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
    let (file, _) = folder.state_file(Revocations::FILE, "the revoked clients");
    file.set(&revoked);
    if let Err(error) = file.flush().await {
        // A later attempt would replace the revocations that the node gets meanwhile.
        file.close();
        warn_of_loss(&error);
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
