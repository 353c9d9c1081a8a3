//! `GET /metrics`: the metrics that are counted during operation, and those that are read when the request arrives.

mod batches;
mod services;
mod slots;

use crate::api::call::{Call, HandlerResult};
use crate::app::App;
use crate::status::health::{VERSION, is_ready, outcomes};
use crate::status::servers;
use astromesh_core::api::model_copies;
use astromesh_core::http::full;
use astromesh_core::http::response::Response;
use astromesh_mesh::Phase;
use astromesh_telemetry::logging;
use astromesh_telemetry::metrics::Reading;
use hyper::header::{CONTENT_TYPE, HeaderValue};
use prometheus_client::encoding::prometheus_text;
use prometheus_client::registry::Registry;
use std::time::UNIX_EPOCH;

/// Models with series of their own, at most.
const MAX_MODELS: usize = 128;

/// Responds to the request.
pub(crate) async fn scrape(call: Call<'_>) -> HandlerResult {
    let mut text = String::new();
    let written = prometheus_text::encode(&mut text, &read(call.app));
    written.expect("writing to a string never fails");
    let mut response = Response::new(full(text));
    let kind = HeaderValue::from_static(prometheus_text::CONTENT_TYPE);
    response.headers_mut().insert(CONTENT_TYPE, kind);
    Ok(response)
}

fn read(app: &App) -> Registry {
    let mut registry = Registry::with_prefix("astromesh");
    app.context
        .metrics
        .forget_nodes(|name| app.knows_node(name));
    app.context.metrics.register(&mut registry);
    services::read(&mut registry, app);
    let mut metrics = Reading(&mut registry);
    node(&mut metrics, app);
    requests(&mut metrics, app);
    slots::read(&mut metrics, app);
    batches::read(&mut metrics, app);
    if let Some(mesh) = &app.mesh {
        mesh.read_metrics(&mut metrics);
        let nodes = servers::known(app, &app.models.monitored_providers());
        let copies = model_copies(nodes.iter()).into_iter().take(MAX_MODELS);
        metrics.gauges(
            "model_copies",
            "How many machines have a model of an Ollama server, as this node knows",
            "model",
            copies.map(|(model, nodes)| (model.to_owned(), nodes.len() as f64)),
        );
    }
    registry
}

fn node(metrics: &mut Reading<'_>, app: &App) {
    metrics.info("build", "Version of this node", "version", VERSION);
    metrics.info(
        "node",
        "Name of this node, for joins with its other metrics",
        "name",
        app.name(),
    );
    let started = app
        .context
        .lifecycle
        .start_time()
        .duration_since(UNIX_EPOCH);
    metrics.gauge(
        "start_time_seconds",
        "Start time of this node, in unix seconds",
        started.unwrap_or_default().as_secs_f64(),
    );
    metrics.flag(
        "ready",
        "1 if this node accepts traffic, as in /readyz",
        is_ready(app),
    );
    metrics.flag(
        "maintenance",
        "1 if this node takes no requests because its operator has drained or stopped it, or it has left",
        app.context.lifecycle.phase() != Phase::Running,
    );
    if let Some(ends) = app.server.certificate_ends() {
        metrics.gauge(
            "certificate_end_seconds",
            "When the certificate for HTTPS ends, in unix seconds",
            ends as f64,
        );
    }
    let open = app.server.connections();
    metrics.gauge("connections", "Open connections", open as f64);
    let sessions = app.agents.hosted.session_status();
    metrics.gauge(
        "sessions",
        "Sessions whose history this node keeps",
        sessions.kept as f64,
    );
    metrics.gauge(
        "sessions_bytes",
        "Approximate memory of these histories",
        sessions.bytes as f64,
    );
    metrics.counter(
        "sessions_lost",
        "Runs that continued a session whose history was lost",
        sessions.lost,
    );
    metrics.counter(
        "log_lines_lost",
        "Lines of the log that were lost because stderr was full or not read",
        logging::lost_lines(),
    );
}

fn requests(metrics: &mut Reading<'_>, app: &App) {
    let running = app.context.local_load.from_here();
    let elsewhere = app.context.loads.total().saturating_sub(running);
    metrics.gauges(
        "requests_in_flight",
        "Requests in flight: run by this node (here) or forwarded by it (elsewhere)",
        "at",
        [("here", running.into()), ("elsewhere", elsewhere.into())],
    );
    metrics.gauges(
        "requests_queued",
        "Requests in the queue of this node",
        "for",
        [
            ("agents", app.agents.queued() as f64),
            ("models", app.models.queued() as f64),
        ],
    );
    let ejected = app.router.ejections.ejected().into_iter();
    // Alerts need a value also if there is none.
    let this = (app.name().to_owned(), 0.0);
    metrics.gauges(
        "nodes_ejected",
        "1 for each node that this node avoids, as a whole or for one of its agents or models, because it failed or was too slow; 0 for this one",
        "node",
        [this].into_iter().chain(ejected.map(|node| (node, 1.0))),
    );
    metrics.counters(
        "requests_ended",
        "Finished requests to agents and models, failovers of streams, callbacks of channels and rejected gossip, by outcome",
        "outcome",
        outcomes(app),
    );
    metrics.counters(
        "turned_away",
        "Rejected requests and other rejections by the name of the limit",
        "bound",
        app.server.rejections.counters.snapshot(),
    );
    if let Some(traces) = &app.context.traces {
        metrics.counters(
            "trace_spans",
            "Spans that the collector accepted (sent), and discarded spans (lost)",
            "result",
            traces.snapshot(),
        );
    }
}
