//! Schedules the runs. Several run at the same time, each on a thread of its own, so a slow one does not delay the others.

use super::case_run::CaseRun;
use super::cases::Case;
use super::findings::Findings;
use super::report::{CaseReport, Conclusion};
use lab::NotRun;
use std::any::Any;
use std::collections::VecDeque;
use std::iter::repeat_n;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;
use std::sync::Mutex;
use std::thread;
use std::time::Duration;
use tokio::runtime::Builder;
use tokio::signal::ctrl_c;
use tokio::time::timeout;

/// The timeout of a run.
const DEADLINE: Duration = Duration::from_secs(360);

/// Runs all cases, this number at a time, and prints a row for each. Returns `None` if the user stops the program.
pub(crate) fn run_all(
    cases: Vec<Case>,
    program: &Path,
    is_slice: bool,
    jobs: usize,
) -> Option<Vec<Conclusion>> {
    let (alone, together): (Vec<_>, Vec<_>) = cases.into_iter().partition(|case| case.is_alone);
    let mut conclusions = run_some(&together, program, is_slice, jobs)?;
    conclusions.extend(run_some(&alone, program, is_slice, 1)?);
    Some(conclusions)
}

fn run_some(
    cases: &[Case],
    program: &Path,
    is_slice: bool,
    threads: usize,
) -> Option<Vec<Conclusion>> {
    let runs = cases.iter().enumerate();
    let runs = runs.flat_map(|(place, case)| repeat_n(place, case.runs));
    let waiting: Mutex<VecDeque<_>> = Mutex::new(runs.collect());
    let reports: Vec<_> = cases
        .iter()
        .map(|_| Mutex::<CaseReport>::default())
        .collect();
    let work = || {
        loop {
            let next = waiting.lock().expect("no panic with the lock").pop_front();
            let Some(place) = next else {
                return true;
            };
            let (case, program) = (&cases[place], program.to_owned());
            let run = CaseRun { program, is_slice };
            let ended = catch_unwind(AssertUnwindSafe(|| run_once(case, run)));
            let ended = match ended {
                Ok(None) => return false,
                Ok(Some(ended)) => Ok(ended),
                Err(panic) => Err(message(&*panic)),
            };
            let mut report = reports[place].lock().expect("no panic with the lock");
            if report.add(ended) == case.runs {
                println!("{}", report.row(case));
            }
        }
    };
    let is_complete = thread::scope(|scope| {
        let threads: Vec<_> = (0..threads).map(|_| scope.spawn(work)).collect();
        let ended = threads.into_iter().map(|thread| thread.join());
        // All threads are joined, also after one was cancelled.
        ended.fold(true, |all, one| all & one.is_ok_and(|ended| ended))
    });
    let conclusion = |report: Mutex<CaseReport>| report.into_inner().map(|one| one.conclusion());
    let conclusions: Result<_, _> = reports.into_iter().map(conclusion).collect();
    conclusions.ok().filter(|_| is_complete)
}

/// Runs a case once. Everything that it started is dropped with the future. Returns `None` if the user stops the program.
fn run_once(case: &Case, run: CaseRun) -> Option<Result<Findings, NotRun>> {
    let runtime = Builder::new_current_thread().enable_all().build();
    let runtime = runtime.expect("a runtime takes two file descriptors");
    runtime.block_on(async {
        tokio::select! {
            ended = timeout(DEADLINE, (case.run)(run)) => {
                Some(ended.unwrap_or_else(|_| panic!("timeout after {DEADLINE:?}")))
            }
            _ = ctrl_c() => None,
            () = terminated() => None,
        }
    })
}

#[cfg(unix)]
async fn terminated() {
    use tokio::signal::unix::{SignalKind, signal};
    let mut terminate = signal(SignalKind::terminate()).expect("no handler is forbidden");
    terminate.recv().await;
}

#[cfg(windows)]
async fn terminated() {
    std::future::pending().await
}

/// Returns the message of a panic.
fn message(panic: &(dyn Any + Send)) -> String {
    let text = panic.downcast_ref::<String>().map(String::as_str);
    let text = text.or_else(|| panic.downcast_ref::<&str>().copied());
    text.unwrap_or("panic").to_owned()
}
