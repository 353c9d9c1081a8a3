//! Distributed tracing: spans of requests, sent to an OpenTelemetry collector with OTLP over HTTP.
//!
//! Tracing is off unless the settings name a collector. The trace of a request is passed on in both cases: a node continues
//! the trace in the header `traceparent`, so the spans of gateway, worker and inference node form one trace.
//!
//! The OpenTelemetry SDK reads the standard `OTEL_*` variables for headers, sampling and resource attributes from the
//! environment of the process.

mod export;
mod span;

pub use opentelemetry::trace::{SpanId, SpanKind, TraceId};
pub use span::{Span, TraceHeaders, current, instrument};

use astromesh_core::config::settings::Settings;
use export::{SpanCounters, exporter, queue};
use maia::NodeId;
use opentelemetry::trace::TracerProvider;
use opentelemetry::{InstrumentationScope, KeyValue};
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::resource::{EnvResourceDetector, TelemetryResourceDetector};
use opentelemetry_sdk::trace::{SdkTracer, SdkTracerProvider};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::spawn_blocking;

const VERSION: &str = env!("CARGO_PKG_VERSION");

/// How long [`Traces::shutdown`] waits for the collector.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(2);

/// Creates spans and exports them. Dropping it does not wait for the collector.
#[derive(Debug)]
pub struct Traces {
    provider: SdkTracerProvider,
    tracer: SdkTracer,
    counters: Arc<SpanCounters>,
}

impl Traces {
    /// Starts the exporter. `None` if the settings name no collector.
    ///
    /// # Panics
    /// Outside of a tokio runtime.
    pub fn start(settings: &Settings, id: &NodeId) -> Option<Self> {
        let uri = settings.traces.as_ref()?;
        let counters = Arc::new(SpanCounters::default());
        let exporter = exporter(uri, &counters)
            .inspect_err(|error| log::error!("cannot send traces to {uri}: {error}"))
            .ok()?;
        let provider = SdkTracerProvider::builder()
            .with_span_processor(queue(exporter, &counters))
            .with_resource(resource(settings, id))
            .build();
        let scope = InstrumentationScope::builder("astromeshd")
            .with_version(VERSION)
            .build();
        Some(Self {
            tracer: provider.tracer_with_scope(scope),
            provider,
            counters,
        })
    }

    /// Exports the queued spans, for at most 2 seconds. Later spans are discarded.
    pub async fn shutdown(&self) {
        let provider = self.provider.clone();
        let shutdown = spawn_blocking(move || provider.shutdown_with_timeout(SHUTDOWN_TIMEOUT));
        if let Ok(Err(error)) = shutdown.await {
            log::debug!("some traces were not sent before the shutdown: {error}");
        }
    }

    /// Number of exported (`sent`) and discarded (`lost`) spans.
    pub fn snapshot(&self) -> BTreeMap<String, u64> {
        self.counters.snapshot()
    }
}

impl Drop for Traces {
    fn drop(&mut self) {
        // Without this the provider waits for the collector when it is dropped, and blocks the runtime that sends the spans.
        self.provider.shutdown_with_timeout(Duration::ZERO).ok();
    }
}

/// Describes this process to the collector. `OTEL_SERVICE_NAME` and `OTEL_RESOURCE_ATTRIBUTES` take precedence.
fn resource(settings: &Settings, id: &NodeId) -> Resource {
    let resource = Resource::builder_empty()
        .with_attributes([
            KeyValue::new("service.name", "astromesh"),
            KeyValue::new("service.version", VERSION),
            KeyValue::new("service.instance.id", id.to_string()),
            KeyValue::new("astromesh.node.name", settings.node_name.to_string()),
            KeyValue::new("astromesh.node.role", settings.role.to_string()),
        ])
        .with_detectors(&[
            Box::new(TelemetryResourceDetector),
            Box::new(EnvResourceDetector::new()),
        ]);
    match settings.environment.get("OTEL_SERVICE_NAME") {
        Some(name) => resource.with_service_name(name.to_owned()),
        None => resource,
    }
    .build()
}
