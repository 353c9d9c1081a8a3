//! Opens the folder of the node before its parts read their files.

mod inherited_revocations;
mod key_record;

use astromesh_core::config::error::ConfigError;
use astromesh_core::config::settings::Settings;
use astromesh_core::storage::NodeFolder;
use std::sync::Arc;

/// Fails if the node must not start with the folder that it finds.
pub(crate) async fn open(settings: &Settings) -> Result<Arc<NodeFolder>, ConfigError> {
    let folder = NodeFolder::open(settings)?;
    key_record::claim(settings, &folder)?;
    if folder.is_new() {
        inherited_revocations::inherit(settings, &folder).await;
    }
    Ok(Arc::new(folder))
}

/// Lets the folder record the key of these settings, before `--join` replaces that key. The node may not have started with this release yet.
///
/// # Errors
/// If the node could not start with the folder.
pub async fn record_key(settings: &Settings) -> Result<(), ConfigError> {
    if settings.key.is_some() {
        let folder = open(settings).await?;
        if !folder.is_locked() {
            key_record::record(settings, &folder);
        }
        folder.flush().await;
        folder.close();
    }
    Ok(())
}
