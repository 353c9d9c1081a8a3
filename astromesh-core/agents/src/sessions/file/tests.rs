use super::format::now;
use super::*;
use crate::run::history_message::HistoryMessage;
use crate::run::session_key::SessionKey;
use crate::sessions::attempt::Attempt;
use crate::sessions::member_message::SessionUpdate;
use crate::sessions::turn_list::TurnList;
use astromesh_core::config::settings::{Environment, Flags, HttpLimits, Settings};
use astromesh_core::deletion::tombstones::{DataId, Tombstones};
use astromesh_core::storage::simulation::{Fault, Files, SimulatedFolder, has_text};
use astromesh_core::text::text_file;
use futures_util::FutureExt;
use maia::store::Operation;
use std::fs;
use std::path::Path;
use std::sync::mpsc;
use tempfile::TempDir;
use tokio::time::advance;
use wait::eventually;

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
    let folder = Arc::new(NodeFolder::open(&settings).expect("it has a name"));
    Arc::new(SessionFile::open(&folder, &Arc::new(sessions)))
}

impl SessionFile {
    async fn stop(self: &Arc<Self>) {
        self.close().await;
        self.folder.close();
    }

    fn warning(&self) -> Option<String> {
        self.folder.problems().write_warnings().pop()
    }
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
    sessions
        .into_iter()
        .map(|(key, _)| key.id.clone())
        .collect()
}

#[tokio::test]
async fn sessions_outlive_the_process() {
    let home = TempDir::new().expect("a folder");
    let before = start(home.path(), |_| ());
    let second = start(home.path(), |_| ());
    for node in [&before, &second] {
        node.sessions.merge(&SessionKey::of_client("s"), turns());
    }
    second.stop().await;
    let text = fs::read_to_string(path(home.path())).expect("it is there");
    assert!(!text.contains("ana"), "one file has one owner");
    before.stop().await;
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
    node.sessions.deletions.add(tombstones.clone());
    node.stop().await;
    drop(node);
    let node = start(home.path(), gateway);
    assert_eq!(node.sessions.deletions.all(), tombstones);
    node.sessions.merge(&SessionKey::of_client("s"), turns());
    assert!(node.sessions.all().is_empty(), "another node was off");
}

fn ids(node: &SessionFile) -> Vec<String> {
    let sessions = node.sessions.all().into_iter();
    let mut ids: Vec<_> = sessions.map(|(key, _)| key.id.clone()).collect();
    ids.sort();
    ids
}

async fn delete(node: &Arc<SessionFile>, session: &str) -> io::Result<()> {
    let data = DataId::of_session("ana", session);
    let tombstone = node.sessions.deletions.all().next(data);
    node.sessions.deletions.add(tombstone.clone());
    node.sessions.remove_deleted(&tombstone);
    node.save().await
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
    old.stop().await;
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

#[tokio::test]
async fn the_limits_hold_for_a_file() {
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
        node.stop().await;
        assert!(path(home.path()).exists(), "the node stores sessions again");
    }
    let home = TempDir::new().expect("a folder");
    assert!(read(home.path(), &endless, |_| ()).is_empty());
}

#[tokio::test]
async fn without_a_home_folder_sessions_are_in_memory() {
    let home = TempDir::new().expect("a folder");
    let missing = home.path().join("missing");
    let node = start(&missing, |_| ());
    node.save().await.expect("there is nothing to delete");
    assert!(!missing.exists());
}

#[tokio::test]
async fn a_session_is_as_old_as_its_last_line() {
    let home = TempDir::new().expect("a folder");
    let later = line("s", 0).replace("[1,1]", "[2,1]");
    let later = later.replacen('{', &format!(r#"{{"written_at":{},"#, now()), 1);
    let header = format!(r#"{{"written_at":{}}}"#, now() - 2 * HOUR);
    let text = [header, line("s", 0), line("expired", 0), later].join("\n");
    assert_eq!(read(home.path(), &text, |_| ()), ["s"]);
    let turns = start(home.path(), |_| ())
        .sessions
        .turns(&SessionKey::of_client("s"));
    assert_eq!(turns.ids().count(), 2);
}

/// A node whose folder is simulated.
fn start_in(folder: &SimulatedFolder, limits: &HttpLimits) -> Arc<SessionFile> {
    let folder = Arc::new(NodeFolder::simulated(folder.shared()));
    let sessions = Arc::new(ReplicatedStore::new(limits));
    Arc::new(SessionFile::open(&folder, &sessions))
}

fn simulated_node() -> (SimulatedFolder, Arc<SessionFile>) {
    let folder = SimulatedFolder::new(Files::new(), Fault::None);
    let node = start_in(&folder, &HttpLimits::default());
    (folder, node)
}

async fn add_turn(node: &Arc<SessionFile>, session: &str, text: &str) {
    let (key, turn) = (
        SessionKey::of_client(session),
        vec![HistoryMessage::new(&text)],
    );
    node.sessions.push(&key, &"eve".into(), turn, None, None);
    node.append().await;
}

fn keep(node: &Arc<SessionFile>) {
    let ticker = Ticker::new(&"desk".parse().expect("an id"));
    tokio::spawn(Arc::clone(node).keep(ticker));
}

#[tokio::test(start_paused = true)]
async fn a_full_disk_fails_no_turn_and_gets_them_when_it_has_room() {
    let (folder, node) = simulated_node();
    keep(&node);
    folder.set_fault(Fault::FullFrom(0));
    add_turn(&node, "s", "Lisbon").await;
    let warning = node.warning().expect("the disk is full");
    assert!(
        warning.contains("new turns are only in memory"),
        "{warning}"
    );
    assert!(!node.is_writable());
    tokio::time::sleep(100 * SYNC_INTERVAL).await;
    folder.set_fault(Fault::None);
    tokio::time::sleep(SYNC_INTERVAL).await;
    assert!(has_text(&folder.files(), "Lisbon"));
    assert!(folder.moments()[folder.time()].is_durable());
    assert_eq!(node.warning(), None);
}

#[tokio::test(start_paused = true)]
async fn a_frozen_disk_delays_one_answer_by_the_timeout() {
    let (folder, node) = simulated_node();
    let (thaw, frozen) = mpsc::channel::<()>();
    folder.before_next(Operation::Write, move || assert!(frozen.recv().is_err()));
    let mut first = pin!(add_turn(&node, "s", "Lisbon"));
    assert_eq!((&mut first).now_or_never(), None);
    advance(WRITE_TIMEOUT).await;
    first.await;
    assert_eq!(add_turn(&node, "s", "Porto").now_or_never(), Some(()));
    let warning = node.warning().expect("the disk hangs");
    assert!(
        warning.contains("does not respond in time, so new turns are only in memory"),
        "{warning}"
    );

    drop(thaw);
    keep(&node);
    eventually("the warning ends", || node.warning().is_none()).await;
    assert!(has_text(&folder.files(), "Porto"));
}

#[tokio::test(start_paused = true)]
async fn a_sync_that_hangs_delays_no_turn_and_is_reported() {
    let (folder, node) = simulated_node();
    add_turn(&node, "s", "Lisbon").await;
    let ((thaw, frozen), (begun, has_begun)) =
        (mpsc::channel::<()>(), tokio::sync::oneshot::channel::<()>());
    folder.before_next(Operation::Sync, move || {
        drop(begun);
        assert!(frozen.recv().is_err());
    });
    keep(&node);
    assert!(has_begun.await.is_err());
    add_turn(&node, "s", "Porto").await;
    assert!(has_text(&folder.files(), "Porto"));
    assert_eq!(node.warning(), None);
    advance(SYNC_TIMEOUT).await;
    while node.warning().is_none() {
        tokio::task::yield_now().await;
    }
    drop(thaw);
    eventually("the warning ends", || node.warning().is_none()).await;
}

#[tokio::test(start_paused = true)]
async fn a_deletion_that_is_not_stored_is_an_error() {
    let (folder, node) = simulated_node();
    add_turn(&node, "s", "Lisbon").await;
    folder.set_fault(Fault::FullFrom(0));
    let sessions = (0..1_000).map(|number| DataId::of_session("ana", &number.to_string()));
    let tombstones = sessions.map(|data| Tombstones::default().next(data));
    node.sessions.deletions.add(tombstones.collect());
    let error = delete(&node, "s").await.expect_err("no room is left");
    assert_eq!(error.kind(), io::ErrorKind::StorageFull);
    assert!(!has_text(&folder.files(), "Lisbon"));
    folder.set_fault(Fault::None);
    node.save().await.expect("there is room again");
    let next = start_in(&folder, &HttpLimits::default());
    assert_eq!(next.sessions.deletions.all(), node.sessions.deletions.all());
}

#[tokio::test(start_paused = true)]
async fn the_file_grows_by_each_turn_until_half_of_it_is_erased() {
    let home = TempDir::new().expect("a folder");
    let node = start(home.path(), |settings| settings.limits.sessions = 20);
    keep(&node);
    let length = || fs::metadata(path(home.path())).expect("it is there").len();
    let mut longest = 0;
    for number in 0..100 {
        let before = length();
        add_turn(&node, &number.to_string(), &"x".repeat(100_000)).await;
        assert!(
            (100_000..100_300).contains(&(length() - before)),
            "{number}"
        );
        longest = longest.max(length());
        tokio::time::sleep(SYNC_INTERVAL + Duration::from_millis(1)).await;
    }
    assert!((4_000_000..4_300_000).contains(&longest), "{longest}");
}

#[tokio::test(start_paused = true)]
async fn deletions_free_a_full_disk_wherever_their_lines_are() {
    const TURN_BYTES: usize = 150_000;
    let oldest = |number| number < 8;
    for is_deleted in [oldest, |number| number >= 4, |number| number % 3 > 0] {
        let (folder, node) = simulated_node();
        for number in 0..12 {
            add_turn(&node, &number.to_string(), &"x".repeat(TURN_BYTES)).await;
        }
        folder.set_fault(Fault::FullFrom(0));
        keep(&node);
        for number in (0..12).filter(|number| is_deleted(*number)) {
            let deleted = delete(&node, &number.to_string()).await;
            deleted.expect("it needs no room");
        }
        tokio::time::sleep(2 * SYNC_INTERVAL).await;
        let length = folder.files()[FILE_NAME].len();
        // One deletion may have come after the shrink.
        assert!(length < 6 * TURN_BYTES, "{length}");
        let next = SimulatedFolder::new(folder.files(), Fault::None);
        assert_eq!(ids(&start_in(&next, &HttpLimits::default())), ids(&node));
        assert_eq!(ids(&node).len(), 4);
    }
}

#[tokio::test]
async fn a_file_that_another_program_removes_or_empties_is_written_again() {
    for change in [fs::remove_file::<PathBuf>, |path| fs::write(path, "")] {
        let home = TempDir::new().expect("a folder");
        let node = start(home.path(), |_| ());
        add_turn(&node, "before", "Lisbon").await;
        change(path(home.path())).expect("it is there");
        add_turn(&node, "after", "Porto").await;
        node.save().await.expect("there is room");
        drop(node);
        assert_eq!(ids(&start(home.path(), |_| ())), ["after", "before"]);
    }
}

#[tokio::test(start_paused = true)]
async fn a_stop_writes_the_file_again_only_if_it_has_failed_or_has_wrong_times() {
    for (has_failed, is_clock_set) in [(false, false), (true, false), (false, true)] {
        let (folder, node) = simulated_node();
        for text in ["Lisbon", "Porto"] {
            add_turn(&node, "s", text).await;
        }
        if has_failed {
            folder.set_fault(Fault::ErrorAt(folder.operations()));
        }
        if is_clock_set {
            // The time of day does not follow.
            advance(Duration::from_secs(700)).await;
        }
        node.stop().await;
        let file = String::from_utf8_lossy(&folder.files()[FILE_NAME]).into_owned();
        let lines = if has_failed || is_clock_set { 1 } else { 2 };
        assert_eq!(file.matches("\n{\"agent\"").count(), lines, "{file:.900}");
        assert!(file.contains("Lisbon") && file.contains("Porto"));
    }
}

/// The session in memory no longer names the client, and the full disk has kept the line from being replaced.
#[tokio::test]
async fn a_deletion_erases_the_turns_that_only_the_file_still_has() {
    let folder = SimulatedFolder::new(Files::new(), Fault::None);
    let limits = HttpLimits {
        session_messages: 1,
        ..HttpLimits::default()
    };
    let node = start_in(&folder, &limits);
    add_turn(&node, "s", "my diagnosis").await;
    folder.set_fault(Fault::FullFrom(0));
    let (key, turn) = (SessionKey::of_client("s"), vec![HistoryMessage::new(&"hi")]);
    node.sessions.push(&key, &"ben".into(), turn, None, None);
    node.save().await.expect("nothing is deleted");
    assert!(has_text(&folder.files(), "my diagnosis"));

    let tombstone = Tombstones::default().next(DataId::of_client(&"eve".into()));
    node.sessions.deletions.add(tombstone.clone());
    assert_eq!(node.sessions.remove_deleted(&tombstone), 0);
    node.save().await.expect("it needs no room");
    assert!(!has_text(&folder.files(), "my diagnosis"));
}
