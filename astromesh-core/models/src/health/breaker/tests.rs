//! The transitions of the circuit breaker.

use super::*;
use crate::ModelRequest;
use Availability::{CircuitOpen, Degraded, Excluded, Ready};
use astromesh_core::model_api::ModelApi;

const SECOND: Duration = Duration::from_secs(1);

fn wanted(model: &str, bytes: usize) -> Wanted {
    Wanted {
        bytes,
        ..Wanted::chat(model)
    }
}

fn failed(wanted: &Wanted, fault: Fault) -> Event<'_> {
    Event::Failed {
        wanted,
        fault,
        reason: "has failed",
        suspicion: None,
    }
}

#[test]
fn each_fault_opens_the_circuit_of_requests_like_the_one_that_failed() {
    let (request, wait) = (wanted("a", 1_024), Some(40 * SECOND));
    let other_api = Wanted {
        api: ModelApi::Responses,
        ..request.clone()
    };
    // Each scope covers one more of these.
    let others = [
        wanted("A:latest", 4_096),
        wanted("a", 512),
        other_api,
        wanted("b", 1_024),
    ];
    let (longer, api, model, all) = (1, 2, 3, 4);
    for (fault, availability, seconds, scope) in [
        (Fault::Unreachable, CircuitOpen, 5, all),
        (Fault::Unavailable, CircuitOpen, 1, api),
        (Fault::Overloaded(wait), Excluded, 40, api),
        (Fault::Overloaded(None), CircuitOpen, 5, api),
        (Fault::RateLimited(wait), Excluded, 40, longer),
        (Fault::RateLimited(None), CircuitOpen, 5, longer),
        (Fault::Error, Degraded, 1, api),
        (Fault::FailedRun, CircuitOpen, 1, api),
        (Fault::BrokeOff, CircuitOpen, 5, model),
        (Fault::BrokeOffAtNode, CircuitOpen, 4, model),
        (Fault::Timeout, CircuitOpen, 60, api),
        (Fault::Account, CircuitOpen, 60, model),
        (Fault::LacksApi, CircuitOpen, 60, api),
        (Fault::LacksModel, CircuitOpen, 5, model),
        (Fault::WrongRefusals, CircuitOpen, 5, api),
    ] {
        let (mut breaker, now) = (CircuitBreaker::default(), Instant::now());
        let effects = breaker.observe(failed(&request, fault), now);
        assert_eq!(effects.wake_queues, Some(seconds * SECOND), "{fault:?}");
        assert_eq!(effects.log, Some(News::Fails("has failed".to_owned())));
        let at = |time| breaker.availability(&request, now + time);
        let times = [seconds * SECOND - SECOND / 2, seconds * SECOND];
        assert_eq!(times.map(at), [availability, Ready], "{fault:?}");
        for (index, other) in others.iter().enumerate() {
            let is_covered = breaker.availability(other, now) != Ready;
            assert_eq!(is_covered, index < scope, "{fault:?} {other:?}");
        }
    }
}

#[test]
fn only_an_answer_to_such_a_request_closes_a_circuit() {
    let (mut breaker, now) = (CircuitBreaker::default(), Instant::now());
    let (short, long) = (wanted("a", 512), wanted("a", 1_024));
    breaker.observe(failed(&long, Fault::RateLimited(Some(SECOND))), now);
    assert_eq!(
        breaker.observe(Event::Answered(&short), now),
        Effects::default()
    );
    assert_eq!(breaker.availability(&long, now), Excluded);
    let effects = breaker.observe(Event::Answered(&long), now);
    assert_eq!(effects.log, Some(News::Recovered));
    assert_eq!(effects.wake_queues, Some(Duration::ZERO));
    assert!(!breaker.is_open_or_half_open(&long));
}

#[test]
fn one_request_at_a_time_tests_a_half_open_circuit() {
    let (mut breaker, mut now) = (CircuitBreaker::default(), Instant::now());
    let request = wanted("a", 64);
    for _ in 0..3 {
        breaker.observe(failed(&request, Fault::Unavailable), now);
        assert_eq!(breaker.availability(&request, now), CircuitOpen);
        now += SECOND;
        assert_eq!(breaker.availability(&request, now), Ready);
        breaker.observe(Event::Sent(&request), now);
        assert_eq!(breaker.availability(&request, now), CircuitOpen);
    }
    breaker.observe(Event::Answered(&request), now);
    assert_eq!(breaker.availability(&request, now), Ready);
}

#[test]
fn errors_that_another_server_does_not_have_double_the_time() {
    let (mut breaker, mut now) = (CircuitBreaker::default(), Instant::now());
    let request = wanted("a", 64);
    for expected in [1, 2, 4, 8, 16, 30, 30] {
        breaker.observe(Event::Sent(&request), now);
        // Requests that fail together count once, and a bad request does not acquit the server.
        for _ in 0..2 {
            breaker.observe(failed(&request, Fault::Error), now);
            breaker.observe(Event::AnsweredElsewhere(&request), now);
        }
        breaker.observe(Event::FailedElsewhere(&request), now);
        let is_ready = |s: &u32| breaker.availability(&request, now + *s * SECOND) == Ready;
        assert_eq!((0..).find(is_ready), Some(expected));
        now += expected * SECOND;
    }
}

#[test]
fn a_client_that_leaves_moves_only_its_own_next_try() {
    let (mut breaker, start) = (CircuitBreaker::default(), Instant::now());
    let ask = |text: &str| {
        let body =
            format!(r#"{{"model": "m", "messages": [{{"role": "user", "content": "{text}"}}]}}"#);
        ModelRequest::chat(&body)
    };
    let (now, try_id) = (start + 3 * SECOND, ask("a").try_id());
    breaker.observe(Event::ClientLeft { try_id, start }, now);
    assert!(breaker.has_left(&ask("a"), now));
    assert!(!breaker.has_left(&ask("b"), now));
    assert!(!breaker.has_left(&ask("a"), now + 60 * SECOND));
    assert_eq!(breaker.availability(&wanted("m", 1), now), Ready);
    breaker.observe(Event::Answered(&wanted("m", 1)), now);
    assert!(!breaker.has_left(&ask("a"), now));
    breaker.observe(Event::ClientLeft { try_id, start }, now);
    assert!(
        !breaker.has_left(&ask("a"), now),
        "it has answered somebody meanwhile"
    );
}

#[test]
fn a_health_check_closes_only_what_it_can_judge() {
    let (mut breaker, now) = (CircuitBreaker::default(), Instant::now());
    assert!(
        breaker
            .observe(Event::CheckFailed("is away"), now)
            .is_outage
    );
    breaker.observe(failed(&wanted("m", 1), Fault::Unavailable), now);
    let changes = [(); 2].map(|()| breaker.observe(Event::CheckPassed, now).has_changed);
    assert_eq!(changes, [true, false]);
    assert_eq!(breaker.availability(&wanted("m", 1), now), CircuitOpen);
    assert_eq!(breaker.availability(&wanted("n", 1), now), Ready);
}

#[test]
fn only_the_detector_ends_a_stall_and_names_of_models_do_not_fill_the_memory() {
    let (mut breaker, now) = (CircuitBreaker::default(), Instant::now());
    let stall = (
        PauseScope::default(),
        EngineState::Stalled("has stalled".to_owned()),
    );
    let check = Event::EngineChecked(Some(&stall));
    let changes = [now, now + SECOND].map(|at| breaker.observe(check, at).has_changed);
    assert_eq!(changes, [true, false]);
    breaker.observe(Event::Answered(&wanted("m", 1)), now);
    breaker.observe(Event::CheckFailed("is away"), now);
    breaker.observe(Event::CheckPassed, now);
    for model in 0..2 * MAX_CIRCUITS {
        breaker.observe(
            failed(&wanted(&model.to_string(), 1), Fault::LacksModel),
            now,
        );
    }
    assert_eq!(breaker.circuits.len(), MAX_CIRCUITS);
    let later = now + 6_000 * SECOND;
    assert_eq!(breaker.availability(&wanted("m", 1), later), CircuitOpen);
    assert_eq!(breaker.failure(later, true).as_deref(), Some("has stalled"));
    assert!(
        breaker
            .observe(Event::EngineChecked(None), later)
            .has_changed
    );
    assert_eq!(breaker.availability(&wanted("m", 1), later), Ready);
    assert_eq!(breaker.availability(&wanted("511", 1), now), CircuitOpen);
}
