//! Where a node keeps its usage.

use crate::config::settings::Settings;
use std::path::{Path, PathBuf};

const FILE: &str = "usage.json";

/// Unless a setting names it, the file is in the `folder` of the node. A service and a node of `--invite` or `--join` have it one level up, unless the node has counted
/// before it became one of these. Nodes have stored their usage in both places, so neither can change without a migration.
pub(super) fn find(settings: &Settings, folder: Option<&Path>) -> Option<PathBuf> {
    if let Some(file) = &settings.usage_file {
        // A node would set `/dev/null` aside as damaged, and put a file in its place.
        let is_device = file
            .metadata()
            .is_ok_and(|it| !it.is_file() && !it.is_dir());
        return (!is_device).then(|| file.clone());
    }
    let environment = &settings.environment;
    let above = environment.state_file(FILE);
    let above = above.or_else(|| environment.beside_own_file(&settings.origin, FILE));
    match (above, folder.map(|folder| folder.join(FILE))) {
        (Some(above), Some(inside)) if inside.exists() && !above.exists() => Some(inside),
        (above, inside) => above.or(inside),
    }
}
