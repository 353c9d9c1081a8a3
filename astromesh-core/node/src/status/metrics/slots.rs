//! The metrics of the slots of this node's model servers and agents.

use crate::app::App;
use astromesh_core::api::ModelServer;
use astromesh_telemetry::metrics::Reading;

pub(super) fn read(metrics: &mut Reading<'_>, app: &App) {
    let servers = app.models.monitored_providers().servers();
    let of_servers = |value: fn(&ModelServer) -> Option<f64>| {
        let servers = servers.iter();
        servers.filter_map(move |server| Some((server.name.as_str(), value(server)?)))
    };
    metrics.gauges(
        "provider_slots",
        "How many requests a model server of this node gets at once",
        "provider",
        of_servers(|server| Some(server.parallel? as f64)),
    );
    metrics.gauges(
        "provider_slots_used",
        "Requests that a model server of this node is running",
        "provider",
        of_servers(|server| {
            Some(
                server
                    .active_requests
                    .saturating_sub(server.queued_requests)
                    .into(),
            )
        }),
    );
    metrics.gauges(
        "provider_slots_guessed",
        "1 if this node only guesses the slots of a model server, which limits cache-aware routing",
        "provider",
        of_servers(|server| Some(u8::from(server.slots_known == Some(false)).into())),
    );
    let agents = app.agents.hosted.registry().servers();
    metrics.gauges(
        "agent_slots",
        "How many runs of an agent this node does at once",
        "agent",
        (agents.iter()).filter_map(|agent| Some((agent.name.as_str(), agent.parallel? as f64))),
    );
    metrics.gauges(
        "agent_slots_used",
        "Runs of an agent that are in flight on this node",
        "agent",
        (agents.iter()).map(|agent| (agent.name.as_str(), f64::from(agent.active_requests))),
    );
}
