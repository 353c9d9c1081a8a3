//! Runs the record that the circuit breaker replaces beside it, on random events. Each event becomes the calls that its sender made.
#![allow(dead_code)]

mod breakdowns;
mod record;

use super::CircuitBreaker;
use super::event::{Effects, EngineState, Event, Fault, News, ProbeResult, Suspicion};
use crate::ModelRequest;
use crate::formats::request::Wanted;
use astromesh_core::api::PauseScope;
use astromesh_core::model_api::ModelApi;
use astromesh_core::model_api::server_error::ErrorSubject;
use futures_util::FutureExt;
use maia::Rng;
use record::{Cause, HealthRecord, NewPause, PauseState};
use std::time::Duration;
use tokio::time::Instant;

const SECOND: Duration = Duration::from_secs(1);

fn pause(fault: Fault, wanted: &Wanted) -> NewPause {
    let api = |cause, seconds| NewPause::of_api(wanted, cause, seconds * SECOND);
    let model = |cause, seconds| NewPause::of_model(wanted, cause, seconds * SECOND);
    let until = |cause, wait: Option<Duration>| match wait {
        Some(wait) => NewPause::of_api(wanted, cause, wait),
        None => api(Cause::Failure, 5),
    };
    match fault {
        Fault::Unreachable => NewPause {
            scope: PauseScope::default(),
            ..api(Cause::Unreachable, 5)
        },
        Fault::Unavailable => api(Cause::Failure, 1),
        Fault::Overloaded(wait) => until(Cause::Overloaded, wait),
        Fault::RateLimited(wait) => {
            let mut pause = until(Cause::RateLimited, wait);
            pause.scope.min_bytes = wanted.bytes;
            pause
        }
        Fault::Error => api(Cause::Error, 1),
        Fault::FailedRun => api(Cause::Breakdown, 1),
        Fault::BrokeOff => model(Cause::Breakdown, 5),
        Fault::BrokeOffAtNode => model(Cause::Failure, 4),
        Fault::Timeout => api(Cause::Failure, 60),
        Fault::Account => model(Cause::Failure, 60),
        Fault::LacksApi => api(Cause::Unfit, 60),
        Fault::LacksModel => model(Cause::Unfit, 5),
        Fault::WrongRefusals => api(Cause::Refusal, 5),
    }
}

fn observe(
    old: &HealthRecord,
    evidence: &breakdowns::Breakdowns,
    event: &Event<'_>,
    now: Instant,
) -> Effects {
    let mut effects = Effects::default();
    let outage = old.next_outage();
    let open = |pause: NewPause, reason: &str| {
        old.pause(pause, reason.to_owned(), now)
            .then(|| News::Fails(reason.to_owned()))
    };
    match *event {
        Event::Sent(wanted) => old.begin(wanted, now),
        Event::Answered(wanted) => {
            effects.wake_queues =
                (old.state(wanted, now) != PauseState::Ready).then_some(Duration::ZERO);
            effects.log = old.answered(wanted, now).then_some(News::Recovered);
        }
        Event::Completed(wanted) if wanted.api.runs_model() => {
            evidence.record_answer(&wanted.model)
        }
        Event::Completed(_) => {}
        Event::Refused(wanted) => effects.needs_second_server = old.count_refusal(wanted, now) >= 5,
        Event::Failed {
            wanted,
            fault,
            reason,
            suspicion,
        } => {
            let mut pause = pause(fault, wanted);
            if let Some(it) = suspicion {
                let judgement =
                    evidence.record_failure(&wanted.model, it.try_id, it.subject, it.can_probe);
                pause.cause = if judgement.is_broken {
                    Cause::Breakdown
                } else {
                    Cause::Error
                };
                effects.needs_probe = judgement.needs_probe;
            }
            effects.wake_queues = Some(pause.lasts);
            effects.log = open(pause, reason);
            if fault == Fault::BrokeOff {
                old.set_crashed(wanted, true);
            }
        }
        Event::AnsweredElsewhere(wanted) => old.confirm_error(wanted),
        Event::FailedElsewhere(wanted) => {
            old.excuse_error(wanted, now);
            effects.wake_queues = Some(Duration::ZERO);
        }
        Event::Crashed(wanted) => old.set_crashed(wanted, true),
        Event::CheckedAfterError { wanted, is_down } => {
            old.set_crashed(wanted, is_down);
            if is_down {
                old.set_broken(wanted, true);
                effects.wake_queues = Some(Duration::ZERO);
            }
        }
        Event::ProbeEnded {
            wanted,
            fault,
            result,
        } => {
            let (reason, cause, lasts) = match result {
                ProbeResult::Passed => (None, Cause::Breakdown, 5 * SECOND),
                ProbeResult::Failed(reason) => (Some(reason), Cause::Breakdown, 5 * SECOND),
                ProbeResult::Restarting(reason) => (Some(reason), Cause::Failure, SECOND),
            };
            let is_broken = evidence.record_probe(&wanted.model, reason.is_some());
            if let Some(reason) = reason {
                effects.log = open(
                    NewPause {
                        cause,
                        lasts,
                        ..pause(fault, wanted)
                    },
                    reason,
                );
                old.confirm_error(wanted);
            } else if !is_broken {
                old.set_broken(wanted, false);
            }
            effects.wake_queues = Some(lasts);
        }
        Event::Unloaded(wanted) => effects.has_changed = old.begin_alone(wanted, now),
        Event::ClientLeft { try_id, start } => old.client_left(try_id, start, now),
        Event::PortChecked { is_closed } => old.set_closed(is_closed, now),
        Event::CheckPassed => {
            effects.has_changed = old.reached();
            effects.log = effects.has_changed.then_some(News::Recovered);
        }
        Event::CheckFailed(reason) => {
            effects.has_changed = !old.is_unreachable();
            effects.log = open(pause(Fault::Unreachable, &Wanted::chat("")), reason);
        }
        Event::EngineChecked(finding) => {
            let finding = finding.map(|(scope, state)| {
                let state = match state {
                    EngineState::Reading => record::EngineState::Reading,
                    EngineState::Silent => record::EngineState::Silent,
                    EngineState::Stalled(reason) => record::EngineState::Stalled(reason.clone()),
                };
                (scope.clone(), state)
            });
            effects.has_changed = old.set_stall(finding, now);
        }
    }
    // The end of a stall now wakes the open requests too, which find nothing to do.
    let has_stall_ended = matches!(event, Event::EngineChecked(None)) && effects.has_changed;
    effects.is_outage = outage.now_or_never().is_some() || has_stall_ended;
    effects
}

fn one<'a, T>(rng: &mut Rng, all: &'a [T]) -> &'a T {
    &all[rng.below(all.len())]
}

#[test]
fn the_breaker_does_what_the_record_did() {
    use Fault::*;
    let mut kinds = Vec::new();
    for api in [
        ModelApi::ChatCompletions,
        ModelApi::Responses,
        ModelApi::Tokenize,
    ] {
        for (model, bytes) in [("a", 64), ("a", 4_096), ("A:latest", 64), ("b", 64)] {
            kinds.push(Wanted {
                api,
                bytes,
                ..Wanted::chat(model)
            });
        }
    }
    let requests: Vec<_> = (0..10)
        .map(|text| {
            ModelRequest::chat(&format!(
                r#"{{"model": "a", "messages": [{{"role": "user", "content": "{text}"}}]}}"#
            ))
        })
        .collect();
    let waits = [
        None,
        Some(Duration::ZERO),
        Some(2 * SECOND),
        Some(40 * SECOND),
    ];
    let of_a = PauseScope {
        model: Some("a".to_owned()),
        ..PauseScope::default()
    };
    let states = [
        EngineState::Reading,
        EngineState::Silent,
        EngineState::Stalled("stalled".to_owned()),
    ];
    let findings: Vec<_> = [PauseScope::default(), of_a]
        .iter()
        .flat_map(|scope| states.clone().map(|it| (scope.clone(), it)))
        .collect();
    for seed in 0..400 {
        let rng = &mut Rng::from_seed(seed);
        let (mut new, mut now) = (CircuitBreaker::default(), Instant::now());
        let (old, evidence) = (HealthRecord::default(), breakdowns::Breakdowns::default());
        // Each run has its own mix, so that some have long series of one kind.
        let mix: Vec<_> = (0..8).map(|_| rng.below(20)).collect();
        let kinds = &kinds[..1 + rng.below(kinds.len())];
        for step in 0..300 {
            now += *one(rng, &[0, 0, 100, 500, 1_000, 3_000, 20_000]) * SECOND / 1_000;
            let (wanted, wait) = (one(rng, kinds), *one(rng, &waits));
            let fault = *one(
                rng,
                &[
                    Unreachable,
                    Unavailable,
                    Overloaded(wait),
                    RateLimited(wait),
                    Error,
                    Error,
                    FailedRun,
                    BrokeOff,
                    BrokeOffAtNode,
                    Timeout,
                    Account,
                    LacksApi,
                    LacksModel,
                    WrongRefusals,
                ],
            );
            let (reason, flag, try_id) = (
                *one(rng, &["", "x", "y"]),
                rng.below(2) == 0,
                one(rng, &requests).try_id(),
            );
            let suspicion = Suspicion {
                try_id: (rng.below(5) > 0).then_some(try_id),
                subject: *one(
                    rng,
                    &[
                        None,
                        Some(ErrorSubject::Unknown),
                        Some(ErrorSubject::Loading),
                    ],
                ),
                can_probe: flag,
            };
            let event = match *one(rng, &mix) {
                0 | 16 => Event::Sent(wanted),
                1 => Event::Answered(wanted),
                2 => Event::Completed(wanted),
                3 => Event::Refused(wanted),
                4 | 17 => Event::AnsweredElsewhere(wanted),
                5 => Event::FailedElsewhere(wanted),
                6 => Event::Crashed(wanted),
                7 => Event::CheckedAfterError {
                    wanted,
                    is_down: flag,
                },
                8 => Event::ProbeEnded {
                    wanted,
                    fault,
                    result: *one(
                        rng,
                        &[
                            ProbeResult::Passed,
                            ProbeResult::Failed("p"),
                            ProbeResult::Restarting("r"),
                        ],
                    ),
                },
                9 => Event::Unloaded(wanted),
                10 => Event::ClientLeft {
                    try_id,
                    start: now - *one(rng, &[0, 2]) * SECOND,
                },
                11 => Event::PortChecked { is_closed: flag },
                12 => Event::CheckPassed,
                13 => Event::CheckFailed("away"),
                14 => Event::EngineChecked(flag.then(|| one(rng, &findings))),
                15 => Event::Failed {
                    wanted,
                    fault,
                    reason,
                    suspicion: Some(suspicion),
                },
                _ => Event::Failed {
                    wanted,
                    fault,
                    reason,
                    suspicion: None,
                },
            };
            let place = format!("seed {seed}, step {step}: {event:?}");
            let expected = observe(&old, &evidence, &event, now);
            assert_eq!(new.observe(event, now), expected, "{place}");
            let at = now + *one(rng, &[0, 1, 4, 10]) * SECOND;
            for wanted in kinds {
                let (model, exclusion) = (&wanted.model, old.exclusion(wanted, at));
                assert_eq!(
                    new.availability(wanted, at) as u8,
                    old.state(wanted, at) as u8,
                    "{place}"
                );
                assert_eq!(
                    new.wait_left(wanted, at),
                    old.short_pause(wanted, at),
                    "{place}"
                );
                assert_eq!(
                    new.exclusion(wanted, at)
                        .map(|it| (it.is_rate_limit, it.left)),
                    exclusion.map(|(cause, left)| (cause == Cause::RateLimited, left)),
                    "{place}"
                );
                assert_eq!(
                    format!("{:?}", new.outage(wanted)),
                    format!("{:?}", old.outage(wanted)),
                    "{place}"
                );
                assert_eq!(
                    (
                        new.is_open_or_half_open(wanted),
                        new.is_down(wanted),
                        new.excludes_model(model, at),
                        new.swap(model),
                        new.must_load(model)
                    ),
                    (
                        old.is_in_doubt(wanted),
                        old.is_down(wanted),
                        old.excludes_model(model, at),
                        old.swap(model),
                        old.must_load(model)
                    ),
                    "{place}"
                );
            }
            let request = one(rng, &requests);
            assert_eq!(
                (
                    new.published(at),
                    new.failure(at, flag),
                    new.is_about_model("x"),
                    new.is_unreachable(),
                    new.is_abandoned(),
                    new.has_left(request, at),
                    new.would_fail(request),
                    new.has_answered_since(now)
                ),
                (
                    old.published(at),
                    old.failure(at, flag),
                    old.is_about_model("x"),
                    old.is_unreachable(),
                    old.is_abandoned(),
                    old.has_left(request, at),
                    evidence.would_fail(request),
                    old.has_answered_since(now)
                ),
                "{place}"
            );
        }
    }
}
