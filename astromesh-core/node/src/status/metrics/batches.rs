//! The metrics of batches, files and background requests.

use crate::app::App;
use astromesh_telemetry::metrics::Reading;

/// Reads them. A node without a folder reports zeros.
pub(super) fn read(metrics: &mut Reading<'_>, app: &App) {
    let batches = app.batches.as_ref().map(|batches| batches.metrics());
    let batches = batches.unwrap_or_default();
    metrics.gauge(
        "batch_objects",
        "Batches, files and background requests that this node stores, with the deleted ones; it refuses new ones at 200,000",
        batches.stored as f64,
    );
    metrics.gauge(
        "batch_objects_unfinished",
        "Stored batches and background requests that lack a result; this node refuses new ones at 10,000",
        batches.unfinished as f64,
    );
    metrics.gauge(
        "batch_objects_only_here",
        "Stored objects that no other member has completely, and that are lost with the disk of this node",
        batches.replicas.only_here as f64,
    );
    metrics.gauge(
        "batch_objects_copying",
        "Objects that this node is copying from other members",
        batches.replicas.copying as f64,
    );
    metrics.counter(
        "batch_objects_refused",
        "New objects that this node has refused because of a limit, its disk, its shutdown or silent members",
        batches.refusals,
    );
    metrics.gauge(
        "batch_requests_running",
        "Requests of batches and background requests that this node runs or retries",
        batches.running as f64,
    );
    metrics.gauge(
        "batch_requests_held",
        "Requests that wait for a second node, because they were running at two crashes",
        batches.replicas.held_requests as f64,
    );
    metrics.gauge(
        "batch_disk_bytes",
        "Disk space of the stored objects",
        batches.disk_bytes as f64,
    );
    metrics.gauge(
        "batch_disk_limit_bytes",
        "The most disk space that they may take: limits.batch_disk_bytes",
        app.settings.limits.batch_disk_bytes as f64,
    );
    metrics.counter(
        "batch_disk_errors",
        "Failed disk operations for which no client waited, such as storing a result or a copy",
        batches.disk_errors,
    );
}
