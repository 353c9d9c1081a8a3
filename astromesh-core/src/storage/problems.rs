//! What a node says about its files, in its log and in `doctor`.

use crate::storage::disk::Folder;
use maia::store::if_exists;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::fmt::Display;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::time::Instant;

/// The cause if the disk has not ended an operation in time.
pub const SLOW_DISK: &str = "the disk does not respond in time";

/// A disk that fails on and off is logged once in this time.
const LOG_INTERVAL: Duration = Duration::from_secs(60);

/// Ends the name of a file that is set aside.
const DAMAGED: &str = ".damaged";

/// The data that a node cannot write, and the files that it cannot read.
#[derive(Debug, Default)]
pub struct Problems(Mutex<Lists>);

#[derive(Debug, Default)]
struct Lists {
    /// Why the node cannot write to its folder at all. It stands for all `writes`.
    folder: Option<String>,
    /// By the kind of data.
    writes: BTreeMap<&'static str, WriteProblem>,
    /// Each with its warning, for as long as it exists.
    unreadable: BTreeMap<PathBuf, String>,
}

#[derive(Debug, Default)]
struct WriteProblem {
    warning: Option<String>,
    /// When a warning was last logged, and whether it was the present one.
    logged: Option<(Instant, bool)>,
}

/// The warning of a node that cannot write `data`, such as its sessions, to `path`.
pub fn write_warning(data: &str, path: &Path, cause: impl Display) -> String {
    let path = path.display();
    format!(
        "this node cannot store {data} in {path}: {cause}; make room on that disk, or repair it"
    )
}

impl Problems {
    /// Says why `data`, such as "sessions", cannot be written to `path`. `None` ends that problem.
    pub fn set_write_error(&self, data: &'static str, path: &Path, cause: Option<String>) {
        let Lists { folder, writes, .. } = &mut *self.0.lock();
        let problem = writes.entry(data).or_default();
        let warning = cause.map(|cause| write_warning(data, path, cause));
        if let Some((_, is_present)) = &mut problem.logged {
            *is_present &= warning == problem.warning;
        }
        problem.warning = warning;
        let is_due =
            |(time, is_present): (Instant, bool)| !is_present && time.elapsed() >= LOG_INTERVAL;
        if let Some(warning) = &problem.warning
            && folder.is_none()
            && problem.logged.is_none_or(is_due)
        {
            log::warn!("{warning}");
            problem.logged = Some((Instant::now(), true));
        }
    }

    /// The warnings about the data that the node cannot store now.
    pub fn write_warnings(&self) -> Vec<String> {
        let lists = self.0.lock();
        if let Some(warning) = &lists.folder {
            return vec![warning.clone()];
        }
        let problems = lists.writes.values();
        problems.filter_map(|it| it.warning.clone()).collect()
    }

    pub(super) fn set_folder_warning(&self, warning: Option<String>) {
        self.0.lock().folder = warning;
    }

    /// Says why the node cannot write to its folder at all, what it lacks because of that, and what to mount.
    pub fn folder_warning(&self) -> Option<String> {
        self.0.lock().folder.clone()
    }

    /// Renames a file with `data` that cannot be read, so that a new one can begin and nothing is lost. It blocks.
    ///
    /// # Errors
    /// If the file stays where it is. The caller must not write to it then.
    pub fn set_aside(
        &self,
        files: &dyn Folder,
        name: &str,
        data: &str,
        cause: &str,
    ) -> io::Result<()> {
        let path = files.path(name);
        let renamed = rename_damaged(files, name);
        match &renamed {
            Ok(Some(aside)) => {
                self.remove_unreadable(&path);
                let warning = self.add_set_aside(files.path(aside), data);
                log::warn!("{}: {cause}; {warning}", path.display());
            }
            Ok(None) => self.remove_unreadable(&path),
            Err(_) => self.add_unreadable(path, cause),
        }
        renamed.map(drop)
    }

    /// Returns the names of the files that earlier processes have set aside, if they begin with `prefix`, and reports them. It blocks.
    pub(super) fn find_set_aside(
        &self,
        files: &dyn Folder,
        prefix: &str,
        data: &str,
    ) -> Vec<String> {
        let mut names = files.list().unwrap_or_default();
        names.retain(|name| name.starts_with(prefix) && name.ends_with(DAMAGED));
        for name in &names {
            self.add_set_aside(files.path(name), data);
        }
        names
    }

    fn add_set_aside(&self, path: PathBuf, data: &str) -> String {
        let warning = format!(
            "this node could not read {data}, and has set the file aside as {}: check what is missing, and then delete that file",
            path.display()
        );
        self.0.lock().unreadable.insert(path, warning.clone());
        warning
    }

    /// Reports a file or a folder that cannot be read, and that stays in its place.
    pub fn add_unreadable(&self, path: PathBuf, cause: impl Display) {
        let warning = format!(
            "this node cannot read {}: {cause}; delete it, or repair it and restart the node",
            path.display()
        );
        if (self.0.lock().unreadable.insert(path, warning.clone())).is_none() {
            log::warn!("{warning}");
        }
    }

    /// Ends the problem of a file or a folder that the node has replaced or removed.
    pub fn remove_unreadable(&self, path: &Path) {
        self.0.lock().unreadable.remove(path);
    }

    /// The warnings about the files that the node cannot read.
    pub fn read_warnings(&self) -> Vec<String> {
        self.0.lock().unreadable.values().cloned().collect()
    }

    /// Returns the unreadable files that still exist, and ends the warnings about the others. It blocks.
    pub(super) fn unreadable_files(&self) -> Vec<PathBuf> {
        let mut paths: Vec<PathBuf> = self.0.lock().unreadable.keys().cloned().collect();
        let is_deleted =
            |path: &mut PathBuf| matches!(if_exists(path.symlink_metadata()), Ok(None));
        for path in paths.extract_if(.., is_deleted) {
            self.remove_unreadable(&path);
        }
        paths
    }
}

/// Returns the new name, such as `usage.damaged`, or `usage.2.damaged` if that is taken. `None` if the file is gone.
fn rename_damaged(files: &dyn Folder, name: &str) -> io::Result<Option<String>> {
    // A setting may name a folder of the user by mistake.
    if files.path(name).is_dir() {
        return Err(io::ErrorKind::IsADirectory.into());
    }
    let (stem, taken) = (stem(name), files.list()?);
    let (mut aside, mut number) = (format!("{stem}{DAMAGED}"), 1);
    while taken.contains(&aside) {
        number += 1;
        aside = format!("{stem}.{number}{DAMAGED}");
    }
    Ok(if_exists(files.rename(name, &aside))?.map(|()| aside))
}

/// The name of a file without its extension.
pub(super) fn stem(name: &str) -> &str {
    name.rsplit_once('.').map_or(name, |(stem, _)| stem)
}
