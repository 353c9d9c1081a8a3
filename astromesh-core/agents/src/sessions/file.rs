//! The file in which a node stores its sessions, so that they are there again when all nodes were off at the same time.
//!
//! The first line says when it was written, and what was deleted. Each further line is a session, in the format in which nodes send it to
//! each other. The file ends with [spare space](spare_space), so that a deletion also reaches a full disk.

use crate::sessions::copies::SessionUpdate;
use crate::sessions::replicated_store::{ReplicatedStore, last_deleted};
use astromesh_core::clock;
use astromesh_core::config::settings::{Settings, lock_folder, node_folder};
use astromesh_core::deletion::spare_space;
use astromesh_core::deletion::tombstones::Tombstones;
use astromesh_core::text::text_file;
use astromesh_core::ticker::Ticker;
use maia::Name;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::error::Error;
use std::fs::{self, File};
use std::io::{self, Write};
use std::mem;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep_until};

/// If all nodes lose power, the turns of this time are lost. It is longer for a file of more than a megabyte: memory cards wear out.
const INTERVAL: Duration = Duration::from_secs(5);
const BYTES_PER_SECOND: u64 = 200_000;

/// If the clock says that the node was off for longer, it is the clock that is wrong.
const LONGEST_OFF: Duration = Duration::from_secs(365 * 24 * 60 * 60);

const FILE_NAME: &str = "sessions.jsonl";

/// The sessions of this node on its disk.
#[derive(Debug)]
pub(crate) struct SessionFile {
    sessions: Arc<ReplicatedStore>,
    name: Name,
    state: Mutex<State>,
    /// It has its own lock, because `state` is locked while the disk works.
    warning: Mutex<Option<String>>,
}

#[derive(Debug)]
enum State {
    /// The sessions are only in memory, or the node has stopped.
    Closed,
    /// This folder could not be used yet. The process before this one may still have its lock.
    Waiting(PathBuf),
    Open(OpenFile),
}

#[derive(Debug)]
struct OpenFile {
    path: PathBuf,
    /// The revision of the sessions in the file.
    written: Option<(u64, u64)>,
    /// The hash of the tombstones in the file.
    tombstones: String,
    /// Why the last write has failed.
    failure: Option<String>,
    /// Another node with the same name cannot use the file while this is open.
    _lock: File,
}

/// The first line.
#[derive(Debug, Deserialize, Serialize)]
struct Header {
    /// In milliseconds since 1970.
    written_at: u64,
    #[serde(default, skip_serializing_if = "Tombstones::is_empty")]
    deleted: Tombstones,
}

fn now() -> u64 {
    u64::try_from(clock::unix_time().as_millis()).unwrap_or_default()
}

impl SessionFile {
    /// Adds the sessions in the file of this node to those in memory.
    pub(crate) fn open(settings: &Settings, sessions: &Arc<ReplicatedStore>) -> Self {
        // A node without agents, or with a session store, stores what was deleted.
        let folder = settings.environment.own_file().and_then(Path::parent);
        let state = folder.map_or(State::Closed, |folder| State::Waiting(folder.to_owned()));
        let file = Self {
            sessions: Arc::clone(sessions),
            name: settings.node_name.clone(),
            state: Mutex::new(state),
            warning: Mutex::default(),
        };
        let opened = file.try_to_open(&mut file.state.lock());
        if let (Err(error), Some(folder)) = (opened, folder.map(Path::display)) {
            if error.kind() == io::ErrorKind::WouldBlock {
                log::info!(
                    "sessions are only in memory while another node with the name {} stores its own in {folder}; spec.mesh.node_name sets another name",
                    file.name
                );
            } else {
                log::debug!("sessions are only in memory: cannot store them in {folder}: {error}");
            }
        }
        file
    }

    fn try_to_open(&self, state: &mut State) -> io::Result<()> {
        if let State::Waiting(folder) = state {
            let file = OpenFile::open(folder, &self.name)?;
            *state = file.read(&self.sessions).map_or(State::Closed, State::Open);
        }
        Ok(())
    }

    /// Keeps the file up to date. Runs until it is dropped.
    pub(crate) async fn keep(self: Arc<Self>, ticker: Ticker) {
        loop {
            let written = self.save().await.unwrap_or_default();
            let pause = Duration::from_secs(written / BYTES_PER_SECOND);
            sleep_until(ticker.next(INTERVAL).max(Instant::now() + pause)).await;
        }
    }

    /// Stores the sessions, or at least the deletions. Returns how many bytes were written.
    ///
    /// # Errors
    /// If the file lacks a deletion.
    pub(crate) async fn save(self: &Arc<Self>) -> io::Result<u64> {
        let file = Arc::clone(self);
        let saved = spawn_blocking(move || file.save_now());
        saved.await.expect("writing a file does not panic")
    }

    /// Says why the sessions cannot be stored, if there are any.
    pub(crate) fn warning(&self) -> Option<String> {
        self.warning.lock().clone()
    }

    /// Whether the file is open, and its last write has succeeded. This does not wait for a write in progress.
    pub(crate) fn is_writable(&self) -> bool {
        let state = self.state.try_lock();
        state.is_none_or(|state| matches!(*state, State::Open(_))) && self.warning().is_none()
    }

    fn save_now(&self) -> io::Result<u64> {
        let mut state = self.state.lock();
        let opened = self.try_to_open(&mut state);
        match (&mut *state, opened) {
            (State::Open(file), _) => {
                let saved = file.save(&self.sessions);
                let warning = file
                    .failure
                    .clone()
                    .filter(|_| !self.sessions.all().is_empty());
                *self.warning.lock() = warning;
                saved
            }
            // A node that has the lock deletes from its file itself.
            (State::Waiting(folder), Err(error)) if error.kind() != io::ErrorKind::WouldBlock => {
                let own = node_folder(folder, &self.name);
                let has_file = own.is_ok_and(|own| own.join(FILE_NAME).exists());
                if has_file { Err(error) } else { Ok(0) }
            }
            _ => Ok(0),
        }
    }

    /// Stores the sessions for the last time, and lets another process have the file.
    pub(crate) async fn close(self: &Arc<Self>) {
        let file = Arc::clone(self);
        let closed = spawn_blocking(move || {
            // Without the lock, this would wait for it.
            if let State::Open(mut open) = mem::replace(&mut *file.state.lock(), State::Closed) {
                // It has logged the error.
                drop(open.save(&file.sessions));
            }
        });
        closed.await.expect("writing a file does not panic");
    }
}

impl OpenFile {
    fn open(folder: &Path, name: &Name) -> io::Result<Self> {
        let own = node_folder(folder, name)?;
        let lock = lock_folder(&own)?;
        Ok(Self {
            path: own.join(FILE_NAME),
            written: None,
            tombstones: String::new(),
            failure: None,
            _lock: lock,
        })
    }

    /// Reads the sessions. A file with something else is renamed. `None` if that is not possible.
    fn read(self, sessions: &ReplicatedStore) -> Option<Self> {
        let bytes = match fs::read(&self.path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Some(self),
            bytes => bytes,
        };
        let restored = bytes
            .map_err(Into::into)
            .and_then(|bytes| restore(&bytes, sessions));
        let Err(reason) = restored else {
            return Some(self);
        };
        let (path, aside) = (self.path.display(), self.path.with_extension("damaged"));
        if let Err(error) = fs::rename(&self.path, &aside) {
            log::warn!(
                "sessions are only in memory: cannot read all of {path}: {reason}; it cannot be renamed either: {error}; remove it and restart the node"
            );
            return None;
        }
        log::warn!(
            "cannot read all sessions in {path}: {reason}; the file is now {}: remove it if you do not need it",
            aside.display()
        );
        Some(self)
    }

    /// Replaces the file if a session has changed. If the disk is full, only what was deleted is removed from it.
    fn save(&mut self, sessions: &ReplicatedStore) -> io::Result<u64> {
        let revision = Some(sessions.revision());
        if revision == self.written {
            return Ok(0);
        }
        let tombstones = sessions.tombstones();
        let hash = tombstones.hash();
        let write = |file: &mut _| write(file, sessions, &tombstones);
        match text_file::replace_with(&self.path, write) {
            Ok(()) => (self.written, self.failure) = (revision, None),
            Err(error) => {
                let warning = text_file::write_warning("sessions", &self.path, &error);
                if self.failure.replace(warning).is_none() {
                    log::warn!(
                        "cannot store the sessions in {}: {error}; if all nodes stop, they are lost",
                        self.path.display()
                    );
                }
                if hash != self.tombstones && self.path.exists() {
                    delete_in_place(&self.path, tombstones)?;
                }
            }
        }
        self.tombstones = hash;
        Ok(fs::metadata(&self.path).map_or(0, |file| file.len()))
    }
}

fn write(
    file: &mut impl Write,
    sessions: &ReplicatedStore,
    deleted: &Tombstones,
) -> io::Result<()> {
    let header = Header {
        written_at: now(),
        deleted: deleted.clone(),
    };
    let sessions = sessions
        .all()
        .into_iter()
        .map(|(key, session)| SessionUpdate {
            session: key,
            known: Vec::new(),
            turns: session.turns,
        });
    write_lines(file, &header, sessions)?;
    spare_space::append(file)
}

/// Writes the header, and the turns that its tombstones leave. A deletion may not have reached the sessions in memory yet.
fn write_lines(
    file: &mut impl Write,
    header: &Header,
    sessions: impl Iterator<Item = SessionUpdate>,
) -> io::Result<()> {
    serde_json::to_writer(&mut *file, header)?;
    for mut stored in sessions {
        let deleted = last_deleted(&header.deleted, &stored.session, &stored.turns);
        stored.turns.remove_to(deleted);
        if !stored.turns.is_empty() {
            file.write_all(b"\n")?;
            serde_json::to_writer(&mut *file, &stored)?;
        }
    }
    Ok(())
}

/// Adds tombstones to the file and removes their turns, without using more of the disk. The sessions in memory may have grown, so the
/// file keeps its own.
fn delete_in_place(path: &Path, tombstones: Tombstones) -> io::Result<()> {
    let old = fs::read(path)?;
    let mut lines = old.split(|byte| *byte == b'\n');
    let mut header: Header = serde_json::from_slice(lines.next().unwrap_or_default())?;
    header.deleted.merge(tombstones);
    let sessions = lines.filter_map(|line| serde_json::from_slice(line).ok());
    let mut new = Vec::new();
    write_lines(&mut new, &header, sessions)?;
    spare_space::overwrite(path, &new)
}

/// Adds all sessions that can be read. Returns the first error.
fn restore(bytes: &[u8], sessions: &ReplicatedStore) -> Result<(), Box<dyn Error>> {
    let mut lines = bytes.split(|byte| *byte == b'\n');
    let header = lines.next().filter(|line| !line.is_empty());
    let header: Header = serde_json::from_slice(header.ok_or("it is empty")?)?;
    sessions.add_tombstones(header.deleted);
    let time_off = Duration::from_millis(now().saturating_sub(header.written_at));
    // The sessions of a machine whose clock is wrong for some seconds after the boot stay.
    let time_off = Some(time_off)
        .filter(|time| *time < LONGEST_OFF)
        .unwrap_or_default();
    let mut result = Ok(());
    for (line, number) in lines.zip(2..) {
        match serde_json::from_slice::<SessionUpdate>(line) {
            Ok(stored) => sessions.merge(&stored.session, stored.turns.older_by(time_off)),
            Err(error) => result = result.and(Err(format!("line {number}: {error}").into())),
        }
    }
    result
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::run::session_key::SessionKey;
    use crate::sessions::attempt::Attempt;
    use crate::sessions::turn_list::TurnList;
    use astromesh_core::config::settings::{Environment, Flags};
    use astromesh_core::deletion::tombstones::DataId;
    use tempfile::TempDir;

    const HOUR: u64 = 3_600_000;

    /// A node whose home folder is `home`.
    fn start(home: &Path, change: impl FnOnce(&mut Settings)) -> Arc<SessionFile> {
        let environment =
            Environment::empty().with_own_file(home.join(".astromesh").join("runtime.yaml"));
        let environment = environment.with("ASTROMESH_NODE_NAME", "../a b");
        let settings = Settings::load(&Flags::default(), &environment);
        let mut settings = settings.expect("a built-in profile");
        settings.limits.session_timeout = Duration::from_millis(HOUR);
        change(&mut settings);
        let sessions = ReplicatedStore::new(&settings.limits);
        Arc::new(SessionFile::open(&settings, &Arc::new(sessions)))
    }

    fn path(home: &Path) -> PathBuf {
        home.join(".astromesh/node-..%2Fa%20b/sessions.jsonl")
    }

    fn turns() -> TurnList {
        let turns = r#"{"removed":[0,0],"turns":[[[1,1],["1"]]]}"#;
        serde_json::from_str(turns).expect("a list")
    }

    fn line(id: &str, unused_ms: u64) -> String {
        format!(
            r#"{{"agent":"ana","id":"{id}","key":"{id}","known":[],"turns":{{"removed":[0,0],"turns":[[[1,1],["{id}"]]],"unused_ms":{unused_ms}}}}}"#
        )
    }

    /// The sessions of a node that starts with this file.
    fn read(home: &Path, text: &str, change: impl FnOnce(&mut Settings)) -> Vec<String> {
        drop(start(home, |_| ()));
        fs::write(path(home), text).expect("the folder is there");
        let sessions = start(home, change).sessions.all();
        sessions.into_iter().map(|(key, _)| key.id).collect()
    }

    #[tokio::test]
    async fn sessions_outlive_the_process() {
        let home = TempDir::new().expect("a folder");
        let before = start(home.path(), |_| ());
        let second = start(home.path(), |_| ());
        for node in [&before, &second] {
            node.sessions.merge(&SessionKey::of_client("s"), turns());
        }
        second.close().await;
        assert!(!path(home.path()).exists(), "one file has one owner");
        before.close().await;
        #[cfg(unix)]
        {
            use std::os::unix::fs::PermissionsExt;
            let file = fs::metadata(path(home.path())).expect("it is written");
            assert_eq!(file.permissions().mode() & 0o777, 0o600);
        }
        let after = start(home.path(), |_| ());
        assert_eq!(
            after
                .sessions
                .turns(&SessionKey::of_client("s"))
                .turns()
                .count(),
            1
        );
    }

    #[tokio::test]
    async fn tombstones_outlive_the_sessions() {
        let home = TempDir::new().expect("a folder");
        let gateway = |settings: &mut Settings| settings.services.clear();
        let node = start(home.path(), gateway);
        let tombstones = Tombstones::default().next(DataId::of_session("ana", "s"));
        node.sessions.add_tombstones(tombstones.clone());
        node.close().await;
        drop(node);
        let node = start(home.path(), gateway);
        assert_eq!(node.sessions.tombstones(), tombstones);
        node.sessions.merge(&SessionKey::of_client("s"), turns());
        assert!(node.sessions.all().is_empty(), "another node was off");
    }

    fn ids(node: &SessionFile) -> Vec<String> {
        let sessions = node.sessions.all().into_iter();
        let mut ids: Vec<_> = sessions.map(|(key, _)| key.id).collect();
        ids.sort();
        ids
    }

    async fn delete(node: &Arc<SessionFile>, session: &str) -> io::Result<u64> {
        let data = DataId::of_session("ana", session);
        let tombstone = node.sessions.tombstones().next(data);
        node.sessions.add_tombstones(tombstone.clone());
        node.sessions.remove_deleted(&tombstone).await;
        node.save().await
    }

    /// No file can be replaced any more, as on a full disk: the name of the new one is taken.
    fn fill_disk(home: &Path) {
        let next = path(home).with_extension("next");
        fs::create_dir_all(next.join("taken")).expect("it is made");
    }

    #[tokio::test]
    async fn a_deletion_needs_no_free_space() {
        let home = TempDir::new().expect("a folder");
        let node = start(home.path(), |_| ());
        for id in ["secret", "kept"] {
            node.sessions.merge(&SessionKey::of_client(id), turns());
        }
        node.save().await.expect("there is room");
        fill_disk(home.path());
        for number in 0..1_000 {
            let key = SessionKey::of_client(&number.to_string());
            node.sessions.merge(&key, turns());
        }
        for id in ["secret", "elsewhere"] {
            delete(&node, id).await.expect("it is deleted in place");
        }
        let text = fs::read_to_string(path(home.path())).expect("it is there");
        assert!(!text.contains("secret"), "{text}");
        drop(node);

        let node = start(home.path(), |_| ());
        node.sessions
            .merge(&SessionKey::of_client("elsewhere"), turns());
        assert_eq!(ids(&node), ["kept"]);
    }

    #[tokio::test]
    async fn a_deletion_that_is_not_stored_is_an_error() {
        let home = TempDir::new().expect("a folder");
        let node = start(home.path(), |_| ());
        node.save().await.expect("there is room");
        fill_disk(home.path());
        for number in 0..1_000 {
            let data = DataId::of_session("ana", &number.to_string());
            node.sessions
                .add_tombstones(Tombstones::default().next(data));
        }
        let error = delete(&node, "s").await.expect_err("no room is left");
        assert_eq!(error.kind(), io::ErrorKind::StorageFull);
        fs::remove_dir_all(path(home.path()).with_extension("next")).expect("it is there");
        node.save().await.expect("there is room again");
    }

    #[tokio::test]
    async fn a_node_takes_the_file_over_from_its_predecessor() {
        let home = TempDir::new().expect("a folder");
        let old = start(home.path(), |_| ());
        let new = start(home.path(), |_| ());
        for (node, id) in [(&old, "before"), (&old, "secret"), (&new, "after")] {
            node.sessions.merge(&SessionKey::of_client(id), turns());
        }
        delete(&new, "secret").await.expect("it is in memory");
        old.close().await;
        new.save().await.expect("the lock is free");
        assert_eq!(ids(&new), ["after", "before"]);
        drop(new);
        assert_eq!(ids(&start(home.path(), |_| ())), ["after", "before"]);
    }

    #[test]
    fn a_released_file_has_the_attempts_of_its_turns() {
        let path = concat!(
            env!("CARGO_MANIFEST_DIR"),
            "/../../tests/released/0.1.7/node/sessions.jsonl"
        );
        let sample = text_file::read(path.as_ref()).expect("the sample exists");
        let line = sample.lines().nth(1).expect("a session");
        let stored: SessionUpdate = serde_json::from_str(line).expect("it opens");
        let sessions = ReplicatedStore::new(&Default::default());
        sessions.merge(&stored.session, stored.turns);
        let turns = sessions.turns(&stored.session).stored_turns();
        let attempts: Vec<_> = turns.iter().map(|turn| turn.attempt).collect();
        assert_eq!(
            attempts,
            [
                Some(Attempt::new("a", false)),
                Some(Attempt::new("b", true))
            ]
        );
    }

    #[test]
    fn the_limits_hold_for_a_file() {
        let home = TempDir::new().expect("a folder");
        let header = |off| format!(r#"{{"written_at":{}}}"#, now() - off);
        let (old, new) = (line("old", HOUR / 2), line("new", 0));
        let text = |off| [header(off), old.clone(), new.clone()].join("\n");
        let home = home.path();
        assert_eq!(read(home, &text(0), |_| ()), ["old", "new"]);
        let few = |settings: &mut Settings| settings.limits.sessions = 1;
        assert_eq!(read(home, &text(0), few), ["new"]);
        // The time in which the node was off counts.
        assert_eq!(read(home, &text(HOUR * 3 / 4), |_| ()), ["new"]);
        assert!(read(home, &text(HOUR), |_| ()).is_empty());
        let years = 9 * 365 * 24 * HOUR;
        assert_eq!(
            read(home, &text(years), |_| ()).len(),
            2,
            "a wrong clock deletes nothing"
        );
    }

    #[tokio::test]
    async fn a_damaged_file_is_kept_and_does_not_prevent_the_start() {
        let header = r#"{"written_at":0}"#;
        let half = &line("x", 0)[..40];
        let good = format!("{{\"written_at\":{}}}\n{half}\n{}", now(), line("s", 0));
        let wrong_name = format!("{header}\n{}", line("s", 0).replace("ana", "a b"));
        let endless = format!("{{\"written_at\":{}}}\n{}", u64::MAX, line("s", u64::MAX));
        for (text, kept) in [("", 0), ("\0\n[]", 0), (&good, 1), (&wrong_name, 0)] {
            let home = TempDir::new().expect("a folder");
            assert_eq!(read(home.path(), text, |_| ()).len(), kept, "{text}");
            let aside = path(home.path()).with_extension("damaged");
            assert_eq!(fs::read_to_string(aside).expect("it is renamed"), text);
            let node = start(home.path(), |_| ());
            node.sessions.merge(&SessionKey::of_client("s"), turns());
            node.close().await;
            assert!(path(home.path()).exists(), "the node stores sessions again");
        }
        let home = TempDir::new().expect("a folder");
        assert!(read(home.path(), &endless, |_| ()).is_empty());
    }

    #[test]
    fn without_a_home_folder_sessions_are_in_memory() {
        let home = TempDir::new().expect("a folder");
        let missing = home.path().join("missing");
        assert!(
            start(&missing, |_| ())
                .save_now()
                .is_ok_and(|bytes| bytes == 0)
        );
        assert!(!missing.exists());
    }
}
