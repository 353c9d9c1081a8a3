use super::*;
use ReplicaState::{Degraded, Failing, Healthy, Unknown};
use tokio::time::advance;

/// Ends a request for each letter: `s` succeeds, `f` fails, `r` is refused, and `n` is not sent. Returns the state afterwards.
fn run(log: &Arc<ReplicaLog>, requests: &str) -> ReplicaState {
    for letter in requests.chars() {
        log.begin().end(match letter {
            's' => RunEnding::Succeeded,
            'f' => RunEnding::Failed("HTTP 500".to_owned()),
            'r' => RunEnding::Refused,
            _ => RunEnding::NotSent("connection refused".to_owned()),
        });
    }
    report(log).state
}

fn report(log: &ReplicaLog) -> ReplicaReport {
    log.report().expect("it has had requests")
}

#[tokio::test(start_paused = true)]
async fn the_state_follows_from_the_last_requests() {
    let rare_errors = format!("{}f", "s".repeat(20)).repeat(5);
    for (requests, expected) in [
        ("ff", Healthy),
        ("fff", Failing),
        ("frfrf", Failing),
        ("fffr", Failing),
        ("fffffs", Healthy),
        ("rrrr", Healthy),
        ("nnnn", Healthy),
        ("fsfs", Healthy),
        ("fsfsf", Degraded),
        ("fsfsfsss", Degraded),
        ("fffsfffsfffs", Degraded),
        (&rare_errors, Healthy),
    ] {
        assert_eq!(run(&Arc::default(), requests), expected, "{requests}");
    }
}

#[tokio::test(start_paused = true)]
async fn without_requests_a_failure_expires_to_unknown_and_not_to_healthy() {
    let log = Arc::default();
    run(&log, "fff");
    advance(EXPIRY - Duration::from_secs(1)).await;
    assert_eq!(run(&log, ""), Failing);
    advance(Duration::from_secs(1)).await;
    assert_eq!(run(&log, ""), Unknown);
    advance(100 * EXPIRY).await;
    assert_eq!(run(&log, ""), Unknown);
    assert_eq!(run(&log, "f"), Failing, "one more failure is enough");
    assert_eq!(run(&log, "s"), Healthy);
}

#[tokio::test(start_paused = true)]
async fn a_degraded_replica_recovers_only_if_its_last_request_succeeded() {
    for (requests, expected) in [("fsfsfs", Healthy), ("fsfsf", Unknown)] {
        let log = Arc::default();
        run(&log, requests);
        advance(EXPIRY).await;
        assert_eq!(run(&log, ""), expected, "{requests}");
    }
}

#[tokio::test(start_paused = true)]
async fn errors_that_differ_change_the_reason_rarely_and_only_the_last_are_kept() {
    let log = Arc::<ReplicaLog>::default();
    let fail = |number: u32| log.begin().end(RunEnding::Failed(format!("e{number}")));
    (1..=9).chain([7]).for_each(fail);
    let errors = report(&log).last_errors;
    let errors: Vec<_> = errors.iter().map(|it| (&*it.message, it.count)).collect();
    assert_eq!(
        errors,
        [("e7", 2), ("e9", 1), ("e8", 1), ("e6", 1), ("e5", 1)]
    );
    assert_eq!(report(&log).reason.as_deref(), Some("e3"));
    advance(REASON_INTERVAL).await;
    fail(10);
    assert_eq!(report(&log).reason.as_deref(), Some("e10"));
    advance(ERRORS_KEPT).await;
    assert_eq!(report(&log).last_errors, []);
}

#[tokio::test(start_paused = true)]
async fn the_traffic_is_that_of_ten_minutes_without_abandoned_requests() {
    let log = Arc::<ReplicaLog>::default();
    assert_eq!(log.report(), None);
    let (answered, abandoned) = (log.begin(), log.begin());
    assert_eq!(report(&log).running, 2);
    advance(Duration::from_millis(240)).await;
    answered.end(RunEnding::Succeeded);
    drop(abandoned);
    run(&log, "fr");
    let now = report(&log);
    let (traffic, latency) = (&now.traffic, now.traffic.latency.as_ref());
    assert_eq!((now.running, traffic.requests, traffic.errors), (0, 3, 1));
    assert_eq!(latency.map(|latency| latency.p50_ms), Some(250));
    advance(Duration::from_secs(600)).await;
    let later = report(&log);
    assert_eq!((later.traffic.requests, later.total_requests), (0, 3));
}
