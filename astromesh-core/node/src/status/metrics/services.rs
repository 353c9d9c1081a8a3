//! The metrics of health: the states of all agents and models, and the requests of the replicas on this node.

use crate::app::App;
use crate::status::{servers, services};
use astromesh_core::api::{MeshHealth, ServiceState};
use astromesh_core::config::settings::Service;
use astromesh_core::report::health::replicas_of;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

/// Services with series of their own, at most. The worst come first.
const MAX_SERVICES: usize = 512;

const STATES: [ServiceState; 4] = [
    ServiceState::Healthy,
    ServiceState::Degraded,
    ServiceState::Down,
    ServiceState::Unknown,
];

/// The type and the name of a service, and one more label.
type Labels = [(&'static str, String); 3];

fn labels(kind: &str, service: &str, (label, value): (&'static str, &str)) -> Labels {
    let labels = [("type", kind), ("name", service), (label, value)];
    labels.map(|(label, value)| (label, value.to_owned()))
}

pub(super) fn read(registry: &mut Registry, app: &App) {
    own_replicas(registry, app);
    // A node without clients does not follow the lists of the others, and would judge a service by its own replica.
    if app.has(Service::Api) {
        let mesh = app.mesh.as_ref().map(|mesh| services::members(app, mesh));
        let nodes = servers::known(app, &app.models.monitored_providers());
        all_services(registry, &services::assess(app, nodes, mesh.as_ref()));
    }
}

fn all_services(registry: &mut Registry, health: &MeshHealth) {
    let states = Family::<Labels, Gauge>::default();
    let replicas = Family::<Labels, Gauge>::default();
    for service in health.services.iter().take(MAX_SERVICES) {
        let labels = |state| labels(service.kind.name(), &service.name, ("state", state));
        for state in STATES {
            let gauge = states.get_or_create(&labels(state.name()));
            gauge.set((state == service.state).into());
        }
        // Alerts need a value also if no replica is healthy.
        replicas.get_or_create(&labels("healthy")).set(0);
        for replica in &service.replicas {
            replicas.get_or_create(&labels(replica.state.name())).inc();
        }
    }
    registry.register(
        "service_state",
        "1 for the present state of each agent and model of the mesh, and 0 for the other states",
        states,
    );
    registry.register(
        "service_replicas",
        "Replicas of each agent and model of the mesh, by state",
        replicas,
    );
}

fn own_replicas(registry: &mut Registry, app: &App) {
    let requests = Family::<Labels, Counter>::default();
    let errors = Family::<Labels, Counter>::default();
    let own = servers::own(app, &app.models.monitored_providers());
    let used = replicas_of(&own).filter_map(|replica| Some((replica, replica.report?)));
    for (replica, report) in used.take(MAX_SERVICES) {
        let provider = ("provider", replica.provider);
        let labels = labels(replica.kind.name(), replica.name, provider);
        requests
            .get_or_create(&labels)
            .inc_by(report.total_requests);
        errors.get_or_create(&labels).inc_by(report.total_errors);
    }
    registry.register(
        "replica_requests",
        "Requests that an agent or a model of this node has ended, whichever gateway sent them",
        requests,
    );
    registry.register(
        "replica_errors",
        "Requests that an agent or a model of this node has failed",
        errors,
    );
}
