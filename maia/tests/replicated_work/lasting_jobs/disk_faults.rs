//! Jobs on a disk that fails at each operation in turn, and with a caller that gives up at each await.

use super::{Folders, Log, Member, TIMEOUT};
use maia::Jobs;
use maia::store::{Disk, Operation};
use std::io::{self, Write};
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use tokio::task::JoinSet;
use tokio::time::timeout;
use wait::{drop_after, eventually};

/// A disk whose operation with this number fails, and how many it has done. It does not count the regular look at `member.json`.
fn failing_at(number: usize) -> (Disk, Arc<AtomicUsize>) {
    let count = Arc::new(AtomicUsize::new(0));
    let counted = Arc::clone(&count);
    let disk = Disk::with_hook(move |operation, path| {
        let is_regular = operation == Operation::Read && path.ends_with("member.json");
        if !is_regular && counted.fetch_add(1, Ordering::SeqCst) == number {
            return Err(io::Error::other("the disk has failed"));
        }
        Ok(())
    });
    (disk, count)
}

async fn echo_jobs(member: &Member, name: &str, folder: &Path, disk: Disk) -> io::Result<Jobs> {
    let jobs = member.mesh.jobs_builder(name, folder).disk(disk);
    jobs.run(async |job| job).await
}

fn files_with(folder: &Path, ending: &str) -> usize {
    let names = Disk::default().list(folder).expect("a folder");
    names.iter().filter(|name| name.ends_with(ending)).count()
}

/// Starts a queue, adds a job and reads its result, and repeats each step that fails. Returns whether the fault has struck.
async fn survives_fault_at(number: usize) -> bool {
    let folders = Folders::new(&format!("fault-{number}"));
    let member = Member::start("ana", &folders, None, &Log::default()).await;
    let (folder, (disk, count)) = (folders.0.join("q"), failing_at(number));
    let jobs = match echo_jobs(&member, "q", &folder, disk.clone()).await {
        Ok(jobs) => jobs,
        Err(_) => (echo_jobs(&member, "q", &folder, disk).await).expect("it fails once"),
    };
    let id = match jobs.add("refused").await {
        Ok(id) => id,
        Err(_) => jobs.add("again").await.expect("it fails once"),
    };
    let result = match timeout(TIMEOUT, jobs.result(&id)).await.expect("it runs") {
        Ok(result) => result,
        Err(_) => jobs.result(&id).await.expect("it fails once"),
    };
    let files = [".job", ".result", ".new"].map(|ending| files_with(&folder, ending));
    assert_eq!(files, [1, 1, 0], "fault at operation {number}");
    let has_struck = count.load(Ordering::SeqCst) > number;

    let restarted = echo_jobs(&member, "later", &folder, Disk::default()).await;
    let stored = restarted.expect("a folder").result(&id).await;
    assert_eq!(stored.expect("it has its result"), result, "{number}");
    has_struck
}

#[tokio::test]
async fn no_single_fault_of_the_disk_loses_a_job_or_stops_the_queue() {
    let mut runs = JoinSet::new();
    (0..36).for_each(|number| drop(runs.spawn(survives_fault_at(number))));
    let faults = runs.join_all().await.into_iter().filter(|it| *it).count();
    assert!((20..36).contains(&faults), "{faults} operations");
}

#[tokio::test]
async fn a_job_that_cannot_be_read_for_a_while_is_reported_and_stops_no_other() {
    let folders = Folders::new("unreadable");
    let member = Member::start("ana", &folders, None, &Log::default()).await;
    let (broken, is_mended) = (Mutex::new(None), Arc::new(AtomicBool::new(false)));
    let mended = Arc::clone(&is_mended);
    let disk = Disk::with_hook(move |operation, path| {
        let is_job = operation == Operation::Read && path.extension().is_some_and(|it| it == "job");
        let mut broken = broken.lock().expect("no panic");
        let is_first = is_job && broken.get_or_insert_with(|| path.to_owned()) == path;
        if is_first && !mended.load(Ordering::SeqCst) {
            return Err(io::Error::other("too many open files"));
        }
        Ok(())
    });
    let jobs = echo_jobs(&member, "q", &folders.0.join("q"), disk).await;
    let jobs = jobs.expect("a folder");
    let first = jobs.add("first").await.expect("it is stored");
    let error = eventually("it is reported", async || jobs.take_disk_error()).await;
    let error = error.to_string();
    assert_eq!(
        error,
        "this member cannot read a request: too many open files"
    );
    let second = jobs.add("second").await.expect("it is stored");
    assert_eq!(jobs.result(&second).await.expect("it runs"), b"second");
    is_mended.store(true, Ordering::SeqCst);
    let result = timeout(TIMEOUT, jobs.result(&first)).await;
    assert_eq!(result.expect("it runs").expect("it has a result"), b"first");
}

#[tokio::test]
async fn a_job_whose_caller_gives_up_runs_or_leaves_no_file() {
    let (folders, log) = (Folders::new("dropped"), Log::default());
    let ana = Member::start("ana", &folders, None, &log).await;
    let bob = Member::start("bob", &folders, Some(ana.mesh.me().url()), &log).await;
    super::all_know_each_other(&[&ana, &bob]).await;
    let mut calls = 1;
    while !drop_after(calls - 1, ana.jobs.add("1 0")).await {
        calls += 1;
    }
    assert!(calls > 1, "it waits for the disk and for bob");
    let folder = folders.0.join("ana");
    eventually("each job runs", || files_with(&folder, ".result") >= calls).await;
    assert_eq!(files_with(&folder, ".job"), calls);
}

#[test]
fn the_atomic_write_leaves_the_old_or_the_new_file_and_syncs_the_folder_last() {
    let folders = Folders::new("atomic");
    let (real, path) = (Disk::default(), folders.0.join("file"));
    real.create_folder(&folders.0).expect("a folder");
    for number in 0..6 {
        real.replace(&path, b"old").expect("a file");
        failing_at(number)
            .0
            .replace(&path, b"new")
            .expect_err("it fails");
        let expected = if number < 5 { b"old" } else { b"new" };
        assert_eq!(real.read(&path).expect("a file"), expected, "{number}");
        assert_eq!(real.list(&folders.0).expect("a folder"), ["file"]);
    }
    let operations = Arc::new(Mutex::new(Vec::new()));
    let noted = Arc::clone(&operations);
    let disk = Disk::with_hook(move |operation, path| {
        let mut noted = noted.lock().expect("no panic");
        noted.push((operation, path.is_dir()));
        Ok(())
    });
    let mut staged = disk.stage(folders.0.join("staged")).expect("a file");
    staged.write_all(b"new").expect("room");
    staged.commit(&path).expect("a name");
    let last = [
        (Operation::Sync, false),
        (Operation::Rename, false),
        (Operation::Sync, true),
    ];
    assert!(operations.lock().expect("no panic").ends_with(&last));
}
