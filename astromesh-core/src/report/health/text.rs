//! The health of services in words. The texts contain names and errors from other nodes, which the caller must escape.

use crate::api::{ReplicaHealth, ReplicaState, ServiceHealth, ServiceState};

/// How many nodes or services a sentence names.
const MOST_NAMED: usize = 3;

/// Says which `replicas` of a service have which problem. They are sorted by their state. `None` if there is nothing to say.
pub(super) fn reason(state: ServiceState, replicas: &[ReplicaHealth]) -> Option<String> {
    let groups = replicas.chunk_by(|one, other| one.state == other.state);
    let sentences = groups.filter_map(|group| {
        let places = some_of(&group.iter().map(ReplicaHealth::place).collect::<Vec<_>>());
        let what = match group[0].state {
            ReplicaState::Failing => format!("requests fail on {places}"),
            ReplicaState::Degraded => format!("some requests fail on {places}"),
            ReplicaState::Unavailable => format!("it is unavailable on {places}"),
            ReplicaState::Unreachable => return Some(format!("{places} cannot be reached")),
            ReplicaState::Unknown => format!("the last requests failed on {places}"),
            // Somebody wanted that, so it only explains a service without another replica.
            _ if matches!(state, ServiceState::Healthy | ServiceState::Degraded) => return None,
            other => return Some(format!("it is {other} on {places}")),
        };
        Some(match &group[0].reason {
            Some(reason) => format!("{what} ({reason})"),
            None => what,
        })
    });
    let sentences: Vec<_> = sentences.collect();
    (!sentences.is_empty()).then(|| sentences.join("; "))
}

/// Says what is wrong with a service: `agent billing is down: requests fail on worker-1 (HTTP 500: no database)`. `None` if nothing is.
pub fn problem(service: &ServiceHealth) -> Option<String> {
    let (kind, name, reason) = (service.kind, &service.name, service.reason.as_ref()?);
    Some(match service.state {
        ServiceState::Down | ServiceState::Degraded => {
            format!("{kind} {name} is {}: {reason}", service.state)
        }
        _ if service.has(ReplicaState::Unknown) => {
            format!("{kind} {name}: {reason}; the next request shows whether it has recovered")
        }
        _ => return None,
    })
}

/// Names the first few: `a`, `a and b`, `a, b, c and 4 more`.
pub fn some_of(names: &[String]) -> String {
    match names {
        [] => String::new(),
        [one] => one.clone(),
        [first @ .., last] if names.len() <= MOST_NAMED => {
            format!("{} and {last}", first.join(", "))
        }
        _ => {
            let more = names.len() - MOST_NAMED;
            format!("{} and {more} more", names[..MOST_NAMED].join(", "))
        }
    }
}

/// Returns a latency with its unit: `12 ms`, `1.5 s`, `40 s`.
pub fn milliseconds(duration_ms: u32) -> String {
    match duration_ms {
        ..1_000 => format!("{duration_ms} ms"),
        1_000..10_000 => format!("{:.1} s", f64::from(duration_ms) / 1_000.0),
        _ => format!("{} s", duration_ms / 1_000),
    }
}

/// Returns a share from 0 to 1 in percent. Only none is `0%`, and only all is `100%`.
pub fn percent(share: f64) -> String {
    match (share * 100.0).round() {
        0.0 if share > 0.0 => "<1%".to_owned(),
        100.0 if share < 1.0 => ">99%".to_owned(),
        percent => format!("{percent}%"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_list_names_its_first_three() {
        let names = ["a", "b", "c", "d", "e"].map(str::to_owned);
        let lists = [1, 2, 3, 5].map(|count| some_of(&names[..count]));
        assert_eq!(lists, ["a", "a and b", "a, b and c", "a, b, c and 2 more"]);
    }

    #[test]
    fn rounding_hides_neither_one_error_nor_one_success() {
        let shares = [0.0, 0.001, 0.5, 0.999, 1.0].map(percent);
        assert_eq!(shares, ["0%", "<1%", "50%", ">99%", "100%"]);
    }
}
