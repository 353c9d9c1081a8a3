use super::*;
use crate::storage::NodeFolder;
use crate::storage::simulation::{Fault, Files, SimulatedFolder, has_text};
use futures_util::FutureExt;
use maia::Rng;
use maia::store::Operation;
use std::sync::mpsc;
use wait::eventually;

const NAME: &str = "list.json";

fn disk(text: &str, fault: Fault) -> SimulatedFolder {
    SimulatedFolder::new([(NAME.to_owned(), text.into())].into(), fault)
}

fn open(disk: &SimulatedFolder) -> (NodeFolder, StateFile<Vec<u32>>, Stored<Vec<u32>>) {
    let folder = NodeFolder::simulated(disk.shared());
    let (file, stored) = folder.state_file(NAME, "the list");
    (folder, file, stored)
}

fn after_crash(files: Files) -> Stored<Vec<u32>> {
    open(&SimulatedFolder::new(files, Fault::FullFrom(0))).2
}

/// Replaces `[1]` by `[2]`. Returns the moment of the receipt, if there is one.
async fn change(disk: &SimulatedFolder) -> Option<usize> {
    let (folder, file, _) = open(disk);
    file.set(&vec![2]);
    let receipt = file.flush().await.ok().map(|()| disk.time());
    folder.close();
    receipt
}

#[tokio::test(start_paused = true)]
async fn a_crash_leaves_the_old_state_or_the_new_one_and_no_false_receipt() {
    let (healthy, mut rng) = (disk("[1]", Fault::None), Rng::from_seed(1));
    assert!(change(&healthy).await.is_some());
    for fault in Fault::all(healthy.operations()) {
        let disk = disk("[1]", fault);
        let receipt = change(&disk).await;
        for (time, moment) in disk.moments().into_iter().enumerate() {
            let failures = (0..20).map(|_| moment.after_power_failure(&mut rng));
            for files in failures.chain([moment.after_kill()]) {
                let found = after_crash(files).ok().expect("it is whole");
                let may_be_old = receipt.is_none_or(|receipt| time < receipt);
                assert!(found == [2] || may_be_old, "{fault:?}, {time}: {found:?}");
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_failed_write_is_a_problem_until_its_repetition_succeeds() {
    let disk = disk("[1]", Fault::FullFrom(0));
    let (folder, file, _) = open(&disk);
    file.set(&vec![2]);
    let error = file.flush().await.expect_err("the disk is full");
    assert!(error.starts_with("cannot write list.json: "), "{error}");
    let warnings = || folder.problems().write_warnings();
    assert!(warnings()[0].contains("cannot store the list in list.json"));
    sleep(100 * RETRY_INTERVAL).await;
    disk.set_fault(Fault::None);
    eventually("the warning ends", || warnings().is_empty()).await;
    assert_eq!(after_crash(disk.files()), Stored::Whole(vec![2]));
}

#[tokio::test(start_paused = true)]
async fn changes_do_not_wait_for_a_slow_disk_and_only_the_last_one_follows() {
    let disk = disk("[1]", Fault::None);
    let ((folder, file, _), (thaw, frozen)) = (open(&disk), mpsc::channel::<()>());
    disk.before_next(Operation::Sync, move || assert!(frozen.recv().is_err()));
    file.set(&vec![2]);
    tokio::task::yield_now().await;
    (3..100).for_each(|number| file.set(&vec![number]));
    assert_eq!(file.flush().now_or_never(), None);
    tokio::time::advance(SLOW_WRITE).await;
    tokio::task::yield_now().await;
    assert!(folder.problems().write_warnings()[0].contains(SLOW_DISK));
    drop(thaw);
    assert_eq!(file.flush().await, Ok(()));
    let states = disk.moments().into_iter().map(|it| it.after_kill());
    let mut states: Vec<_> = states.map(|files| after_crash(files).ok()).collect();
    states.dedup();
    assert_eq!(states, [1, 2, 99].map(|number| Some(vec![number])));
    assert_eq!(folder.problems().write_warnings(), [""; 0]);
}

#[tokio::test(start_paused = true)]
async fn a_state_that_the_file_has_is_not_written() {
    let disk = disk("[1]", Fault::None);
    let (_folder, file, _) = open(&disk);
    file.set(&vec![1]);
    file.assume(&vec![2]);
    file.set(&vec![2]);
    assert_eq!((file.flush().await, disk.operations()), (Ok(()), 0));
    file.rewrite(&vec![2]);
    assert_eq!(file.flush().await, Ok(()));
    assert_eq!(after_crash(disk.files()), Stored::Whole(vec![2]));
}

#[tokio::test(start_paused = true)]
async fn a_damaged_file_is_kept_and_counts_until_it_is_replaced_or_removed() {
    for fault in Fault::all(2) {
        let disk = disk("[first", fault);
        for _ in 0..2 {
            let (folder, _, stored) = open(&disk);
            assert_eq!(stored, Stored::Damaged, "{fault:?}");
            assert!(folder.problems().read_warnings()[0].contains("list."));
        }
        disk.set_fault(Fault::None);
        assert!(change(&disk).await.is_some());

        let mut files = disk.files();
        files.insert(NAME.to_owned(), "[second".into());
        let disk = SimulatedFolder::new(files, Fault::None);
        let (folder, file, _) = open(&disk);
        let files = disk.files();
        assert!(files.keys().eq(["list.2.damaged", "list.damaged"]));
        assert!(has_text(&files, "first") && has_text(&files, "second"));
        file.remove();
        assert_eq!(file.flush().await, Ok(()));
        assert_eq!(after_crash(disk.files()), Stored::Missing);
        assert_eq!(folder.problems().read_warnings(), [""; 0]);
    }
}

#[tokio::test(start_paused = true)]
async fn a_deletion_needs_no_room_if_the_file_is_long_enough() {
    let disk = disk("[10,20]", Fault::FullFrom(0));
    let (_folder, file, _) = open(&disk);
    file.set(&vec![10]);
    assert_eq!(file.flush_deletion().await, Ok(()));
    assert_eq!(disk.files()[NAME], b"[10]   ");
    file.set(&vec![10, 300]);
    assert!(file.flush_deletion().await.is_err());
    assert_eq!(disk.files()[NAME], b"[10]   ");
}

#[tokio::test]
async fn a_folder_that_a_setting_names_as_a_file_stays() {
    let home = tempfile::TempDir::new().expect("a folder");
    let (folder, path) = (NodeFolder::default(), home.path().join("data"));
    std::fs::create_dir(&path).expect("it is made");
    let (file, _) = folder.deletable_file(&path, "usage");
    file.set(&1);
    assert!(file.flush().await.is_err() && path.is_dir());
}

#[tokio::test]
async fn without_a_folder_only_a_state_is_an_error() {
    let (file, stored) = NodeFolder::default().state_file(NAME, "the list");
    assert_eq!((stored, file.flush().await), (Stored::Missing, Ok(())));
    file.set(&1);
    assert_eq!(file.flush().await, Err("it has no folder".to_owned()));
    file.remove();
    assert_eq!(file.flush().await, Ok(()));
}
