//! An installation beside the Debian package, which brings its own unit and programs.

use super::error::ServiceError;
use super::plan::Plan;
use std::fs;
use std::path::PathBuf;

/// Where the package has its programs.
pub(super) const PROGRAM_FOLDER: &str = "/usr/bin";

/// Fails if the unit of an earlier `service install` hides that of the package, and would start the earlier programs again. The owner may
/// have edited that unit, so it is only named. `recipes/package/postinst` gives the same advice.
pub(super) fn check_not_hidden(plan: &Plan) -> Result<(), ServiceError> {
    let programs = plan.programs.map(|name| plan.program_folder.join(name));
    let start = format!("ExecStart={}", programs[0].display());
    let unit = fs::read_to_string(&plan.definition_file).unwrap_or_default();
    if !unit.lines().any(|line| line.starts_with(&start)) {
        return Ok(());
    }
    let is_copy = |file: &&PathBuf| file.exists() && !file.is_symlink();
    let files = [&plan.definition_file]
        .into_iter()
        .chain(programs.iter().filter(is_copy));
    let files: Vec<_> = files.map(|file| file.to_string_lossy()).collect();
    Err(ServiceError(format!(
        "an earlier installation hides the Debian package, so nothing was changed. To use the package with the same data, run:\n\n    sudo rm {} && sudo {PROGRAM_FOLDER}/astromeshctl service install && hash -r",
        files.join(" ")
    )))
}
