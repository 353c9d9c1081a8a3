//! A folder in memory that fails as a disk does, and that knows what a crash after each operation can leave.

use crate::storage::disk::{Folder, OpenFile};
use maia::Rng;
use maia::store::Operation;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::fmt;
use std::io::{self, BufRead, Cursor, ErrorKind};
use std::path::PathBuf;
use std::sync::Arc;

/// Much smaller than a real page, so that each line has several.
const PAGE_BYTES: usize = 64;

/// The contents of files, by their names.
pub type Files = BTreeMap<String, Vec<u8>>;

/// What goes wrong. Operations that change the disk are counted from 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    None,
    /// From this operation on, no file can be created or grow. The first write that fails leaves half of its bytes.
    FullFrom(usize),
    /// Only this operation fails. If it is a write, it leaves half of its bytes.
    ErrorAt(usize),
}

/// Clones share the files.
#[derive(Clone, Debug)]
pub struct SimulatedFolder(Arc<Mutex<State>>);

#[derive(Debug)]
struct State {
    now: Moment,
    /// The disk after each operation, and in the middle of each write.
    moments: Vec<Moment>,
    operations: usize,
    fault: Fault,
    has_filled_up: bool,
    hook: Option<Hook>,
}

struct Hook(Operation, Box<dyn FnOnce() + Send>);

impl fmt::Debug for Hook {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// The disk at one time. Each list has the durable state first, and then all later ones.
#[derive(Clone, Debug)]
pub struct Moment {
    names: Vec<BTreeMap<String, usize>>,
    inodes: Vec<Vec<Arc<Vec<u8>>>>,
}

#[derive(Debug)]
struct SimulatedFile {
    folder: SimulatedFolder,
    inode: usize,
}

impl Fault {
    /// No fault, and each fault at each of this many operations.
    pub fn all(operations: usize) -> impl Iterator<Item = Self> {
        let faults = (0..operations).flat_map(|at| [Self::FullFrom(at), Self::ErrorAt(at)]);
        [Self::None].into_iter().chain(faults)
    }
}

impl Moment {
    /// What the next process finds if this one is killed.
    pub fn after_kill(&self) -> Files {
        let names = latest(&self.names).iter();
        let files =
            names.map(|(name, inode)| (name.clone(), latest(&self.inodes[*inode]).to_vec()));
        files.collect()
    }

    /// What it may find after a power failure. Since the last sync, each change of a name has happened or not, and each length and each
    /// page is in any of its states.
    pub fn after_power_failure(&self, rng: &mut Rng) -> Files {
        let mut names = self.names[0].clone();
        for change in self.names.windows(2).filter(|_| rng.below(2) == 0) {
            let (before, after) = (&change[0], &change[1]);
            names.retain(|name, _| after.contains_key(name) || !before.contains_key(name));
            let added = after
                .iter()
                .filter(|(name, inode)| before.get(*name) != Some(inode));
            names.extend(added.map(|(name, inode)| (name.clone(), *inode)));
        }
        let files = names.into_iter().map(|(name, inode)| {
            let states = &self.inodes[inode];
            let mut bytes = vec![0; any(states, rng).len()];
            for (number, page) in bytes.chunks_mut(PAGE_BYTES).enumerate() {
                let source = any(states, rng)
                    .get(number * PAGE_BYTES..)
                    .unwrap_or_default();
                let length = source.len().min(page.len());
                page[..length].copy_from_slice(&source[..length]);
            }
            (name, bytes)
        });
        files.collect()
    }

    /// Whether a power failure leaves the same as a kill.
    pub fn is_durable(&self) -> bool {
        let mut inodes = latest(&self.names).values();
        self.names.len() == 1 && inodes.all(|inode| self.inodes[*inode].len() == 1)
    }
}

fn latest<T>(states: &[T]) -> &T {
    states.last().expect("there is a durable state")
}

fn any<'a, T>(states: &'a [T], rng: &mut Rng) -> &'a T {
    &states[rng.below(states.len())]
}

/// Whether any of the files has this text.
pub fn has_text(files: &Files, text: &str) -> bool {
    files
        .values()
        .any(|bytes| String::from_utf8_lossy(bytes).contains(text))
}

impl SimulatedFolder {
    /// A folder in which these files are durable.
    pub fn new(files: Files, fault: Fault) -> Self {
        let now = Moment {
            names: vec![files.keys().cloned().zip(0..).collect()],
            inodes: files
                .into_values()
                .map(|bytes| vec![Arc::new(bytes)])
                .collect(),
        };
        Self(Arc::new(Mutex::new(State {
            moments: vec![now.clone()],
            now,
            operations: 0,
            fault,
            has_filled_up: false,
            hook: None,
        })))
    }

    pub fn shared(&self) -> Arc<dyn Folder> {
        Arc::new(self.clone())
    }

    pub fn set_fault(&self, fault: Fault) {
        self.0.lock().fault = fault;
    }

    /// Calls `hook` before the next write or sync of a file. It may block, or use the folder.
    pub fn before_next(&self, operation: Operation, hook: impl FnOnce() + Send + 'static) {
        self.0.lock().hook = Some(Hook(operation, Box::new(hook)));
    }

    fn call_hook(&self, operation: Operation) {
        let hook = self.0.lock().hook.take_if(|hook| hook.0 == operation);
        if let Some(Hook(_, hook)) = hook {
            hook();
        }
    }

    pub fn operations(&self) -> usize {
        self.0.lock().operations
    }

    /// The index of the present moment among the [`moments`](Self::moments).
    pub fn time(&self) -> usize {
        self.0.lock().moments.len() - 1
    }

    pub fn moments(&self) -> Vec<Moment> {
        self.0.lock().moments.clone()
    }

    pub fn files(&self) -> Files {
        self.0.lock().now.after_kill()
    }

    fn inode(&self, name: &str) -> io::Result<usize> {
        let inode = latest(&self.0.lock().now.names).get(name).copied();
        inode.ok_or(ErrorKind::NotFound.into())
    }

    fn content(&self, name: &str) -> io::Result<Arc<Vec<u8>>> {
        let inode = self.inode(name)?;
        Ok(Arc::clone(latest(&self.0.lock().now.inodes[inode])))
    }
}

impl State {
    /// Counts an operation, and fails it if the fault says so.
    fn begin(&mut self, needs_room: bool) -> io::Result<()> {
        self.operations += 1;
        match self.fault {
            Fault::FullFrom(first) if needs_room && self.operations > first => {
                Err(ErrorKind::StorageFull.into())
            }
            Fault::ErrorAt(at) if self.operations == at + 1 => {
                Err(io::Error::other("the device has failed"))
            }
            _ => Ok(()),
        }
    }

    fn change(&mut self, change: impl FnOnce(&mut Moment)) {
        change(&mut self.now);
        self.moments.push(self.now.clone());
    }

    fn change_names(&mut self, change: impl FnOnce(&mut BTreeMap<String, usize>)) {
        let mut names = latest(&self.now.names).clone();
        change(&mut names);
        self.change(|now| now.names.push(names));
    }

    fn write(&mut self, inode: usize, start: usize, bytes: &[u8]) {
        let mut content = latest(&self.now.inodes[inode]).to_vec();
        let end = start + bytes.len();
        content.resize(end.max(content.len()), 0);
        content[start..end].copy_from_slice(bytes);
        self.change(|now| now.inodes[inode].push(Arc::new(content)));
    }
}

impl Folder for SimulatedFolder {
    fn path(&self, name: &str) -> PathBuf {
        name.into()
    }

    fn list(&self) -> io::Result<Vec<String>> {
        Ok(latest(&self.0.lock().now.names).keys().cloned().collect())
    }

    fn length(&self, name: &str) -> io::Result<u64> {
        Ok(self.content(name)?.len() as u64)
    }

    fn read(&self, name: &str) -> io::Result<Box<dyn BufRead>> {
        Ok(Box::new(Cursor::new(self.content(name)?.to_vec())))
    }

    fn open(&self, name: &str) -> io::Result<Arc<dyn OpenFile>> {
        let (folder, inode) = (self.clone(), self.inode(name)?);
        Ok(Arc::new(SimulatedFile { folder, inode }))
    }

    fn create(&self, name: &str) -> io::Result<Arc<dyn OpenFile>> {
        if self.inode(name).is_ok() {
            return Err(ErrorKind::AlreadyExists.into());
        }
        let mut state = self.0.lock();
        state.begin(true)?;
        let inode = state.now.inodes.len();
        state.now.inodes.push(vec![Arc::default()]);
        state.change_names(|names| names.extend([(name.to_owned(), inode)]));
        drop(state);
        self.open(name)
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        let inode = self.inode(from)?;
        let mut state = self.0.lock();
        state.begin(false)?;
        state.change_names(|names| {
            names.remove(from);
            names.insert(to.to_owned(), inode);
        });
        Ok(())
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        if self.inode(name).is_ok() {
            let mut state = self.0.lock();
            state.begin(false)?;
            state.change_names(|names| names.retain(|other, _| other != name));
        }
        Ok(())
    }

    fn sync(&self) -> io::Result<()> {
        let mut state = self.0.lock();
        state.begin(false)?;
        state.change(|now| now.names = vec![latest(&now.names).clone()]);
        Ok(())
    }
}

impl OpenFile for SimulatedFile {
    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.folder.call_hook(Operation::Write);
        let (mut state, start) = (self.folder.0.lock(), offset as usize);
        let grows = start + bytes.len() > latest(&state.now.inodes[self.inode]).len();
        let result = state.begin(grows);
        let is_full = result
            .as_ref()
            .is_err_and(|it| it.kind() == ErrorKind::StorageFull);
        if !is_full || !state.has_filled_up {
            state.write(self.inode, start, &bytes[..bytes.len() / 2]);
        }
        state.has_filled_up |= is_full;
        result.map(|()| state.write(self.inode, start, bytes))
    }

    fn truncate(&self, length: u64) -> io::Result<()> {
        let mut state = self.folder.0.lock();
        state.begin(false)?;
        let mut content = latest(&state.now.inodes[self.inode]).to_vec();
        content.truncate(length as usize);
        state.change(|now| now.inodes[self.inode].push(Arc::new(content)));
        Ok(())
    }

    fn sync(&self) -> io::Result<()> {
        self.folder.call_hook(Operation::Sync);
        let mut state = self.folder.0.lock();
        state.begin(false)?;
        state.change(|now| {
            let states = &mut now.inodes[self.inode];
            *states = vec![Arc::clone(latest(states))];
        });
        Ok(())
    }
}
