//! The views of all requests and of one request, each with a bar for the queue, the first token and the answer.

use super::address::{Address, View, requests_href};
use super::state_label::Tone;
use crate::app::App;
use crate::status::requests::{self, why_closed};
use askama::Template;
use astromesh_core::api::{MissingNode, RequestFilter, RequestOutcome, RequestRecord};
use astromesh_core::report::health::text::milliseconds;
use astromesh_core::report::request_steps::{self, Phases, Step};
use astromesh_core::text::words::age;
use astromesh_mesh::events::unix_seconds;
use std::time::Duration;

/// How long the page waits for the requests of other nodes.
const TIMEOUT: Duration = Duration::from_secs(1);

/// How many requests are shown, and among how many the words of the filter are searched.
const MAX_ROWS: usize = 100;
const MAX_SEARCHED: usize = RequestFilter::MAX_LIMIT;

/// The link to slow requests lists those that took so long.
pub(super) const SLOW_MS: u32 = 5_000;

#[derive(Template)]
#[template(path = "request_list.html")]
struct ListView<'a> {
    address: &'a Address,
    /// The links that narrow the list, each with whether it is the present one.
    choices: [(&'static str, String, bool); 3],
    rows: Vec<Row>,
    missing: Vec<MissingNode>,
}

#[derive(Template)]
#[template(path = "request.html")]
struct RequestView<'a> {
    id: &'a str,
    /// A client may give several requests the same id.
    requests: Vec<(Row, Vec<Step>)>,
    missing: Vec<MissingNode>,
}

#[derive(Template)]
#[template(path = "requests_closed.html")]
struct ClosedView {
    reason: String,
}

/// The time of a request as three parts of one bar.
#[derive(Template)]
#[template(path = "time_bar.html")]
struct TimeBar {
    phases: Phases,
    /// The time that the whole width stands for.
    width_ms: u32,
}

/// A request, with the texts that the views show of it.
struct Row {
    request: RequestRecord,
    href: String,
    /// Empty if the request names no agent or model.
    target_href: String,
    status: String,
    tone: Tone,
    place: String,
    age: String,
    bar: TimeBar,
}

/// Says why this caller sees no requests.
pub(super) fn closed(app: &App) -> String {
    ClosedView {
        reason: why_closed(app),
    }
    .to_string()
}

pub(super) async fn list(app: &App, address: &Address) -> String {
    let wanted = &address.requests;
    let limit = if address.filter.is_empty() {
        MAX_ROWS
    } else {
        MAX_SEARCHED
    };
    let mut list = requests::all(
        app,
        &RequestFilter {
            limit,
            ..wanted.clone()
        },
        TIMEOUT,
    )
    .await;
    list.requests.retain(|request| {
        let own = [&request.id, &request.client, &request.name, &request.node].map(String::as_str);
        let nodes = request.attempts.iter().map(|attempt| attempt.node.as_str());
        address
            .filter
            .matches(own.into_iter().chain(nodes).chain([request.outcome.name()]))
    });
    list.requests.truncate(MAX_ROWS);
    let longest_ms = list
        .requests
        .iter()
        .map(|request| request.total_ms)
        .max()
        .unwrap_or_default();
    let choice = |name, is_failed, min_ms| {
        let filter = RequestFilter {
            is_failed,
            min_ms,
            ..wanted.clone()
        };
        (name, requests_href(&filter), filter == *wanted)
    };
    let view = ListView {
        address,
        choices: [
            choice("All", false, 0),
            choice("Failed", true, 0),
            choice("Slow", false, SLOW_MS),
        ],
        rows: list
            .requests
            .into_iter()
            .map(|request| Row::new(request, longest_ms))
            .collect(),
        missing: list.missing,
    };
    view.to_string()
}

/// `None` if all nodes have answered, and none has a request with this id.
pub(super) async fn one(app: &App, id: &str) -> Option<String> {
    let filter = RequestFilter {
        id: Some(id.to_owned()),
        ..RequestFilter::default()
    };
    let list = requests::all(app, &filter, TIMEOUT).await;
    if list.requests.is_empty() && list.missing.is_empty() {
        return None;
    }
    let requests = list.requests.into_iter().map(|request| {
        let (steps, total_ms) = (request_steps::steps(&request), request.total_ms);
        (Row::new(request, total_ms), steps)
    });
    Some(
        RequestView {
            id,
            requests: requests.collect(),
            missing: list.missing,
        }
        .to_string(),
    )
}

impl Row {
    fn new(request: RequestRecord, width_ms: u32) -> Self {
        let target = request
            .kind
            .map(|kind| View::Service(kind, request.name.clone()));
        Self {
            href: View::Request(request.id.clone()).href(),
            target_href: target.map(|view| view.href()).unwrap_or_default(),
            status: request_steps::status(&request),
            tone: match request.outcome {
                RequestOutcome::Success => Tone::Good,
                RequestOutcome::Failed => Tone::Bad,
                RequestOutcome::Waiting => Tone::Warning,
                RequestOutcome::Running | RequestOutcome::Refused | RequestOutcome::Abandoned => {
                    Tone::Neutral
                }
            },
            place: request_steps::place(&request).unwrap_or_default(),
            age: age(unix_seconds() - request.at),
            bar: TimeBar {
                phases: Phases::of(&request),
                width_ms: width_ms.max(1),
            },
            request,
        }
    }
}
