//! The table of agents, of models, or of replicas: all have the same figures.

use super::address::{Filter, View, requests_href};
use super::chart::Chart;
use super::snapshot::Snapshot;
use super::state_label::StateLabel;
use askama::Template;
use astromesh_core::api::{
    ReplicaHealth, RequestFilter, ServiceHealth, ServiceKind, Traffic, grouped,
};
use astromesh_core::report::health::text::{milliseconds, percent};

#[derive(Template)]
#[template(path = "service_table.html")]
pub(super) struct ServiceTable {
    /// The heading of the first column.
    pub(super) subject: &'static str,
    /// Whether the rows are services. A replica has no replicas, and requests wait for any replica of their service.
    pub(super) has_services: bool,
    /// Whether there are models, whose servers have caches.
    pub(super) has_cache: bool,
    pub(super) rows: Vec<Row>,
}

/// A service or a replica. A text is empty if there is no such figure.
pub(super) struct Row {
    pub(super) name: String,
    pub(super) href: String,
    /// The kind of the service, or the model server.
    pub(super) remark: String,
    pub(super) state: StateLabel,
    pub(super) reason: String,
    /// Why this node sends the replica only a few requests.
    pub(super) avoided: Option<String>,
    /// The link to its failed requests.
    pub(super) failed_href: String,
    pub(super) healthy_replicas: u32,
    pub(super) total_replicas: u32,
    pub(super) slots_used: u32,
    pub(super) slots: String,
    pub(super) queued: u32,
    pub(super) figures: Figures,
}

/// The traffic of ten minutes as texts.
pub(super) struct Figures {
    pub(super) requests: String,
    pub(super) errors: String,
    /// Empty without errors.
    pub(super) error_share: String,
    pub(super) p50: String,
    pub(super) p95: String,
    pub(super) first_token: String,
    pub(super) tokens_per_second: String,
    pub(super) cached: String,
    pub(super) chart: Chart,
}

impl ServiceTable {
    /// The agents or the models that pass the filter, the worst first.
    pub(super) fn of_kind(snapshot: &Snapshot, kind: ServiceKind, filter: &Filter) -> Self {
        let services = snapshot.health.of_kind(kind).filter(|service| {
            let nodes = service.replicas.iter().map(|replica| replica.node.as_str());
            let own = [service.name.as_str(), service.state.name()];
            filter.matches(own.into_iter().chain(nodes))
        });
        Self {
            subject: match kind {
                ServiceKind::Agent => "Agent",
                ServiceKind::Model => "Model",
            },
            has_services: true,
            has_cache: kind == ServiceKind::Model,
            rows: services.map(Row::of_service).collect(),
        }
    }
}

impl Row {
    pub(super) fn of_service(service: &ServiceHealth) -> Self {
        Self {
            name: service.name.clone(),
            href: View::Service(service.kind, service.name.clone()).href(),
            remark: String::new(),
            state: StateLabel::of_service(service.state),
            reason: service.reason.clone().unwrap_or_default(),
            avoided: None,
            failed_href: failed_href(&service.name, None),
            healthy_replicas: service.healthy_replicas,
            total_replicas: service.total_replicas,
            slots_used: service.slots_used,
            slots: slots(service.slots),
            queued: service.queued_requests,
            figures: Figures::of(&service.traffic),
        }
    }

    /// A replica of `service` under the name of its node or of its service, which `href` leads to.
    pub(super) fn of_replica(
        service: &str,
        replica: &ReplicaHealth,
        name: &str,
        href: String,
    ) -> Self {
        Self {
            name: name.to_owned(),
            href,
            remark: replica.provider.clone(),
            state: StateLabel::of_replica(replica.state),
            reason: replica.reason.clone().unwrap_or_default(),
            avoided: replica.avoided.clone(),
            failed_href: failed_href(service, Some(&replica.node)),
            healthy_replicas: 0,
            total_replicas: 0,
            slots_used: replica.slots_used,
            slots: slots(replica.slots),
            queued: 0,
            figures: Figures::of(&replica.traffic),
        }
    }
}

fn failed_href(service: &str, node: Option<&str>) -> String {
    let (name, node) = (Some(service.to_owned()), node.map(str::to_owned));
    requests_href(&RequestFilter {
        name,
        node,
        is_failed: true,
        ..RequestFilter::default()
    })
}

fn slots(slots: Option<u64>) -> String {
    let slots = slots.filter(|slots| *slots > 0);
    slots.map(grouped).unwrap_or_default()
}

impl Figures {
    pub(super) fn of(traffic: &Traffic) -> Self {
        let latency = traffic.latency.as_ref();
        let error_share = || percent(traffic.errors as f64 / traffic.requests.max(1) as f64);
        Self {
            requests: grouped(traffic.requests),
            errors: grouped(traffic.errors),
            error_share: (traffic.errors > 0).then(error_share).unwrap_or_default(),
            p50: (latency.map(|it| milliseconds(it.p50_ms))).unwrap_or_default(),
            p95: (latency.map(|it| milliseconds(it.p95_ms))).unwrap_or_default(),
            first_token: (traffic
                .first_token
                .as_ref()
                .map(|it| milliseconds(it.p50_ms)))
            .unwrap_or_default(),
            tokens_per_second: traffic.tokens_per_second().map(grouped).unwrap_or_default(),
            cached: traffic.cached_share().map(percent).unwrap_or_default(),
            chart: Chart::of_traffic(traffic),
        }
    }
}
