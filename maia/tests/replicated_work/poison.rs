//! A job that ends its process fails after the third crash. The members are processes, which the test starts again.
//! `jobs/crashes.rs` simulates meshes with such jobs.

use maia::Config;
use maia::tokio::{Mesh, identity};
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;
use tokio::net::TcpListener;
use tokio::time::{sleep, timeout};

/// The variable that makes the test `member` a member with this folder.
const FOLDER: &str = "MAIA_TEST_POISON_FOLDER";
/// The exit code with which the poison job ends its process.
const CRASHED: i32 = 42;

/// Adds the jobs at its first start, and writes their results to a file.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "a helper: a process of the next test"]
async fn member() {
    let Some(folder) = std::env::var_os(FOLDER).map(PathBuf::from) else {
        return;
    };
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await;
    let address = listener.expect("a free port").local_addr();
    let me = identity("worker", address.expect("an address")).expect("a valid name");
    let mesh = Mesh::join(Config::default(), me)
        .await
        .expect("valid settings");
    let ids = folder.join("ids");
    let all_added = ids.clone();
    let jobs = mesh.jobs("work", folder.join("jobs"), move |job| {
        let all_added = all_added.clone();
        async move {
            while !all_added.exists() {
                sleep(Duration::from_millis(10)).await;
            }
            sleep(Duration::from_millis(50)).await;
            if job == b"poison" {
                std::process::exit(CRASHED);
            }
            sleep(Duration::from_millis(200)).await;
            "done"
        }
    });
    let jobs = jobs.await.expect("a folder");
    if !ids.exists() {
        let mut added = Vec::new();
        for job in ["poison"].into_iter().chain(["good"; 8]) {
            added.push(jobs.add(job).await.expect("it is stored"));
        }
        std::fs::write(&ids, added.join(" ")).expect("a file");
    }
    let mut results = String::new();
    for id in std::fs::read_to_string(ids).expect("a file").split(' ') {
        let result = timeout(Duration::from_secs(60), jobs.result(id)).await;
        results += &match result.expect("it ends") {
            Ok(output) => format!("{}\n", String::from_utf8_lossy(&output)),
            Err(error) => format!("{error}\n"),
        };
    }
    std::fs::write(folder.join("results"), results).expect("a file");
}

fn crashes(folder: &Path) -> bool {
    let mut member = Command::new(std::env::current_exe().expect("it has a path"));
    member.args(["--exact", "replicated_work::poison::member", "--ignored"]);
    let status = member.env(FOLDER, folder).stdout(Stdio::null()).status();
    status.expect("it starts").code() == Some(CRASHED)
}

#[test]
fn a_job_that_ends_its_process_fails_after_three_crashes_and_no_other_does() {
    let folder = std::env::temp_dir().join(format!("maia-poison-{}", std::process::id()));
    let crashes = (0..6).take_while(|_| crashes(&folder)).count();
    let results = std::fs::read_to_string(folder.join("results"));
    std::fs::remove_dir_all(folder).expect("a folder");
    assert_eq!(crashes, 3);
    let failure = "the job ends its process: 3 processes have crashed while they ran it\n";
    assert_eq!(
        results.expect("a file"),
        failure.to_owned() + &"done\n".repeat(8)
    );
}
