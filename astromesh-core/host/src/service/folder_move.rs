//! Moves all files of a node from a home folder to the folder of the service, which may be on another file system.
//!
//! Two rules make it safe to interrupt and to repeat: no file of the service is overwritten, and a file leaves the home folder only when
//! the service has the same one. An entry is the path of a file or a folder, relative to either folder.

use super::configuration::{self, Configuration};
use super::error::{ServiceError, failed};
use super::home::HomeNode;
use super::revocations::{self, KEYS, REMOVED};
use astromesh_core::config::settings::ServiceRecord;
use astromesh_core::storage::LOCKS;
use astromesh_core::text::text_file;
use maia::Name;
use maia::store::Disk;
use std::fs;
use std::io::{self, BufRead, BufReader, Cursor};
use std::path::{Path, PathBuf};

/// The folder below that of the service in which the copies wait until all of them are complete.
const STAGING: &str = ".incoming";

/// The move of one node.
#[derive(Debug)]
pub(super) struct FolderMove<'a> {
    home: &'a HomeNode,
    service: &'a Path,
    disk: &'a Disk,
    name: Name,
    /// The entry that belongs to this node alone.
    node: PathBuf,
    /// The entry that the service has used so far. It has another name if the host name has changed between their first starts.
    service_node: PathBuf,
}

impl<'a> FolderMove<'a> {
    pub(super) fn new(
        home: &'a HomeNode,
        service: &'a Path,
        disk: &'a Disk,
    ) -> Result<Self, ServiceError> {
        let (name, owner) = home.owner()?;
        let entry_in = |parent: &Path| {
            // A folder whose owner is unclear stays, as those of other nodes do.
            let folder = owner.find_folder(parent);
            let folder = folder.unwrap_or_else(|_| owner.new_folder(parent));
            PathBuf::from(folder.file_name().unwrap_or_default())
        };
        Ok(Self {
            home,
            service,
            disk,
            name,
            node: entry_in(&home.folder),
            service_node: entry_in(service),
        })
    }

    /// The folder of this node alone: below the home folder, and below that of the service.
    pub(super) fn node_folders(&self) -> (PathBuf, PathBuf) {
        (
            self.source(&self.node),
            self.service.join(&self.service_node),
        )
    }

    /// The folders of the other nodes in the home folder.
    pub(super) fn other_nodes(&self) -> Result<Vec<PathBuf>, ServiceError> {
        let entries = self.children(Path::new(""))?;
        let others = entries.iter().filter(|entry| self.is_other_node(entry));
        Ok(others.map(|entry| self.source(entry)).collect())
    }

    /// Gives the service all that it lacks, and the revocations. It changes nothing in the home folder.
    pub(super) fn copy(&self) -> Result<(), ServiceError> {
        let (home_node, earlier) = self.node_folders();
        let service_node = self.service.join(&self.node);
        if home_node.exists() && earlier.exists() && !service_node.exists() {
            let renamed = fs::rename(&earlier, &service_node);
            renamed.map_err(|error| failed("rename", &earlier, &error))?;
        }
        let mut missing = Vec::new();
        for entry in self.top_entries()? {
            // The mark is about the key beside it.
            if entry != Path::new(REMOVED) || Configuration::file_in(self.service).is_none() {
                self.find_missing(entry, &mut missing)?;
            }
        }
        let staging = self.service.join(STAGING);
        let copied = self.stage_and_rename(&missing, &staging);
        // On a full disk, this frees the space. The next attempt removes the folder too.
        drop(self.disk.remove_folder(&staging));
        copied?;
        revocations::merge_of_mesh(&home_node, &service_node)?;
        revocations::merge(&self.home.folder, self.service)
    }

    /// Deletes the originals, and records the move. Returns the files that stay because the service has other ones.
    pub(super) fn finish(&self) -> Result<Vec<PathBuf>, ServiceError> {
        let is_shared = !self.other_nodes()?.is_empty();
        let (mut left, mut last) = (Vec::new(), None);
        for entry in self.top_entries()? {
            // The commands of the user need the key.
            let must_stay = entry == Path::new(KEYS) || is_shared && entry != self.node;
            if !must_stay && entry != Path::new(configuration::FILE) {
                self.delete_copied(&entry, &mut left)?;
            } else if !self.is_copied(&entry)? {
                left.push(self.source(&entry));
            } else if !must_stay {
                // As long as the configuration is there, the next installation continues the move.
                last = Some(entry);
            }
        }
        if let (Some(name), Some(file)) =
            (&self.home.given_name, Configuration::read(self.service)?)
        {
            file.set("mesh", "node_name", &name.as_str().into())?;
        }
        let record = ServiceRecord {
            moved_from: self.home.folder.clone(),
            node: self.name.to_string(),
            address: None,
        };
        let written = record.write(self.service);
        written.map_err(|error| failed("write", &ServiceRecord::file(self.service), &error))?;
        if let Some(entry) = last {
            self.delete(&entry)?;
        }
        Ok(left)
    }

    fn find_missing(&self, entry: PathBuf, missing: &mut Vec<PathBuf>) -> Result<(), ServiceError> {
        let copy = self.service.join(&entry);
        if !copy.exists() && !copy.is_symlink() {
            if self.has_data(&entry) {
                missing.push(entry);
            }
        } else if is_real_folder(&copy) && self.source(&entry).is_dir() && !self.is_batch(&entry) {
            for child in self.children(&entry)? {
                self.find_missing(child, missing)?;
            }
        }
        Ok(())
    }

    fn stage_and_rename(&self, entries: &[PathBuf], staging: &Path) -> Result<(), ServiceError> {
        let emptied = self
            .disk
            .remove_folder(staging)
            .and_then(|()| self.disk.create_folder(staging));
        emptied.map_err(|error| failed("make", staging, &error))?;
        let staged = |number: usize| staging.join(number.to_string());
        for (number, entry) in entries.iter().enumerate() {
            self.stage(entry, &staged(number), &staging.join("part"))?;
        }
        for (number, entry) in entries.iter().enumerate() {
            let copy = self.service.join(entry);
            let renamed =
                fs::rename(staged(number), &copy).and_then(|()| self.disk.sync_folder_of(&copy));
            renamed.map_err(|error| failed("write", &copy, &error))?;
        }
        // The folder of the service may be new itself.
        self.disk
            .sync_folder_of(self.service)
            .map_err(|error| failed("write", self.service, &error))
    }

    /// Copies durably. It follows links, because the service cannot open home folders.
    fn stage(&self, entry: &Path, copy: &Path, temporary: &Path) -> Result<(), ServiceError> {
        let source = self.source(entry);
        let not_copied = |error| {
            failed(
                &format!("copy {} to", source.display()),
                self.service,
                &error,
            )
        };
        if !source.is_dir() {
            let mut file = self
                .disk
                .stage_private(temporary.to_owned())
                .map_err(not_copied)?;
            let mut content = self.content(entry).map_err(not_copied)?;
            io::copy(&mut content, &mut file).map_err(not_copied)?;
            return file.commit(copy).map_err(not_copied);
        }
        self.disk.create_folder(copy).map_err(not_copied)?;
        for child in self.children(entry)? {
            if let Some(name) = child.file_name()
                && self.has_data(&child)
            {
                self.stage(&child, &copy.join(name), temporary)?;
            }
        }
        self.disk.sync_folder_of(copy).map_err(not_copied)
    }

    /// What the service gets for a file. The configuration and the agents name files beside them.
    fn content(&self, entry: &Path) -> io::Result<Box<dyn BufRead>> {
        let source = self.source(entry);
        if entry
            .extension()
            .is_some_and(|it| it == "yaml" || it == "yml")
            && let Some(text) = text_file::decode(&self.disk.read(&source)?)
        {
            let text = configuration::with_folder(&text, &self.home.folder, self.service);
            return Ok(Box::new(Cursor::new(text)));
        }
        Ok(Box::new(BufReader::new(self.disk.open(&source)?)))
    }

    fn delete_copied(&self, entry: &Path, left: &mut Vec<PathBuf>) -> Result<(), ServiceError> {
        let (source, left_before) = (self.source(entry), left.len());
        if is_real_folder(&source)
            && is_real_folder(&self.service.join(entry))
            && !self.is_batch(entry)
        {
            for child in self.children(entry)? {
                self.delete_copied(&child, left)?;
            }
        } else if !self.is_copied(entry)? {
            left.push(source);
        }
        if left.len() == left_before {
            self.delete(entry)?;
        }
        Ok(())
    }

    /// Deletes a link itself, and nothing behind it.
    fn delete(&self, entry: &Path) -> Result<(), ServiceError> {
        let source = self.source(entry);
        let deleted = match source.is_dir() {
            true => self.disk.remove_folder(&source),
            false => self.disk.remove(&source).map(drop),
        };
        deleted.map_err(|error| failed("remove", &source, &error))
    }

    /// Whether the service has all data of this entry.
    fn is_copied(&self, entry: &Path) -> Result<bool, ServiceError> {
        let (source, copy) = (self.source(entry), self.service.join(entry));
        if source.is_dir() && is_real_folder(&copy) {
            for child in self.children(entry)? {
                if !self.is_copied(&child)? {
                    return Ok(false);
                }
            }
            return Ok(true);
        }
        if self.is_lock(entry) {
            return Ok(true);
        }
        // A link of the service may lead to the original.
        if !source.is_file() || !copy.is_file() || copy.is_symlink() {
            return Ok(false);
        }
        let compare = || is_same(self.content(entry)?, BufReader::new(self.disk.open(&copy)?));
        compare().map_err(|error| failed("verify", &copy, &error))
    }

    /// The entries at the top, without the folders of other nodes. The configuration makes the others valid, so it is the last one.
    fn top_entries(&self) -> Result<Vec<PathBuf>, ServiceError> {
        let mut entries = self.children(Path::new(""))?;
        entries.retain(|entry| !self.is_other_node(entry) && entry != Path::new(STAGING));
        entries.sort_by_key(|entry| entry == Path::new(configuration::FILE));
        Ok(entries)
    }

    fn children(&self, entry: &Path) -> Result<Vec<PathBuf>, ServiceError> {
        let source = self.source(entry);
        let unreadable = |error| failed("read", &source, &error);
        let mut children = Vec::new();
        for child in fs::read_dir(&source).map_err(unreadable)? {
            children.push(entry.join(child.map_err(unreadable)?.file_name()));
        }
        children.sort();
        Ok(children)
    }

    fn source(&self, entry: &Path) -> PathBuf {
        self.home.folder.join(entry)
    }

    /// A lock, a socket and a broken link have none.
    fn has_data(&self, entry: &Path) -> bool {
        let source = self.source(entry);
        source.is_dir() || source.is_file() && !self.is_lock(entry)
    }

    fn is_lock(&self, entry: &Path) -> bool {
        LOCKS.iter().any(|lock| entry == self.node.join(lock))
    }

    /// The files of a batch belong together, so two copies of one are not merged.
    fn is_batch(&self, entry: &Path) -> bool {
        entry.parent() == Some(&self.node.join("batches"))
    }

    fn is_other_node(&self, entry: &Path) -> bool {
        entry != self.node
            && entry.to_string_lossy().starts_with("node-")
            && self.source(entry).is_dir()
    }
}

fn is_real_folder(path: &Path) -> bool {
    path.is_dir() && !path.is_symlink()
}

fn is_same(mut one: impl BufRead, mut other: impl BufRead) -> io::Result<bool> {
    loop {
        let (ours, theirs) = (one.fill_buf()?, other.fill_buf()?);
        let length = ours.len().min(theirs.len());
        if length == 0 || ours[..length] != theirs[..length] {
            return Ok(ours == theirs);
        }
        one.consume(length);
        other.consume(length);
    }
}
