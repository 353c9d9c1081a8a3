//! The health of agents and models as cells of a table, and as lines.

use crate::terminal::table::Column;
use crate::terminal::text::{ERROR, PLAIN, WARNING, problem_line};
use anstyle::Style;
use astromesh_core::api::{HealthSummary, ServiceHealth, ServiceState, Traffic, grouped};
use astromesh_core::report::health::text::{self, milliseconds, percent};
use astromesh_core::report::mesh_summary::{Problem, Severity};
use astromesh_core::text::words::count;

/// The columns that follow the name of a service. The requests are those of the last ten minutes.
pub(crate) const COLUMNS: [Column; 7] = [
    Column::left("STATE"),
    Column::right("HEALTHY"),
    Column::right("QUEUE"),
    Column::right("REQUESTS"),
    Column::right("ERRORS"),
    Column::right("P50"),
    Column::right("CACHED"),
];

/// Returns a cell for each of the [`COLUMNS`]: `-` if there is no value, or the daemon does not report health.
pub(crate) fn cells(service: Option<&ServiceHealth>) -> [String; 7] {
    let cells = service.map(|service| {
        let (traffic, queued) = (&service.traffic, service.queued_requests);
        let of_requests = |number| (traffic.requests > 0).then(|| grouped(number));
        [
            Some(service.state.to_string()),
            Some(format!(
                "{}/{}",
                service.healthy_replicas, service.total_replicas
            )),
            (queued > 0).then(|| queued.to_string()),
            of_requests(traffic.requests),
            of_requests(traffic.errors),
            traffic.latency.as_ref().map(|it| milliseconds(it.p50_ms)),
            traffic.cached_share().map(percent),
        ]
    });
    (cells.unwrap_or_default()).map(|cell| cell.unwrap_or_else(|| "-".to_owned()))
}

/// Returns the style of the row of a service.
pub(crate) fn row_style(state: ServiceState) -> Style {
    match state {
        ServiceState::Down => ERROR,
        ServiceState::Degraded => WARNING,
        ServiceState::Healthy | ServiceState::Unknown => PLAIN,
    }
}

/// Says which replicas of a service have which problem. `None` if none has one.
pub(crate) fn line(service: &ServiceHealth) -> Option<String> {
    let severity = match service.state {
        ServiceState::Down => Severity::Error,
        ServiceState::Degraded => Severity::Warning,
        ServiceState::Healthy | ServiceState::Unknown => Severity::Intended,
    };
    Some(problem_line(&Problem::new(
        severity,
        text::problem(service)?,
    )))
}

/// Returns the lines of a status that count the agents and the models by their states.
pub(crate) fn count_lines(summary: &HealthSummary) -> [String; 2] {
    [
        format!("Agents    {}", summary.agents),
        format!("Models    {}", summary.models),
    ]
}

/// Describes the requests of a replica: `60 requests and 2 errors in 10 min`. `None` if it has had none.
pub(crate) fn traffic(traffic: &Traffic) -> Option<String> {
    let (requests, errors) = (
        count(traffic.requests, "request"),
        count(traffic.errors, "error"),
    );
    (traffic.requests > 0).then(|| format!("{requests} and {errors} in 10 min"))
}
