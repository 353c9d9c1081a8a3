//! Operations on the files in one folder.
//!
//! All operations block. They are behind traits, so that tests can fail each one, and can see what a power failure would leave.

use maia::store::Disk;
use parking_lot::Mutex;
use std::fmt::Debug;
use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, Seek, SeekFrom, Write};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

/// How long a response waits for the disk. Slack waits 3 s for an acknowledgement.
pub const WRITE_TIMEOUT: Duration = Duration::from_secs(1);

/// A folder that only this process writes to.
pub trait Folder: Debug + Send + Sync {
    /// The path of a file, for messages.
    fn path(&self, name: &str) -> PathBuf;

    fn list(&self) -> io::Result<Vec<String>>;

    fn length(&self, name: &str) -> io::Result<u64>;

    fn read(&self, name: &str) -> io::Result<Box<dyn BufRead>>;

    /// Opens an existing file for writing.
    fn open(&self, name: &str) -> io::Result<Arc<dyn OpenFile>>;

    /// Creates a file that only this user may read. Fails if the name is taken.
    fn create(&self, name: &str) -> io::Result<Arc<dyn OpenFile>>;

    /// Replaces the file `to`, if there is one. On Windows, both files must be closed.
    fn rename(&self, from: &str, to: &str) -> io::Result<()>;

    /// Removes a file, if it is there.
    fn remove(&self, name: &str) -> io::Result<()>;

    /// Makes it durable that files were created, renamed or removed.
    fn sync(&self) -> io::Result<()>;
}

/// A file that several threads can write to.
pub trait OpenFile: Debug + Send + Sync {
    /// The bytes then outlast the process. After an error, the file may have their beginning.
    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()>;

    /// Cuts the file at this length, which frees the space of the rest.
    fn truncate(&self, length: u64) -> io::Result<()>;

    /// Makes all writes durable. Until then, a power failure can leave each page in any of its earlier states, and a new page as zeros.
    fn sync(&self) -> io::Result<()>;
}

/// A folder of the operating system.
#[derive(Debug)]
pub struct SystemFolder(pub PathBuf);

#[derive(Debug)]
struct SystemFile {
    file: File,
    /// Locked from a seek to the end of its write. A sync does not need it.
    position: Mutex<()>,
}

impl Folder for SystemFolder {
    fn path(&self, name: &str) -> PathBuf {
        self.0.join(name)
    }

    fn list(&self) -> io::Result<Vec<String>> {
        Disk::default().list(&self.0)
    }

    fn length(&self, name: &str) -> io::Result<u64> {
        Ok(fs::metadata(self.path(name))?.len())
    }

    fn read(&self, name: &str) -> io::Result<Box<dyn BufRead>> {
        Ok(Box::new(BufReader::new(File::open(self.path(name))?)))
    }

    fn open(&self, name: &str) -> io::Result<Arc<dyn OpenFile>> {
        let file = File::options().write(true).open(self.path(name))?;
        Ok(Arc::new(SystemFile::new(file)))
    }

    fn create(&self, name: &str) -> io::Result<Arc<dyn OpenFile>> {
        let mut options = File::options();
        #[cfg(unix)]
        std::os::unix::fs::OpenOptionsExt::mode(&mut options, 0o600);
        let file = options.write(true).create_new(true).open(self.path(name))?;
        Ok(Arc::new(SystemFile::new(file)))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        fs::rename(self.path(from), self.path(to))
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        Disk::default().remove(&self.path(name)).map(drop)
    }

    fn sync(&self) -> io::Result<()> {
        Disk::default().sync_folder_of(&self.path("any file"))
    }
}

impl SystemFile {
    fn new(file: File) -> Self {
        Self {
            file,
            position: Mutex::default(),
        }
    }
}

impl OpenFile for SystemFile {
    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let _position = self.position.lock();
        let mut file = &self.file;
        file.seek(SeekFrom::Start(offset))?;
        file.write_all(bytes)
    }

    fn truncate(&self, length: u64) -> io::Result<()> {
        self.file.set_len(length)
    }

    fn sync(&self) -> io::Result<()> {
        self.file.sync_data()
    }
}
