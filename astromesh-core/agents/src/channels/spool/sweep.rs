//! Messages with a full disk or an error at each operation, and then a kill or a power failure at each moment.

use super::*;
use astromesh_core::api::RunRequest;
use astromesh_core::deletion::tombstones::DataId;
use astromesh_core::storage::simulation::{Fault, Files, SimulatedFolder, has_text};
use futures_util::FutureExt;
use maia::Rng;
use maia::store::Operation;
use wait::search_size;

#[derive(Clone, Copy, Debug)]
enum Step {
    /// Messages arrive together. The number of a message is its place among all.
    Accept(usize),
    Resume(usize),
    /// Its answer waits for the callback.
    Keep(usize),
    Deliver(usize),
    Delete(usize),
    /// The disk has room again.
    Room,
}

use Step::*;

const STEPS: [Step; 11] = [
    Accept(1),
    Accept(2),
    Resume(0),
    Keep(0),
    Deliver(1),
    Accept(1),
    Keep(2),
    Delete(2),
    Deliver(0),
    Room,
    Accept(1),
];

/// What the sender and the callback know of a message. All times are moments of the disk.
#[derive(Debug)]
struct KnownMessage {
    message: Arc<Message>,
    /// When it was acknowledged, or the warning about the disk ended.
    stored: Option<usize>,
    resumed: Option<usize>,
    kept: Option<usize>,
    /// When its answer was delivered, or its deletion began.
    released: Option<usize>,
    /// When the node had stored that.
    removed: Option<usize>,
}

fn data(number: usize) -> DataId {
    DataId::of_session("ana", &number.to_string())
}

fn message(number: usize) -> KnownMessage {
    let message = Message {
        channel: "chat".to_owned(),
        agent: "ana".to_owned(),
        id: number.to_string(),
        reply_to: None,
        run: RunRequest {
            query: format!("<{number}>").repeat(40),
            session_id: None,
            context: None,
            stream: false,
        },
        // In another order than the messages.
        run_id: (9 - number).to_string(),
        headers: Default::default(),
        accepted_at: 0,
        data: vec![data(number)],
        last_tombstone: 0,
    };
    KnownMessage {
        message: Arc::new(message),
        stored: None,
        resumed: None,
        kept: None,
        released: None,
        removed: None,
    }
}

fn start(folder: &SimulatedFolder) -> (Arc<Spool>, Vec<Entry>) {
    let spool = Arc::new(Spool::default());
    let left = spool.open(&folder.shared(), &Arc::default());
    (spool, left)
}

impl Spool {
    fn warning(&self) -> Option<String> {
        self.disk.get()?.problems.write_warnings().pop()
    }
}

async fn run(fault: Fault) -> (SimulatedFolder, Vec<KnownMessage>) {
    let folder = SimulatedFolder::new(Files::new(), fault);
    let (spool, _) = start(&folder);
    // The numbers in the names get another digit.
    spool.last_number.store(8, Ordering::Relaxed);
    let (mut known, mut has_room) = (Vec::<KnownMessage>::new(), fault == Fault::None);
    for step in STEPS {
        match step {
            Accept(count) => {
                for _ in 0..count {
                    let new = message(known.len());
                    spool.add(&new.message);
                    known.push(new);
                }
            }
            Resume(number) => spool.set_stage(&known[number].message, Stage::Resumed),
            Keep(number) => {
                let answer = Answer::parse(format!(r#"["<{number}>"]"#).as_bytes());
                spool.set_answer(&known[number].message, &answer.expect("it is JSON"));
            }
            Deliver(number) => {
                known[number].released = Some(folder.time());
                spool.remove(&known[number].message);
            }
            Delete(number) => {
                known[number].released = Some(folder.time());
                spool.remove_deleted(&Tombstones::default().next(data(number)));
                assert!(!spool.contains(&known[number].message));
                match spool.remove_files().await {
                    Ok(()) => assert!(
                        !has_text(&folder.files(), &format!("<{number}>")),
                        "{fault:?}"
                    ),
                    Err(error) => assert!(matches!(fault, Fault::ErrorAt(_)), "{fault:?}: {error}"),
                }
            }
            Room => {
                folder.set_fault(Fault::None);
                has_room = true;
            }
        }
        match step {
            Room => spool.catch_up().await,
            _ => spool.commit().await,
        }
        if let Some(warning) = spool.warning() {
            assert!(
                !has_room && warning.contains("only in memory"),
                "{fault:?}, {step:?}: {warning}"
            );
            continue;
        }
        for it in &mut known {
            it.stored.get_or_insert(folder.time());
            if it.released.is_some() {
                it.removed.get_or_insert(folder.time());
            }
        }
        match step {
            Resume(number) => known[number].resumed = Some(folder.time()),
            Keep(number) => known[number].kept = Some(folder.time()),
            _ => {}
        }
    }
    (folder, known)
}

async fn check(files: Files, known: &[KnownMessage], time: usize, case: &str) {
    let folder = SimulatedFolder::new(files, Fault::FullFrom(0));
    let (spool, left) = start(&folder);
    assert!(
        left.is_sorted_by(|one, next| one.message.id < next.message.id),
        "{case}: {left:?}"
    );
    let has_passed = |moment: Option<usize>| moment.is_some_and(|moment| moment <= time);
    for it in known {
        let (id, found) = (
            &it.message.id,
            left.iter().find(|left| left.message.id == it.message.id),
        );
        if has_passed(it.removed) {
            assert!(found.is_none(), "{case}: message {id} is back");
        } else if has_passed(it.stored) && !has_passed(it.released) {
            let found = found.unwrap_or_else(|| panic!("{case}: message {id} is lost"));
            assert_eq!(found.message.run.query, it.message.run.query, "{case}");
            assert!(
                found.stage == Stage::Resumed || !has_passed(it.resumed),
                "{case}: message {id} runs a third time"
            );
            assert!(
                found.answer.is_some() || !has_passed(it.kept),
                "{case}: answer {id} is lost"
            );
        }
    }
    left.iter().for_each(|entry| spool.remove(&entry.message));
    spool.remove_files().await.expect("that needs no room");
    assert_eq!(folder.files(), Files::new(), "{case}");
}

#[tokio::test(start_paused = true)]
async fn an_acknowledged_message_is_found_until_it_is_answered_or_deleted() {
    let mut rng = Rng::from_seed(1);
    for fault in Fault::all(run(Fault::None).await.0.operations()) {
        let (folder, known) = run(fault).await;
        for (time, moment) in folder.moments().into_iter().enumerate() {
            let case = format!("{fault:?}, moment {time}");
            check(moment.after_kill(), &known, time, &format!("{case}, kill")).await;
            for _ in (0..search_size(2, 30)).filter(|_| !moment.is_durable()) {
                let files = moment.after_power_failure(&mut rng);
                check(files, &known, time, &format!("{case}, power failure")).await;
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_frozen_disk_delays_one_acknowledgement_by_the_timeout() {
    let folder = SimulatedFolder::new(Files::new(), Fault::None);
    let ((spool, _), (thaw, frozen)) = (start(&folder), std::sync::mpsc::channel::<()>());
    folder.before_next(Operation::Write, move || assert!(frozen.recv().is_err()));
    spool.add(&message(0).message);
    let mut first = std::pin::pin!(spool.commit());
    assert_eq!((&mut first).now_or_never(), None);
    tokio::time::advance(WRITE_TIMEOUT).await;
    first.await;
    spool.add(&message(1).message);
    assert_eq!(spool.commit().now_or_never(), Some(()));
    assert!(spool.warning().is_some());

    drop(thaw);
    wait::eventually("the warning ends", async || {
        spool.catch_up().await;
        spool.warning().is_none()
    })
    .await;
    assert_eq!(start(&folder).1.len(), 2);
}
