//! The way of a span to the collector: a bounded queue, the exporter of OpenTelemetry, and the HTTP client of this project.
//!
//! A slow or unreachable collector costs spans, never a request.

use astromesh_core::http::outbound::OutboundClient;
use astromesh_core::http::{chain, full, read_bounded};
use async_trait::async_trait;
use hyper::Uri;
use opentelemetry::Context;
use opentelemetry_http::{Bytes, HttpClient, HttpError, Request, Response};
use opentelemetry_otlp::{
    ExporterBuildError, Protocol, SpanExporter as OtlpExporter, WithExportConfig, WithHttpConfig,
};
use opentelemetry_proto::tonic::collector::trace::v1::ExportTraceServiceResponse;
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::error::OTelSdkResult;
use opentelemetry_sdk::trace::{
    BatchConfigBuilder, BatchSpanProcessor, Span, SpanData, SpanExporter, SpanProcessor,
};
use parking_lot::Mutex;
use prost::Message;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::time::{Instant, timeout};

/// The name of a span that is not exported. The SDK ends each span that is dropped.
pub(super) const DISCARDED: &str = "";

/// Spans in the queue, at most.
const QUEUE: usize = 2_048;

/// Time between two exports, unless the queue fills a batch earlier.
const INTERVAL: Duration = Duration::from_secs(1);

/// Time for one HTTP request to the collector.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// Time between two warnings about a collector that does not accept spans.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

const RESPONSE_BYTES: usize = 64 * 1_024;

#[derive(Debug, Default)]
pub(super) struct SpanCounters {
    queued: AtomicUsize,
    sent: AtomicU64,
    lost: AtomicU64,
}

impl SpanCounters {
    pub(super) fn snapshot(&self) -> BTreeMap<String, u64> {
        let counts = [("sent", &self.sent), ("lost", &self.lost)];
        let counts = counts.map(|(name, count)| (name.to_owned(), count.load(Ordering::Relaxed)));
        BTreeMap::from(counts)
    }
}

/// Exports spans to the collector at `uri`, and counts them.
pub(super) fn exporter(
    uri: &Uri,
    counters: &Arc<SpanCounters>,
) -> Result<CountingExporter, ExporterBuildError> {
    let client = Arc::new(CollectorClient {
        http: OutboundClient::to(uri),
        runtime: Handle::current(),
        problem: Mutex::default(),
    });
    let exporter = OtlpExporter::builder()
        .with_http()
        .with_endpoint(uri.to_string())
        .with_protocol(Protocol::HttpBinary)
        .with_shared_http_client(Arc::clone(&client) as Arc<dyn HttpClient>)
        .build()?;
    Ok(CountingExporter {
        exporter,
        uri: uri.clone(),
        client,
        counters: Arc::clone(counters),
        last_warning: Mutex::default(),
    })
}

/// The queue before `exporter`, which runs on a thread of its own.
pub(super) fn queue(exporter: impl SpanExporter + 'static, counters: &Arc<SpanCounters>) -> Queue {
    let config = BatchConfigBuilder::default()
        .with_max_queue_size(QUEUE)
        .with_scheduled_delay(INTERVAL)
        .build();
    Queue {
        processor: BatchSpanProcessor::new(exporter, config),
        counters: Arc::clone(counters),
    }
}

/// Rejects spans before the queue of OpenTelemetry is full: that one does not say how many it discards.
#[derive(Debug)]
pub(super) struct Queue {
    processor: BatchSpanProcessor,
    counters: Arc<SpanCounters>,
}

impl SpanProcessor for Queue {
    fn on_start(&self, _: &mut Span, _: &Context) {}

    fn on_end(&self, span: SpanData) {
        if span.name == DISCARDED {
            return;
        }
        if self.counters.queued.fetch_add(1, Ordering::Relaxed) < QUEUE {
            self.processor.on_end(span);
        } else {
            self.counters.queued.fetch_sub(1, Ordering::Relaxed);
            self.counters.lost.fetch_add(1, Ordering::Relaxed);
        }
    }

    fn force_flush(&self) -> OTelSdkResult {
        self.processor.force_flush()
    }

    fn shutdown_with_timeout(&self, timeout: Duration) -> OTelSdkResult {
        self.processor.shutdown_with_timeout(timeout)
    }

    fn set_resource(&mut self, resource: &Resource) {
        self.processor.set_resource(resource);
    }
}

#[derive(Debug)]
pub(super) struct CountingExporter {
    exporter: OtlpExporter,
    uri: Uri,
    client: Arc<CollectorClient>,
    counters: Arc<SpanCounters>,
    last_warning: Mutex<Option<Instant>>,
}

impl SpanExporter for CountingExporter {
    async fn export(&self, batch: Vec<SpanData>) -> OTelSdkResult {
        let spans = batch.len();
        self.counters.queued.fetch_sub(spans, Ordering::Relaxed);
        let result = self.exporter.export(batch).await;
        let problem = self.client.problem.lock().take();
        let rejected = match (&result, &problem) {
            (Err(_), _) => spans,
            (Ok(()), Some(problem)) => problem.rejected.min(spans),
            (Ok(()), None) => 0,
        };
        let count = |counter: &AtomicU64, spans| counter.fetch_add(spans as u64, Ordering::Relaxed);
        count(&self.counters.lost, rejected);
        count(&self.counters.sent, spans - rejected);
        match (&result, problem) {
            (_, Some(problem)) => self.warn(&problem.cause),
            (Err(error), None) => self.warn(&error.to_string()),
            (Ok(()), None) => {}
        }
        result
    }

    fn set_resource(&mut self, resource: &Resource) {
        self.exporter.set_resource(resource);
    }
}

impl CountingExporter {
    fn warn(&self, cause: &str) {
        let mut last = self.last_warning.lock();
        if last.is_none_or(|last| last.elapsed() >= WARNING_INTERVAL) {
            *last = Some(Instant::now());
            let (uri, pause) = (&self.uri, WARNING_INTERVAL.as_secs());
            log::warn!("cannot send traces to {uri}: {cause} (not logged again for {pause} s)");
        }
    }
}

/// Lets the exporter, which has a thread without a runtime, use the HTTP client of this project.
#[derive(Debug)]
struct CollectorClient {
    http: OutboundClient,
    runtime: Handle,
    /// The exporter does not report why the collector has not taken all spans.
    problem: Mutex<Option<Problem>>,
}

/// Why the collector has not taken all spans of a request.
#[derive(Debug)]
struct Problem {
    cause: String,
    /// How many spans it has rejected, if it has taken the others.
    rejected: usize,
}

impl Problem {
    fn new(cause: String) -> Self {
        Self { cause, rejected: 0 }
    }

    /// What a collector says that has answered with success.
    fn read(answer: &[u8]) -> Option<Self> {
        let answer = ExportTraceServiceResponse::decode(answer).ok()?;
        let partial = answer.partial_success?;
        let rejected = usize::try_from(partial.rejected_spans).ok()?;
        let cause = match partial.error_message.as_str() {
            "" => "it names no reason",
            cause => cause,
        };
        (rejected > 0).then(|| Self {
            cause: format!("it rejected {rejected} spans: {cause:?}"),
            rejected,
        })
    }
}

#[async_trait]
impl HttpClient for CollectorClient {
    async fn send_bytes(&self, request: Request<Bytes>) -> Result<Response<Bytes>, HttpError> {
        let http = self.http.clone();
        let exchange = async move {
            let response = http.send(request.map(full)).await;
            let (head, body) = response.map_err(|error| chain(&error))?.into_parts();
            let body = read_bounded(body, RESPONSE_BYTES).await;
            Ok(Response::from_parts(head, body.unwrap_or_default()))
        };
        // A timer can only be created inside the runtime.
        let exchange = self
            .runtime
            .spawn(async { timeout(REQUEST_TIMEOUT, exchange).await });
        let response = match exchange.await {
            Ok(Ok(response)) => response,
            Ok(Err(_)) => Err(format!("no answer within {REQUEST_TIMEOUT:?}")),
            Err(_) => Err("this node is shutting down".to_owned()),
        };
        *self.problem.lock() = match &response {
            Ok(response) if response.status().is_success() => Problem::read(response.body()),
            Ok(response) => Some(Problem::new(format!("it answered {}", response.status()))),
            Err(error) => Some(Problem::new(error.clone())),
        };
        response.map_err(Into::into)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use opentelemetry_proto::tonic::collector::trace::v1::ExportTracePartialSuccess;

    #[test]
    fn a_collector_that_accepts_a_request_may_reject_some_of_its_spans() {
        let answer = |rejected_spans| {
            let partial_success = ExportTracePartialSuccess {
                rejected_spans,
                error_message: "too many attributes".to_owned(),
            };
            let answer = ExportTraceServiceResponse {
                partial_success: Some(partial_success),
            };
            Problem::read(&answer.encode_to_vec())
        };
        let problem = answer(3).expect("it has rejected spans");
        assert_eq!(problem.rejected, 3);
        assert!(problem.cause.contains("too many attributes"));
        for rejected in [0, -1] {
            assert!(answer(rejected).is_none());
        }
        assert!(Problem::read(b"").is_none() && Problem::read(b"no message").is_none());
    }
}
