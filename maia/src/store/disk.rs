//! All operations on files: one atomic write, and a guard that removes a file which was not completed.
//!
//! The operations block, so call them on a thread that may. Each passes [`Disk::check`] first, where a test can make it fail.

use std::fmt;
use std::fs::{self, File, OpenOptions};
use std::io::{self, ErrorKind, Seek, SeekFrom, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// What is done with a file or a folder.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Operation {
    /// A file is opened for reading, or a folder is listed.
    Read,
    /// A file, a link or a folder is made.
    Create,
    /// Bytes are written.
    Write,
    /// A file or a folder is flushed to the device.
    Sync,
    /// A file gets this name.
    Rename,
    /// A file or a folder is removed.
    Remove,
}

type Hook = dyn Fn(Operation, &Path) -> io::Result<()> + Send + Sync;

/// The file system. Clones are cheap.
#[derive(Clone, Default)]
pub struct Disk {
    hook: Option<Arc<Hook>>,
}

/// A file that is being written under a temporary name. It is removed when this is dropped, unless it has got its final name.
#[derive(Debug)]
pub struct StagedFile {
    disk: Disk,
    path: PathBuf,
    /// `None` once it is synced: Windows does not rename open files.
    file: Option<File>,
    is_renamed: bool,
}

impl Disk {
    /// A disk for tests, which calls `hook` before each operation. If that returns an error, the operation fails with it.
    pub fn with_hook(
        hook: impl Fn(Operation, &Path) -> io::Result<()> + Send + Sync + 'static,
    ) -> Self {
        Self {
            hook: Some(Arc::new(hook)),
        }
    }

    fn check(&self, operation: Operation, path: &Path) -> io::Result<()> {
        (self.hook.as_ref()).map_or(Ok(()), |hook| hook(operation, path))
    }

    /// Opens a file for reading.
    pub fn open(&self, path: &Path) -> io::Result<File> {
        self.check(Operation::Read, path)?;
        File::open(path)
    }

    /// Reads a whole file.
    pub fn read(&self, path: &Path) -> io::Result<Vec<u8>> {
        self.check(Operation::Read, path)?;
        fs::read(path)
    }

    /// The names in a folder. Those that are not UTF-8 are left out.
    pub fn list(&self, folder: &Path) -> io::Result<Vec<String>> {
        self.check(Operation::Read, folder)?;
        let names = fs::read_dir(folder)?.map(|entry| Ok(entry?.file_name().into_string().ok()));
        names.filter_map(Result::transpose).collect()
    }

    /// Makes a folder and those above it, if they are missing. Its name is durable only after the folder above it is synced.
    pub fn create_folder(&self, folder: &Path) -> io::Result<()> {
        self.check(Operation::Create, folder)?;
        fs::create_dir_all(folder)
    }

    /// Replaces a file, or creates it. After a power failure it is whole, and new if this has returned `Ok`.
    pub fn replace(&self, path: &Path, bytes: &[u8]) -> io::Result<()> {
        let mut name = path.as_os_str().to_owned();
        name.push(".new");
        let mut staged = self.stage(name.into())?;
        staged.write_all(bytes)?;
        staged.commit(path)
    }

    /// Begins a file under the temporary name `path`, which must be on the file system of its final name.
    pub fn stage(&self, path: PathBuf) -> io::Result<StagedFile> {
        self.stage_with(path, &mut File::options())
    }

    /// Begins a file that only this user may read.
    pub fn stage_private(&self, path: PathBuf) -> io::Result<StagedFile> {
        let mut options = File::options();
        #[cfg(unix)]
        std::os::unix::fs::OpenOptionsExt::mode(&mut options, 0o600);
        self.stage_with(path, &mut options)
    }

    fn stage_with(&self, path: PathBuf, options: &mut OpenOptions) -> io::Result<StagedFile> {
        // A file that an earlier process has left may be readable by others, or be a link.
        self.remove(&path)?;
        self.check(Operation::Create, &path)?;
        let file = options.write(true).create_new(true).open(&path)?;
        Ok(self.guard(path, Some(file)))
    }

    /// Stages a file with the content of `original`, which is durable and never changes. The two share their disk space if they can.
    pub fn stage_link(&self, original: &Path, path: PathBuf) -> io::Result<StagedFile> {
        self.remove(&path)?;
        self.check(Operation::Create, &path)?;
        if fs::hard_link(original, &path).is_ok() {
            return Ok(self.guard(path, None));
        }
        // Some file systems have no links.
        let mut original = self.open(original)?;
        let mut staged = self.stage(path)?;
        io::copy(&mut original, &mut staged)?;
        Ok(staged)
    }

    fn guard(&self, path: PathBuf, file: Option<File>) -> StagedFile {
        StagedFile {
            disk: self.clone(),
            path,
            file,
            is_renamed: false,
        }
    }

    /// Keeps the first `length` bytes of a file, and adds `bytes`. They are durable when this returns `Ok`.
    pub fn append(&self, path: &Path, length: u64, bytes: &[u8]) -> io::Result<()> {
        let mut file = self.open_to_write(path)?;
        self.check(Operation::Write, path)?;
        // An earlier call may have failed in the middle.
        file.set_len(length)?;
        file.seek(SeekFrom::End(0))?;
        file.write_all(bytes)?;
        self.check(Operation::Sync, path)?;
        file.sync_data()?;
        if length == 0 {
            self.sync_folder_of(path)?;
        }
        Ok(())
    }

    /// Writes over the beginning of a file, or creates it. The bytes outlive the process, but not a power failure. The file is neither
    /// truncated nor replaced, because some file systems would flush it then.
    pub fn overwrite(&self, path: &Path, bytes: &[u8]) -> io::Result<()> {
        let mut file = self.open_to_write(path)?;
        self.check(Operation::Write, path)?;
        file.write_all(bytes)
    }

    fn open_to_write(&self, path: &Path) -> io::Result<File> {
        self.check(Operation::Create, path)?;
        let mut options = File::options();
        options.write(true).create(true).truncate(false).open(path)
    }

    /// Removes a file. Returns whether it was there.
    pub fn remove(&self, path: &Path) -> io::Result<bool> {
        self.check(Operation::Remove, path)?;
        Ok(if_exists(fs::remove_file(path))?.is_some())
    }

    /// Removes a folder with all that is in it, if it is there.
    pub fn remove_folder(&self, folder: &Path) -> io::Result<()> {
        self.check(Operation::Remove, folder)?;
        if_exists(fs::remove_dir_all(folder)).map(drop)
    }

    /// Makes it durable that `path` was created, renamed or removed.
    pub fn sync_folder_of(&self, path: &Path) -> io::Result<()> {
        let folder = path.parent().filter(|it| !it.as_os_str().is_empty());
        let folder = folder.unwrap_or(Path::new("."));
        self.check(Operation::Sync, folder)?;
        if !cfg!(unix) {
            return Ok(());
        }
        match File::open(folder).and_then(|folder| folder.sync_all()) {
            // Some file systems cannot sync a folder, and a user may be permitted to write to a folder but not to read it.
            Err(error)
                if matches!(
                    error.kind(),
                    ErrorKind::InvalidInput | ErrorKind::Unsupported | ErrorKind::PermissionDenied
                ) =>
            {
                Ok(())
            }
            synced => synced,
        }
    }
}

impl StagedFile {
    /// Its temporary name, to read what has been written.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Gives the file its final name, durably.
    ///
    /// # Errors
    /// The file at `path` is then the earlier one, or this one if only the last step has failed. It is never a part of this one.
    pub fn commit(mut self, path: &Path) -> io::Result<()> {
        self.rename(path)?;
        self.disk.sync_folder_of(path)
    }

    /// The first step of [`commit`](Self::commit), which is the slow one. Nothing can be written afterwards.
    pub fn sync(&mut self) -> io::Result<()> {
        if let Some(file) = &self.file {
            self.disk.check(Operation::Sync, &self.path)?;
            file.sync_all()?;
        }
        self.file = None;
        Ok(())
    }

    /// [`commit`](Self::commit) without its last step, [`Disk::sync_folder_of`]. After an error, `path` is unchanged.
    pub fn rename(&mut self, path: &Path) -> io::Result<()> {
        self.sync()?;
        self.disk.check(Operation::Rename, path)?;
        fs::rename(&self.path, path)?;
        self.is_renamed = true;
        Ok(())
    }
}

impl Write for StagedFile {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.disk.check(Operation::Write, &self.path)?;
        let file = self.file.as_mut();
        file.ok_or_else(|| io::Error::other("the file is complete"))?
            .write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Drop for StagedFile {
    fn drop(&mut self) {
        self.file = None;
        if !self.is_renamed {
            // If this fails too, the next start removes the file.
            drop(self.disk.remove(&self.path));
        }
    }
}

impl fmt::Debug for Disk {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Disk").finish_non_exhaustive()
    }
}

/// Turns the error of a missing file into `None`, and keeps all other errors.
pub fn if_exists<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}
