//! One request in words: where its time went, and why it went to its server. The command line and the dashboard show the same steps. The
//! texts contain names from clients and other nodes, which the caller must escape.

use crate::api::{
    AttemptOutcome, CandidateCost, RecordedChoice, RequestAttempt, RequestOutcome, RequestRecord,
    grouped, size,
};
use crate::report::health::text::milliseconds;

/// One line about a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Step {
    /// What it is about, such as `queue`.
    pub name: &'static str,
    /// How long that took, if it is a part of the request's time.
    pub duration_ms: Option<u32>,
    /// What happened.
    pub text: String,
}

/// The three parts of the time of a request, which add up to its total.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Phases {
    /// The wait for a slot.
    pub queue_ms: u32,
    /// From then until the first output. For an answer that is no stream, this is 0.
    pub first_token_ms: u32,
    /// The rest.
    pub answer_ms: u32,
}

impl Phases {
    /// Those of a request.
    pub fn of(request: &RequestRecord) -> Self {
        let until_output = request
            .first_token_ms
            .map(|first| first.min(request.total_ms));
        // The rest of an answer may have waited, too.
        let queue_ms = request
            .queue_ms
            .min(until_output.unwrap_or(request.total_ms));
        let until_output = until_output.unwrap_or(queue_ms);
        Self {
            queue_ms,
            first_token_ms: until_output - queue_ms,
            answer_ms: request.total_ms - until_output,
        }
    }
}

/// The status that the client has got, with the outcome if that says more: `200`, `200 failed`, `waiting`.
pub fn status(request: &RequestRecord) -> String {
    match (request.status, request.outcome) {
        (None, outcome) => outcome.name().to_owned(),
        (Some(status), RequestOutcome::Success) | (Some(status @ 300..), _) => status.to_string(),
        (Some(status), outcome) => format!("{status} {}", outcome.name()),
    }
}

/// The replica that has had the request last: `gpu-1/vllm`.
pub fn place(request: &RequestRecord) -> Option<String> {
    last_attempt(request).map(RequestAttempt::place)
}

/// The last attempt that may have reached a model server or an agent. If none has, the last attempt that was not declined.
pub fn last_attempt(request: &RequestRecord) -> Option<&RequestAttempt> {
    use AttemptOutcome::{NotSent, Rejected, SlowConnection, Unavailable};
    let may_have_reached_replica = |attempt: &&RequestAttempt| {
        let has_run_nothing = matches!(
            attempt.outcome,
            Some(Rejected | Unavailable | NotSent | SlowConnection)
        );
        attempt.server.is_some() || !has_run_nothing
    };
    let attempts = request.attempts.iter();
    let mut sent = attempts.filter(|attempt| !attempt.is_declined());
    (sent.clone().rfind(may_have_reached_replica)).or_else(|| sent.next_back())
}

/// The steps of a request, in their order.
pub fn steps(request: &RequestRecord) -> Vec<Step> {
    let phases = Phases::of(request);
    let mut steps = Vec::new();
    let mut add = |name, duration_ms, text| {
        steps.push(Step {
            name,
            duration_ms,
            text,
        });
    };
    if phases.queue_ms > 0 || request.outcome == RequestOutcome::Waiting {
        add("queue", Some(phases.queue_ms), queue(request));
    }
    let sent: Vec<_> = request
        .attempts
        .iter()
        .filter(|attempt| !attempt.is_declined())
        .collect();
    let (first_ones, failovers) = sent.split_at(
        sent.iter()
            .take_while(|attempt| attempt.after_tokens.is_none())
            .count(),
    );
    let (serving, failed) = match first_ones.split_last() {
        Some((last, earlier)) if request.status.is_none_or(|status| status < 400) => {
            (Some(*last), earlier)
        }
        _ => (None, first_ones),
    };
    for attempt in failed {
        add(
            "attempt",
            Some(duration_ms(request, attempt)),
            ended(attempt),
        );
    }
    if let Some(attempt) = serving {
        // After a failover, the numbers are those of another server.
        let source = if failovers.is_empty() {
            with_cache(request, attempt)
        } else {
            attempt.place()
        };
        // The time before this attempt belongs to the failed attempts.
        let start_ms = if failed.is_empty() {
            0
        } else {
            attempt.start_ms
        };
        if let Some(first_token_ms) = request.first_token_ms {
            let own_ms = first_token_ms.saturating_sub(start_ms);
            add(
                "first token",
                Some(phases.first_token_ms.min(own_ms)),
                source,
            );
            add("answer", Some(phases.answer_ms), answer(request, phases));
        } else {
            let tokens = request
                .tokens
                .answer
                .map(|tokens| format!("; {} in the answer", token_count(tokens)));
            // Without a first token, nobody knows how much of this time was the answer.
            let own_ms = request.total_ms.saturating_sub(start_ms);
            add(
                "running",
                Some(phases.answer_ms.min(own_ms)),
                source + &tokens.unwrap_or_default(),
            );
        }
    }
    for attempt in failovers {
        let (time, tokens) = (
            milliseconds(attempt.start_ms),
            token_count(attempt.after_tokens.unwrap_or_default()),
        );
        add(
            "failover",
            None,
            format!("after {time} and {tokens}, to {}", ended(attempt)),
        );
    }
    if let Some(refusal) = request.refusal {
        add("refused", None, refusal.text().to_owned());
    }
    if let Some(attempt) = serving {
        for (chosen, choice) in [
            (attempt.node.clone(), &attempt.node_choice),
            (attempt.place(), &attempt.server_choice),
        ] {
            let Some(RecordedChoice { reason, costs }) = choice else {
                continue;
            };
            add("chosen", None, format!("{chosen}: {reason}"));
            if let [best, others @ ..] = &costs[..] {
                for other in others {
                    add("not chosen", None, not_chosen(other, best));
                }
            }
        }
    }
    steps
}

/// The time from the start of one of the request's attempts to the next one, or to the end.
fn duration_ms(request: &RequestRecord, attempt: &RequestAttempt) -> u32 {
    let mut from_this = request
        .attempts
        .iter()
        .skip_while(|other| !std::ptr::eq(*other, attempt));
    let end_ms = from_this
        .nth(1)
        .map_or(request.total_ms, |next| next.start_ms);
    end_ms.saturating_sub(attempt.start_ms)
}

fn queue(request: &RequestRecord) -> String {
    let verb = if request.outcome == RequestOutcome::Waiting {
        "waits"
    } else {
        "waited"
    };
    match request
        .attempts
        .iter()
        .find(|attempt| attempt.is_declined())
    {
        Some(full) => format!(
            "{verb} for a slot; its first choice, {}, had none",
            full.node
        ),
        None => format!(
            "{verb} for a slot of {}",
            place(request).unwrap_or_else(|| request.node.clone())
        ),
    }
}

fn token_count(tokens: u64) -> String {
    let noun = if tokens == 1 { "token" } else { "tokens" };
    format!("{} {noun}", grouped(tokens))
}

fn ended(attempt: &RequestAttempt) -> String {
    format!(
        "{}: {}",
        attempt.place(),
        attempt
            .outcome
            .as_ref()
            .map_or("running", AttemptOutcome::as_str)
    )
}

/// Where the attempt was, what the server had cached, and what it was expected to have.
fn with_cache(request: &RequestRecord, attempt: &RequestAttempt) -> String {
    let place = attempt.place();
    let Some(prompt) = request.tokens.prompt else {
        return place;
    };
    let mut text = match request.tokens.cached {
        Some(cached) => format!(
            "{place}: {} of {} cached",
            grouped(cached),
            token_count(prompt)
        ),
        None => format!("{place}: {} in the prompt", token_count(prompt)),
    };
    let mut choices = [&attempt.server_choice, &attempt.node_choice]
        .into_iter()
        .flatten();
    if let Some(cost) = choices.find_map(|choice| choice.costs.first())
        && let Some(expected) = prompt
            .saturating_mul(cost.cached_bytes)
            .checked_div(request.prompt_bytes.unwrap_or_default())
        && expected > 0
    {
        text += &format!("; about {} were expected in the cache", grouped(expected));
    }
    text
}

fn answer(request: &RequestRecord, phases: Phases) -> String {
    let mut parts = Vec::new();
    if let Some(tokens) = request.tokens.answer {
        parts.push(token_count(tokens));
        let speed = tokens
            .saturating_sub(1)
            .saturating_mul(1_000)
            .checked_div(phases.answer_ms.into());
        parts.extend(
            speed
                .filter(|_| tokens > 1)
                .map(|speed| format!("{} a second", grouped(speed))),
        );
    }
    if request.outcome != RequestOutcome::Success {
        parts.push(request.outcome.name().to_owned());
    }
    parts.join(", ")
}

fn not_chosen(other: &CandidateCost, chosen: &CandidateCost) -> String {
    let mut facts = vec![match other.cached_bytes {
        0 => "nothing cached".to_owned(),
        bytes => format!("{} cached", size(bytes)),
    }];
    if other.backlog_bytes > 0 {
        facts.push(format!("a backlog of {}", size(other.backlog_bytes)));
    }
    if other.load > 0 {
        facts.push(format!("{} in flight", other.load));
    }
    if other.bytes_per_second != chosen.bytes_per_second {
        facts.push(format!("reads {} a second", size(other.bytes_per_second)));
    }
    if other.replaced_bytes > 0 {
        facts.push(format!(
            "would lose {} of another conversation",
            size(other.replaced_bytes)
        ));
    }
    if other.overfills_context {
        facts.push("no room in its context".to_owned());
    }
    let cost = |of: &CandidateCost| milliseconds((of.seconds * 1_000.0).round() as u32);
    format!(
        "{}: {}, cost {} against {}",
        other.name,
        facts.join(", "),
        cost(other),
        cost(chosen)
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn lines(request: serde_json::Value) -> Vec<String> {
        let steps = steps(&serde_json::from_value(request).expect("a record"));
        let line = |step: Step| {
            format!(
                "{} {}: {}",
                step.name,
                step.duration_ms.unwrap_or_default(),
                step.text
            )
        };
        steps.into_iter().map(line).collect()
    }

    #[test]
    fn the_steps_say_where_the_time_went_and_what_was_expected() {
        let costs = json!([{"name": "gpu-1", "cached_bytes": 48_000, "seconds": 0.9}, {"name": "gpu-2", "load": 2, "seconds": 6.2}]);
        let request = json!({
            "status": 200, "outcome": "success", "queue_ms": 2_100, "first_token_ms": 2_700, "total_ms": 9_400, "prompt_bytes": 49_600,
            "tokens": {"prompt": 12_400, "cached": 11_800, "answer": 310},
            "attempts": [
                {"node": "gpu-1", "outcome": "declined", "node_choice": {"reason": "it has the lowest cost"}},
                {"node": "gpu-3", "outcome": "not_sent"},
                {"node": "gpu-1", "server": "vllm", "outcome": "success", "node_choice": {"reason": "it had the first free slot", "costs": costs}},
            ],
        });
        assert_eq!(
            lines(request),
            [
                "queue 2100: waited for a slot; its first choice, gpu-1, had none",
                "attempt 0: gpu-3: not_sent",
                "first token 600: gpu-1/vllm: 11,800 of 12,400 tokens cached; about 12,000 were expected in the cache",
                "answer 6700: 310 tokens, 46 a second",
                "chosen 0: gpu-1: it had the first free slot",
                "not chosen 0: gpu-2: nothing cached, 2 in flight, cost 6.2 s against 900 ms",
            ]
        );
    }

    #[test]
    fn the_place_is_the_last_replica_that_may_have_had_the_request() {
        let first = json!({"node": "desk", "server": "llama", "outcome": "rejected"});
        for (outcome, expected) in [
            (Some("rejected"), "desk/llama"),
            (Some("unavailable"), "desk/llama"),
            (Some("not_sent"), "desk/llama"),
            (Some("declined"), "desk/llama"),
            (Some("timeout"), "shelf"),
            (Some("broken"), "shelf"),
            (None, "shelf"),
        ] {
            let last = json!({"node": "shelf", "outcome": outcome});
            let place_of = |attempts| {
                place(&serde_json::from_value(json!({ "attempts": attempts })).expect("a record"))
            };
            assert_eq!(place_of(json!([first, last])).as_deref(), Some(expected));
            assert_eq!(
                place_of(json!([last])).is_none(),
                outcome == Some("declined")
            );
        }
    }

    #[test]
    fn times_of_another_node_that_contradict_each_other_still_add_up() {
        let request = RequestRecord {
            queue_ms: 9,
            first_token_ms: Some(7),
            total_ms: 5,
            ..RequestRecord::default()
        };
        assert_eq!(
            Phases::of(&request),
            Phases {
                queue_ms: 5,
                first_token_ms: 0,
                answer_ms: 0
            }
        );
    }
}
