//! Opens the folder of the node before its parts read their files.

mod inherited_revocations;

use astromesh_core::config::error::ConfigError;
use astromesh_core::config::settings::Settings;
use astromesh_core::storage::NodeFolder;
use std::sync::Arc;

/// Fails if the node must not start with the folder that it finds.
pub(crate) async fn open(settings: &Settings) -> Result<Arc<NodeFolder>, ConfigError> {
    let folder = NodeFolder::open(settings)?;
    if folder.is_new() {
        inherited_revocations::inherit(settings, &folder).await;
    }
    Ok(Arc::new(folder))
}
