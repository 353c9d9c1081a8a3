//! Turns, deletions and compactions, with a full disk or an error at each operation, and then a kill or a power failure at each moment.

use super::format::now;
use super::writer::{FILE_NAME, Writer};
use crate::run::history_message::HistoryMessage;
use crate::run::session_key::SessionKey;
use crate::sessions::replicated_store::ReplicatedStore;
use crate::sessions::turn_list::TurnId;
use astromesh_core::config::settings::HttpLimits;
use astromesh_core::deletion::tombstones::DataId;
use astromesh_core::storage::Problems;
use astromesh_core::storage::simulation::{Fault, Files, SimulatedFolder, has_text};
use futures_util::FutureExt;
use maia::Rng;
use maia::store::Operation;
use std::sync::{Arc, mpsc};
use wait::{sample, search_size};

const DAMAGED_NAME: &str = "sessions.damaged";

/// A session keeps this many turns.
const KEPT_TURNS: usize = 2;

#[derive(Clone, Copy, Debug)]
enum Step {
    /// A turn in this session, whose only client has the same name.
    Turn(&'static str),
    /// What a node does each second.
    Sync,
    Delete(&'static str),
    Forget(&'static str),
    Evict(&'static str),
    /// A compaction, and a turn in this session while the new file is synced.
    Compact(&'static str),
    /// The last lines move into erased places.
    Shrink,
    /// A kill and a start.
    Restart,
    /// The disk has room again.
    Room,
}

use Step::*;

/// What the clients know of a turn. All times are moments of the disk.
#[derive(Debug)]
struct KnownTurn {
    session: &'static str,
    text: String,
    /// When the node had it in its file, as far as it said.
    stored: Option<usize>,
    synced: Option<usize>,
    /// When its deletion or eviction began, or a restart lost it because it was only in memory.
    released: Option<usize>,
    deleted: Option<usize>,
}

impl KnownTurn {
    fn new(session: &'static str, text: String) -> Self {
        Self {
            session,
            text,
            stored: None,
            synced: None,
            released: None,
            deleted: None,
        }
    }
}

struct Node {
    store: Arc<ReplicatedStore>,
    writer: Writer,
}

impl Node {
    fn start(folder: &SimulatedFolder) -> Arc<Self> {
        let store = Arc::new(ReplicatedStore::new(&HttpLimits {
            session_messages: KEPT_TURNS,
            ..HttpLimits::default()
        }));
        let writer = Writer::open(folder.shared(), &store, &Problems::default());
        let writer = writer.expect("the file is usable");
        Arc::new(Self { store, writer })
    }

    fn turn(&self, session: &str, text: &str) {
        let (key, turn) = (
            SessionKey::of_client(session),
            vec![HistoryMessage::new(&text)],
        );
        self.store.push(&key, &session.into(), turn, None, None);
        self.writer.append();
    }

    /// Returns whether the node confirms it.
    fn delete(&self, data: impl IntoIterator<Item = DataId>) -> bool {
        for data in data {
            let new = self
                .store
                .deletions
                .add(self.store.deletions.all().next(data));
            self.store.remove_deleted(&new);
        }
        self.writer.save().is_ok()
    }

    fn texts(&self, session: &str) -> Vec<String> {
        let turns = self.store.turns(&SessionKey::of_client(session));
        turns
            .turns()
            .flatten()
            .filter_map(HistoryMessage::parse)
            .collect()
    }
}

/// A text that is longer than a page. It repeats its mark, so that a search finds each remaining part.
fn text(session: &str, number: usize) -> String {
    format!("{number}{}", mark(session, number).repeat(8))
}

fn mark(session: &str, number: usize) -> String {
    format!("<{session}{number}ä>")
}

/// A file of release 0.1.12 with the sessions `a` and `b`, and its turns.
fn earlier_file() -> (Files, Vec<KnownTurn>) {
    let (mut file, mut turns) = (format!(r#"{{"written_at":{}}}"#, now()), Vec::new());
    for session in ["a", "b"] {
        let texts = [0, 1].map(|more| text(session, turns.len() + more));
        file += &format!(
            "\n{{\"agent\":\"ana\",\"id\":\"{session}\",\"key\":\"{session}\",\"known\":[],\"turns\":{{\"removed\":[0,0],\
             \"turns\":[[[1,7],[\"{}\"]],[[2,7],[\"{}\"]]],\"unused_ms\":0,\"clients\":[[\"{session}\",[2,7]]]}}}}",
            texts[0], texts[1]
        );
        turns.extend(texts.map(|text| KnownTurn {
            stored: Some(0),
            synced: Some(0),
            ..KnownTurn::new(session, text)
        }));
    }
    file += &" ".repeat(1_024);
    ([(FILE_NAME.to_owned(), file.into_bytes())].into(), turns)
}

/// Runs the steps, and checks what the running node says.
fn run(
    steps: &[Step],
    (files, mut turns): (Files, Vec<KnownTurn>),
    fault: Fault,
) -> (SimulatedFolder, Vec<KnownTurn>) {
    let folder = SimulatedFolder::new(files, fault);
    let mut node = Node::start(&folder);
    let mut has_room = fault == Fault::None;
    for step in steps {
        let (begin, mut is_synced) = (folder.time(), false);
        let mut release = |session: Option<&str>| {
            let is_released =
                |turn: &KnownTurn| session.map_or(turn.stored.is_none(), |it| it == turn.session);
            for turn in turns.iter_mut().filter(|turn| is_released(turn)) {
                turn.released.get_or_insert(begin);
            }
        };
        match *step {
            Turn(session) => {
                let text = text(session, turns.len());
                node.turn(session, &text);
                turns.push(KnownTurn::new(session, text));
            }
            Sync => is_synced = node.writer.save().is_ok(),
            Compact(session) => {
                let (text, (sender, answered)) = (text(session, turns.len()), mpsc::channel());
                let (own, disk) = (Arc::clone(&node), folder.clone());
                folder.before_next(Operation::Sync, move || {
                    own.turn(session, &text);
                    let stored = (!own.writer.lacks_turns()).then(|| disk.time());
                    drop(sender.send(KnownTurn {
                        stored,
                        ..KnownTurn::new(session, text)
                    }));
                });
                is_synced = node.writer.compact().is_ok();
                folder.before_next(Operation::Sync, || ());
                turns.extend(answered.try_recv());
            }
            Shrink => is_synced = node.writer.shrink().is_ok(),
            Evict(session) => {
                release(Some(session));
                let key = SessionKey::of_client(session);
                node.store.remove(&key, TurnId::default()).now_or_never();
            }
            Delete(session) | Forget(session) => {
                release(Some(session));
                is_synced = node.delete([match step {
                    Delete(_) => DataId::of_session("ana", session),
                    _ => DataId::of_client(&session.into()),
                }]);
                assert!(
                    is_synced || matches!(fault, Fault::ErrorAt(_)),
                    "{step:?} fails with {fault:?}"
                );
                let files = folder.files();
                for (number, turn) in turns.iter_mut().enumerate() {
                    if is_synced && turn.session == session {
                        assert!(
                            !has_text(&files, &mark(session, number)),
                            "{step:?} leaves text with {fault:?}"
                        );
                        turn.deleted.get_or_insert(folder.time());
                    }
                }
            }
            Restart => {
                release(None);
                node = Node::start(&folder);
            }
            Room => {
                folder.set_fault(Fault::None);
                // The first one may have to erase half a line.
                is_synced = node.writer.save().and_then(|()| node.writer.save()).is_ok();
                has_room = true;
            }
        }
        assert!(
            !has_room || !node.writer.lacks_turns(),
            "{step:?} with {fault:?}"
        );
        if node.writer.lacks_turns() {
            let warning = node.writer.problem().unwrap_or_default();
            assert!(warning.contains("only in memory"), "{warning}");
            continue;
        }
        for turn in turns.iter_mut().filter(|turn| turn.released.is_none()) {
            turn.stored.get_or_insert(folder.time());
            if is_synced {
                turn.synced.get_or_insert(folder.time());
            }
        }
    }
    (folder, turns)
}

/// Starts a node with the files of a crash at `time`. `kept_from` says from when a turn must outlast that crash.
fn check(
    files: Files,
    turns: &[KnownTurn],
    time: usize,
    kept_from: fn(&KnownTurn) -> Option<usize>,
    case: &str,
) {
    let has_file = files.contains_key(FILE_NAME);
    // Nothing of this needs room.
    let folder = SimulatedFolder::new(files, Fault::FullFrom(0));
    let node = Node::start(&folder);
    assert!(
        !folder.files().contains_key(DAMAGED_NAME),
        "{case}: the file is damaged"
    );
    let has_passed = |moment: Option<usize>| moment.is_some_and(|moment| moment <= time);
    for (number, turn) in turns.iter().enumerate() {
        let texts = node.texts(turn.session);
        let count = texts.iter().filter(|text| **text == turn.text).count();
        let later = turns[number + 1..]
            .iter()
            .filter(|it| it.session == turn.session);
        let is_trimmed = later
            .skip(KEPT_TURNS - 1)
            .any(|later| texts.contains(&later.text));
        if has_passed(turn.deleted) {
            assert_eq!(count, 0, "{case}: the deleted turn {number} is back");
            assert!(
                !has_file || !node.store.deletions.all().is_empty(),
                "{case}: the tombstone is lost"
            );
        } else if has_passed(kept_from(turn)) && !has_passed(turn.released) && !is_trimmed {
            assert_eq!(count, 1, "{case}: turn {number} is lost");
        }
    }
    let sessions = ["a", "b", "c"].map(|session| DataId::of_session("ana", session));
    assert!(node.delete(sessions), "{case}: a deletion fails");
    assert!(
        !has_text(&folder.files(), "ä>"),
        "{case}: a deletion leaves text"
    );

    // The crash has left nothing that spoils later lines.
    folder.set_fault(Fault::None);
    if !has_file {
        node.writer.save().expect("the disk has room");
    }
    node.turn("a", "later");
    assert_eq!(Node::start(&folder).texts("a"), ["later"], "{case}");
    assert!(
        !folder.files().contains_key(DAMAGED_NAME),
        "{case}: the file is damaged later"
    );
}

fn sweep(steps: &[Step], start: fn() -> (Files, Vec<KnownTurn>)) {
    let operations = run(steps, start(), Fault::None).0.operations();
    let mut rng = Rng::from_seed(1);
    for fault in Fault::all(operations) {
        let (folder, turns) = run(steps, start(), fault);
        let moments = folder.moments().into_iter().enumerate();
        let (one_in, failures) = match fault {
            Fault::None => (1, search_size(6, 100)),
            _ => (16, search_size(1, 3)),
        };
        for (time, moment) in sample(moments.skip(rng.below(search_size(one_in, 1))), one_in) {
            let case = format!("{fault:?}, moment {time}");
            check(
                moment.after_kill(),
                &turns,
                time,
                |turn| turn.stored,
                &format!("{case}, kill"),
            );
            for _ in (0..failures).filter(|_| !moment.is_durable()) {
                let files = moment.after_power_failure(&mut rng);
                check(
                    files,
                    &turns,
                    time,
                    |turn| turn.synced,
                    &format!("{case}, power failure"),
                );
            }
        }
    }
}

#[test]
fn a_new_node_keeps_its_turns_and_its_deletions() {
    let steps = [
        Turn("a"),
        Turn("b"),
        Sync,
        Turn("a"),
        Turn("a"),
        Turn("c"),
        Delete("b"),
        Turn("b"),
        Restart,
        Forget("a"),
        Room,
        Turn("c"),
    ];
    sweep(&steps, Default::default);
}

#[test]
fn a_file_of_an_earlier_release_loses_only_what_is_trimmed_or_deleted() {
    let steps = [
        Turn("a"),
        Sync,
        Turn("b"),
        Turn("c"),
        Forget("b"),
        Delete("c"),
        Room,
        Turn("a"),
        Sync,
    ];
    sweep(&steps, earlier_file);
}

#[test]
fn a_compaction_loses_no_turn_and_keeps_no_deleted_text() {
    let steps = [
        Turn("c"),
        Compact("a"),
        Delete("b"),
        Turn("c"),
        Compact("c"),
        Restart,
        Turn("b"),
        Delete("a"),
        Room,
    ];
    sweep(&steps, earlier_file);
}

#[test]
fn a_session_that_begins_again_is_not_merged_with_its_evicted_lines() {
    let steps = [
        Turn("c"),
        Turn("a"),
        Sync,
        Evict("a"),
        Turn("a"),
        Evict("c"),
        Turn("c"),
        Sync,
        Delete("a"),
        Room,
    ];
    sweep(&steps, earlier_file);
}

#[test]
fn a_shrink_loses_no_turn_and_keeps_no_deleted_text() {
    let steps = [
        Turn("c"),
        Turn("b"),
        Turn("c"),
        Delete("a"),
        Evict("c"),
        Turn("c"),
        Shrink,
        Turn("a"),
        Restart,
        Forget("b"),
        Shrink,
        Delete("c"),
        Room,
        Turn("b"),
    ];
    sweep(&steps, earlier_file);
}
