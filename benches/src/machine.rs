//! The machine, the version of the project, and the resources that a process uses.

use std::fs::{read_dir, read_to_string};
use std::path::Path;
use std::process::Command;
use std::time::Duration;

/// Returns the first line of a report: the commit, the processor, and the number of cores.
pub fn heading() -> String {
    let processors = read_to_string("/proc/cpuinfo").unwrap_or_default();
    let mut lines = processors.lines();
    let model = lines.find_map(|line| line.strip_prefix("model name")?.split_once(": "));
    let model = model.map_or("an unknown processor", |(_, model)| model);
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    format!("Commit {}, on {cores} cores of {model}.", commit())
}

fn commit() -> String {
    let git = |arguments: &[&str]| {
        let output = Command::new("git").args(arguments).output().ok()?;
        let text = String::from_utf8(output.stdout).ok()?;
        output.status.success().then(|| text.trim().to_owned())
    };
    let Some(commit) = git(&["rev-parse", "--short=12", "HEAD"]) else {
        return "unknown".to_owned();
    };
    match git(&["status", "--porcelain", "--untracked-files=no"]) {
        Some(changes) if changes.is_empty() => commit,
        _ => format!("{commit} with changes"),
    }
}

/// Returns the processor time of a process, including that of its threads that have ended, in steps of 10 ms.
pub fn processor_time(pid: u32) -> Duration {
    /// The unit of times in `/proc`, whatever the tick of the kernel is.
    const TICK: Duration = Duration::from_millis(10);
    let text = read_to_string(format!("/proc/{pid}/stat")).expect("the process runs");
    // The second field is the name, which may contain spaces. `utime` and `stime` are the fields 14 and 15.
    let (_, fields) = text.rsplit_once(')').expect("the name is in brackets");
    let times = fields.split_whitespace().skip(11).take(2);
    let ticks = times.map(|ticks| ticks.parse::<u32>().expect("a number"));
    TICK * ticks.sum()
}

/// Returns the processor time of the threads that a process has now. It is exact enough for parts of a second, but falls when a thread ends.
pub fn processor_time_of_threads(pid: u32) -> Duration {
    let threads = read_dir(format!("/proc/{pid}/task")).expect("the process runs");
    threads.flatten().map(|it| time_of_thread(&it.path())).sum()
}

/// Returns the processor time of the calling thread.
pub fn own_processor_time() -> Duration {
    // Linux updates the time when it schedules.
    std::thread::yield_now();
    time_of_thread(Path::new("/proc/thread-self"))
}

fn time_of_thread(folder: &Path) -> Duration {
    // The thread may have ended since its folder was found.
    let text = read_to_string(folder.join("schedstat")).unwrap_or_default();
    let first = text.split_whitespace().next();
    Duration::from_nanos(first.and_then(|nanos| nanos.parse().ok()).unwrap_or(0))
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;

    #[test]
    fn the_time_of_a_thread_still_counts_when_it_has_ended() {
        let used = || processor_time(std::process::id());
        let goal = used() + Duration::from_millis(100);
        let work = std::thread::spawn(move || while used() < goal {});
        work.join().expect("no panic");
        assert!(used() >= goal, "{:?} of {goal:?}", used());
    }
}
