//! Jobs that outlive the member that took them, over TCP connections on loopback. `jobs.rs` simulates the faults.

mod benchmark;
mod disk_faults;
mod lifecycle;

use maia::tokio::{Jobs, Mesh, identity};
use maia::{Command, Config, Metadata, Url};
use serde_json::Value;
use std::io::ErrorKind;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::net::TcpListener;
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::{sleep, timeout};
use wait::{eventually, within};

const TIMEOUT: Duration = Duration::from_secs(40);

/// The folders of one test, which are removed at its end.
struct Folders(PathBuf);

impl Folders {
    fn new(test: &str) -> Self {
        let name = format!("maia-{test}-{}", std::process::id());
        Self(std::env::temp_dir().join(name))
    }
}

impl Drop for Folders {
    fn drop(&mut self) {
        drop(std::fs::remove_dir_all(&self.0));
    }
}

/// Which members have begun each job.
type Log = Arc<Mutex<Vec<(String, String)>>>;

struct Member {
    mesh: Mesh,
    jobs: Jobs,
    serving: JoinHandle<()>,
}

impl Member {
    async fn start(name: &'static str, folders: &Folders, seed: Option<&Url>, log: &Log) -> Self {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await;
        let listener = listener.expect("a free port");
        let address = listener.local_addr().expect("it has an address");
        let config = Config {
            seeds: seed.cloned().into_iter().collect(),
            gossip_interval: Duration::from_millis(50),
            ..Config::default()
        };
        let me = identity(name, address).expect("a valid name");
        let policy = |member: &maia::Member| member.metadata().get("banned").is_none();
        let mesh = Mesh::builder(config, me).merge_policy(policy).join().await;
        let mesh = mesh.expect("a valid configuration");
        let serving = tokio::spawn(mesh.serve(listener));
        let jobs = add_jobs(&mesh, name, &folders.0.join(name), log).await;
        Self {
            mesh,
            jobs,
            serving,
        }
    }

    /// Adds the job again after `TimedOut`, as a caller has to if the other members stall.
    async fn add(&self, job: &str) -> String {
        let add = async || match self.jobs.add(job).await {
            Err(error) if error.kind() != ErrorKind::TimedOut => panic!("{error}"),
            added => added,
        };
        eventually("it is stored", add).await
    }

    /// The member starts no further job, and its running jobs go on.
    async fn drain(&self) {
        self.mesh.node().tell(Command::Drain);
        eventually("it is drained", || self.mesh.me().is_draining()).await;
    }

    /// Ends it without a word to the others.
    async fn kill(self) {
        self.serving.abort();
        drop((self.mesh, self.jobs));
        drop(self.serving.await);
    }

    async fn result(&self, id: &str) -> String {
        let result = timeout(TIMEOUT, self.jobs.result(id)).await;
        let result = result.expect("it is done").expect("it has a result");
        String::from_utf8(result).expect("text")
    }
}

/// Jobs that take as many milliseconds as they say. With a name after that, all other members take for ever.
async fn add_jobs(mesh: &Mesh, name: &'static str, folder: &Path, log: &Log) -> Jobs {
    let log = Arc::clone(log);
    let jobs = mesh.jobs("naps", folder, move |job| {
        let log = Arc::clone(&log);
        async move {
            let job = String::from_utf8(job).expect("text");
            log.lock()
                .expect("no panic")
                .push((name.to_owned(), job.clone()));
            let mut words = job.split(' ');
            let (number, millis) = words.next().zip(words.next()).expect("two numbers");
            if words.next().is_some_and(|only| only != name) {
                std::future::pending::<()>().await;
            }
            sleep(Duration::from_millis(millis.parse().expect("a number"))).await;
            format!("{number} done")
        }
    });
    jobs.await.expect("a folder")
}

async fn all_know_each_other(members: &[&Member]) {
    let has_jobs = |member: &&maia::Member| member.metadata().get("jobs:naps").is_some();
    let knows_all =
        |it: &&Member| it.mesh.members().iter().filter(has_jobs).count() >= members.len();
    eventually("all know each other", || members.iter().all(knows_all)).await;
}

#[tokio::test]
async fn a_burst_of_jobs_also_goes_to_a_member_that_has_one() {
    let (folders, log) = (Folders::new("burst"), Log::default());
    let ana = Member::start("ana", &folders, None, &log).await;
    let bob = Member::start("bob", &folders, Some(ana.mesh.me().url()), &log).await;
    all_know_each_other(&[&ana, &bob]).await;
    ana.jobs.add("0 600000").await.expect("it is stored");
    let mut adding = JoinSet::new();
    for number in 1..20 {
        let jobs = ana.jobs.clone();
        adding.spawn(async move { jobs.add(format!("{number} 600000")).await });
    }
    assert!(adding.join_all().await.iter().all(Result::is_ok));
    let begun = || log.lock().expect("no panic").clone();
    eventually("all have begun", || begun().len() >= 20).await;
    for name in ["ana", "bob"] {
        // A job counts twice for a moment, when the store has just got it.
        let count = begun().iter().filter(|(member, _)| member == name).count();
        assert!(count >= 4, "{name} has {count} jobs");
    }
}

/// The first line of a file of `member`.
fn head(folders: &Folders, member: &str, file: &str) -> Value {
    let text = std::fs::read_to_string(folders.0.join(member).join(file)).expect("a file");
    serde_json::from_str(text.lines().next().expect("a line")).expect("JSON")
}

#[tokio::test]
async fn jobs_are_spread_over_all_members() {
    let (folders, log) = (Folders::new("spread"), Log::default());
    let ana = Member::start("ana", &folders, None, &log).await;
    let bob = Member::start("bob", &folders, Some(ana.mesh.me().url()), &log).await;
    let eve = Member::start("eve", &folders, Some(ana.mesh.me().url()), &log).await;
    all_know_each_other(&[&ana, &bob, &eve]).await;
    // The log does not show the choice: a member that needs 5 s to copy a job loses it to the next one.
    let mut chosen = Vec::new();
    for number in 0..6 {
        let id = ana.add(&format!("{number} 600000")).await;
        chosen.push(head(&folders, "ana", &format!("{id}.job"))["keepers"][0].clone());
    }
    for name in ["ana", "bob", "eve"] {
        let member = head(&folders, name, "member.json");
        let own = chosen.iter().filter(|it| **it == member["keeper"]);
        assert_eq!(
            own.count(),
            2,
            "{name} is {member}, and the jobs are for {chosen:?}"
        );
    }
}

/// Adds ten jobs at `at`, and waits until `runner` has begun each of them. Only eve can finish the last five.
async fn add_ten(at: &Member, runner: &str, log: &Log, ids: &mut Vec<(usize, String)>) {
    for index in 0..10 {
        let number = ids.len();
        // Jobs that were running at a crash start again one after the other, so they have to be short.
        let time = if index < 5 { "100" } else { "300 eve" };
        let job = format!("{number} {time}");
        ids.push((number, at.add(&job).await));
        let start = (runner.to_owned(), job);
        let has_begun = || log.lock().expect("no panic").contains(&start);
        eventually(&format!("{runner} begins job {number}"), has_begun).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn each_job_is_done_although_members_die() {
    let (folders, log, mut ids) = (Folders::new("deaths"), Log::default(), Vec::new());
    // Only the newest member is not drained, so no other takes its jobs over, however slowly it copies them.
    let ana = Member::start("ana", &folders, None, &log).await;
    let seed = ana.mesh.me().url().clone();
    add_ten(&ana, "ana", &log, &mut ids).await;
    ana.drain().await;

    let bob = Member::start("bob", &folders, Some(&seed), &log).await;
    all_know_each_other(&[&ana, &bob]).await;
    add_ten(&ana, "bob", &log, &mut ids).await;
    bob.drain().await;

    let eve = Member::start("eve", &folders, Some(&seed), &log).await;
    all_know_each_other(&[&ana, &bob, &eve]).await;
    add_ten(&ana, "eve", &log, &mut ids).await;
    let begun = || {
        let log = log.lock().expect("no panic");
        ["ana", "bob", "eve"].map(|name| log.iter().filter(|(member, _)| member == name).count())
    };

    // `add` promises two replicas, and this test kills two members.
    let has_job = |(_, id): &(_, String)| folders.0.join(format!("eve/{id}.job")).exists();
    eventually("there are three replicas", || ids.iter().all(has_job)).await;
    // Also the member that has taken all jobs.
    ana.kill().await;
    bob.kill().await;
    // After a stall of 5 s both may have claimed a job, which the last member of a mesh then holds back. So a member joins that runs none.
    let dan = Member::start("dan", &folders, Some(eve.mesh.me().url()), &log).await;
    dan.drain().await;
    for (number, id) in &ids {
        assert_eq!(eve.result(id).await, format!("{number} done"));
    }
    dan.kill().await;
    let [at_ana, at_bob, at_eve] = begun();
    assert!(
        at_eve <= 30 && at_ana + at_bob + at_eve > 30,
        "only lost jobs begin again: {:?}",
        begun()
    );

    // One that was away has the results, too.
    let ana = Member::start("ana", &folders, Some(eve.mesh.me().url()), &log).await;
    all_know_each_other(&[&ana, &eve]).await;
    let (number, id) = &ids[0];
    let result = folders.0.join("ana").join(format!("{id}.result"));
    eventually("it has copies", || result.exists()).await;
    eve.mesh.leave().await;
    assert_eq!(ana.result(id).await, format!("{number} done"));
}

#[tokio::test(flavor = "multi_thread")]
async fn another_member_goes_on_at_once_if_one_leaves() {
    let (folders, log) = (Folders::new("leave"), Log::default());
    let ana = Member::start("ana", &folders, None, &log).await;
    let seed = ana.mesh.me().url().clone();
    let bob = Member::start("bob", &folders, Some(&seed), &log).await;
    all_know_each_other(&[&ana, &bob]).await;
    // One of two jobs is for each member.
    for number in 0..2 {
        let job = format!("{number} 600000");
        ana.jobs.add(job).await.expect("it is stored");
    }
    let begun = || log.lock().expect("no panic").len();
    eventually("both have begun", || begun() >= 2).await;
    ana.mesh.leave().await;
    let quickly = Duration::from_secs(3);
    within(quickly, "bob has both", async || begun() >= 3).await;
    let last = log.lock().expect("no panic")[2].0.clone();
    assert_eq!(last, "bob");
}

#[tokio::test(flavor = "multi_thread")]
async fn jobs_and_results_survive_the_replacement_of_all_members() {
    let (folders, log) = (Folders::new("replaced"), Log::default());
    let ana = Member::start("ana", &folders, None, &log).await;
    let bob = Member::start("bob", &folders, Some(ana.mesh.me().url()), &log).await;
    all_know_each_other(&[&ana, &bob]).await;
    let done = ana.jobs.add("1 0").await.expect("it is stored");
    assert_eq!(ana.result(&done).await, "1 done");
    let open = ana.jobs.add("2 2000").await.expect("it is stored");

    let mut members = vec![ana, bob];
    for name in ["cem", "dia", "eve"] {
        let seed = members[1].mesh.me().url().clone();
        members.push(Member::start(name, &folders, Some(&seed), &log).await);
        all_know_each_other(&members.iter().collect::<Vec<_>>()).await;
        let old = members.remove(0);
        old.mesh.leave().await;
        old.kill().await;
    }
    assert_eq!(members[1].result(&done).await, "1 done");
    assert_eq!(members[1].result(&open).await, "2 done");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_with_a_copied_folder_is_a_replica_of_its_own() {
    let (folders, log) = (Folders::new("copied"), Log::default());
    let ana = Member::start("ana", &folders, None, &log).await;
    let file = |name: &str, file: &str| folders.0.join(name).join(file);
    std::fs::create_dir(folders.0.join("bob")).expect("a folder");
    std::fs::copy(file("ana", "member.json"), file("bob", "member.json")).expect("a file");
    let bob = Member::start("bob", &folders, Some(ana.mesh.me().url()), &log).await;
    let id = ana.jobs.add("1 0").await.expect("it is stored");
    let result = file("bob", &format!("{id}.result"));
    eventually("bob has a replica", || result.exists()).await;
    ana.kill().await;
    assert_eq!(bob.result(&id).await, "1 done");
}

#[tokio::test]
async fn a_job_goes_on_after_all_members_were_off() {
    let (folders, log) = (Folders::new("restart"), Log::default());
    let ana = Member::start("ana", &folders, None, &log).await;
    let id = ana.jobs.add("1 1000").await.expect("it is stored");
    ana.kill().await;
    let ana = Member::start("ana", &folders, None, &log).await;
    assert_eq!(ana.result(&id).await, "1 done");

    // A later process with the same folder takes the place of this one.
    let other = Member::start("ana", &folders, None, &log).await;
    assert_eq!(other.result(&id).await, "1 done");
    let is_refused = async || ana.jobs.add("2 0").await.is_err();
    eventually("only one uses the folder", is_refused).await;
}

#[tokio::test]
async fn errors_say_what_is_wrong() {
    let (folders, log) = (Folders::new("errors"), Log::default());
    let ana = Member::start("ana", &folders, None, &log).await;
    let runs = Arc::new(AtomicUsize::new(0));
    let counted = Arc::clone(&runs);
    let folder = folders.0.join("panics");
    let jobs = ana.mesh.jobs("panics", &folder, move |_| {
        counted.fetch_add(1, Ordering::Relaxed);
        async { panic!("no paper") as String }
    });
    let jobs = jobs.await.expect("another folder");
    let id = jobs.add("a").await.expect("it is stored");
    let error = jobs.result(&id).await.expect_err("it has panicked");
    assert_eq!(error.to_string(), "the job has panicked: no paper");
    assert_eq!(runs.load(Ordering::Relaxed), 1, "it has a result");

    let error = jobs.result("00ff").await.expect_err("nobody has added it");
    assert_eq!(error.kind(), ErrorKind::NotFound);
    let error = jobs.add(vec![0; 5_000_000]).await.expect_err("it is long");
    assert_eq!(error.kind(), ErrorKind::InvalidInput);
    for (name, kind) in [
        ("panics", ErrorKind::AlreadyExists),
        ("a b", ErrorKind::InvalidInput),
    ] {
        let again = ana.mesh.jobs(name, &folder, async |job| job).await;
        assert_eq!(again.expect_err("it is refused").kind(), kind);
    }
}

#[tokio::test]
async fn full_metadata_is_an_error_that_says_so() {
    let (folders, log) = (Folders::new("metadata"), Log::default());
    let ana = Member::start("ana", &folders, None, &log).await;
    let text = "x".repeat(Metadata::MAX_BYTES - "shards".len() - "jobs:naps".len());
    let full = Metadata::new([("shards", text.as_str())]).expect("it fits");
    let changes = Metadata::new([("shards", text.as_str()), ("jobs:naps", "")]);
    ana.mesh
        .node()
        .tell(Command::UpdateMetadata(changes.expect("it just fits")));
    let is_replaced = || *ana.mesh.me().metadata() == full;
    eventually("the program has taken the room", is_replaced).await;

    let error = ana.jobs.add("1 0").await.expect_err("nobody would copy it");
    let expected = "the metadata of this member is full, so other members cannot find its jobs; leave 25 bytes of it free";
    assert!(error.to_string().starts_with(expected), "{error}");
    let more = ana
        .mesh
        .jobs("more", folders.0.join("more"), async |job| job);
    let error = more.await.expect_err("it has no room either");
    assert!(error.to_string().starts_with(expected), "{error}");
}

#[tokio::test]
async fn the_job_of_a_banned_member_goes_to_another_one() {
    let (folders, log) = (Folders::new("banned"), Log::default());
    let ana = Member::start("ana", &folders, None, &log).await;
    let bob = Member::start("bob", &folders, Some(ana.mesh.me().url()), &log).await;
    all_know_each_other(&[&ana, &bob]).await;
    ana.drain().await;
    let id = ana.add("1 0 ana").await;
    eventually("bob runs it", || !log.lock().expect("no panic").is_empty()).await;

    let banned = bob.mesh.set_metadata("banned", "yes").await;
    banned.expect("the pair fits");
    ana.mesh.node().tell(Command::Undrain);
    assert_eq!(ana.result(&id).await, "1 done");
}
