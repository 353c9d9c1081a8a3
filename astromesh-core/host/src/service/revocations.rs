//! Merges the revocations of two copies of a node's folder. Whichever copy is newer, a revoked token or key must not work again.

use super::configuration::Configuration;
use super::error::ServiceError;
use super::programs::write;
use astromesh_core::api::Revocations;
use astromesh_core::config::settings::MeshKey;
use astromesh_core::http::chain;
use astromesh_core::text::text_file;
use maia::key::Key;
use serde_json::json;
use std::path::Path;

pub(super) const KEYS: &str = "mesh.key";
const REVOKED_KEYS: &str = "revoked.keys";

/// Is there if the node has lost its mesh because its key is revoked.
pub(super) const REMOVED: &str = "removed";

/// Adds the revocations in the folder `home` to those in the folder `service`.
pub(super) fn merge(home: &Path, service: &Path) -> Result<(), ServiceError> {
    merge_clients(home, service)?;
    merge_keys(home, service)
}

/// Does the same for the list of `astromeshctl key revoke`, in the two folders of the node itself.
pub(super) fn merge_of_mesh(home: &Path, service: &Path) -> Result<(), ServiceError> {
    let (home, service) = (
        home.join(Revocations::FILE),
        service.join(Revocations::FILE),
    );
    // The node reports a damaged file, and keeps it.
    let read = |file| serde_json::from_str::<Revocations>(&text_file::read(file).ok()?).ok();
    let (Some(added), Some(mut known)) = (read(&home), read(&service)) else {
        return Ok(());
    };
    if known.merge(added).is_empty() {
        return Ok(());
    }
    write(&service, &json!(known).to_string())
}

fn merge_clients(home: &Path, service: &Path) -> Result<(), ServiceError> {
    let (Some(home), Some(service)) = (Configuration::read(home)?, Configuration::read(service)?)
    else {
        return Ok(());
    };
    let (added, known) = (home.revoked_clients()?, service.revoked_clients()?);
    if added.is_subset(&known) {
        return Ok(());
    }
    service.set("api", "revoked", &json!(&known | &added))
}

fn merge_keys(home: &Path, service: &Path) -> Result<(), ServiceError> {
    let mut revoked = read_keys(&service.join(REVOKED_KEYS))?;
    let added = without(read_keys(&home.join(REVOKED_KEYS))?, &revoked);
    if !added.is_empty() {
        revoked.extend(added);
        write_keys(&service.join(REVOKED_KEYS), &revoked)?;
    }
    let keys = read_keys(&service.join(KEYS))?;
    let mut valid = without(keys.clone(), &revoked);
    if valid.len() == keys.len() {
        return Ok(());
    }
    if valid.is_empty() && !home.join(REMOVED).exists() {
        valid = without(read_keys(&home.join(KEYS))?, &revoked);
    }
    if valid.is_empty() {
        // As a running node does when its last key is revoked.
        write(&service.join(REMOVED), "")?;
        write(&service.join("members"), "")?;
        valid.push(Key::generate());
    }
    write_keys(&service.join(KEYS), &valid)
}

fn without(mut keys: Vec<Key>, others: &[Key]) -> Vec<Key> {
    keys.retain(|key| others.iter().all(|other| other.id() != key.id()));
    keys
}

fn read_keys(file: &Path) -> Result<Vec<Key>, ServiceError> {
    if !file.exists() {
        return Ok(Vec::new());
    }
    let keys = MeshKey::read(file).map_err(|error| ServiceError(chain(&error)))?;
    Ok(keys.iter().cloned().collect())
}

fn write_keys(file: &Path, keys: &[Key]) -> Result<(), ServiceError> {
    let text: String = keys.iter().map(|key| key.expose() + "\n").collect();
    write(file, &text)
}
