//! A mock OpenTelemetry collector. Like the real one, it accepts spans only as protobuf.

use lab::servers::scripted::{MockServer, ReceivedRequest, reply};
use opentelemetry_proto::tonic::collector::trace::v1::ExportTraceServiceRequest;
use opentelemetry_proto::tonic::common::v1::{AnyValue, KeyValue, any_value};
use opentelemetry_proto::tonic::trace::v1 as otlp;
use prost::Message;
use serde_json::{Value, json};

pub(crate) async fn collector() -> MockServer {
    MockServer::new(|request, _| match accept(request) {
        Ok(_) => reply(200, "application/x-protobuf", ""),
        Err((status, reason)) => reply(status, "text/plain", reason),
    })
    .await
}

/// The spans in a request, or the status and reason of the rejection.
fn accept(request: &ReceivedRequest) -> Result<ExportTraceServiceRequest, (u16, &'static str)> {
    if request.path != "/v1/traces" {
        return Err((404, "404 page not found"));
    }
    if request.headers["content-type"] != "application/x-protobuf" {
        return Err((415, "unsupported content type"));
    }
    ExportTraceServiceRequest::decode(request.bytes.clone()).map_err(|_| (400, "invalid protobuf"))
}

/// A span as a collector sees it.
#[derive(Clone, Debug)]
pub(crate) struct Span {
    /// Name of the node that sent it.
    pub(crate) node: String,
    resource: Vec<(String, Value)>,
    pub(crate) trace: String,
    pub(crate) id: String,
    pub(crate) parent: Option<String>,
    pub(crate) name: String,
    pub(crate) kind: i32,
    pub(crate) is_error: bool,
    pub(crate) start: u64,
    pub(crate) end: u64,
    attributes: Vec<(String, Value)>,
}

impl Span {
    pub(crate) fn attribute(&self, name: &str) -> Option<&Value> {
        find(&self.attributes, name)
    }

    /// An attribute of the process that sent the span.
    pub(crate) fn resource(&self, name: &str) -> Option<&Value> {
        find(&self.resource, name)
    }
}

fn find<'a>(attributes: &'a [(String, Value)], name: &str) -> Option<&'a Value> {
    let found = attributes.iter().find(|(key, _)| key == name);
    found.map(|(_, value)| value)
}

/// All spans that `collector` accepted.
pub(crate) fn spans(collector: &MockServer) -> Vec<Span> {
    let mut spans = Vec::new();
    for request in collector.requests().iter().flat_map(accept) {
        for of_node in request.resource_spans {
            let resource = attributes(&of_node.resource.expect("a resource").attributes);
            let of_node = of_node
                .scope_spans
                .into_iter()
                .flat_map(|scope| scope.spans);
            spans.extend(of_node.map(|span| read(&span, &resource)));
        }
    }
    spans
}

fn read(span: &otlp::Span, resource: &[(String, Value)]) -> Span {
    let node = find(resource, "astromesh.node.name").expect("a node name");
    Span {
        node: node.as_str().expect("text").to_owned(),
        resource: resource.to_vec(),
        trace: hex(&span.trace_id),
        id: hex(&span.span_id),
        parent: (!span.parent_span_id.is_empty()).then(|| hex(&span.parent_span_id)),
        name: span.name.clone(),
        kind: span.kind,
        is_error: span.status.as_ref().is_some_and(|status| status.code == 2),
        start: span.start_time_unix_nano,
        end: span.end_time_unix_nano,
        attributes: attributes(&span.attributes),
    }
}

fn attributes(of: &[KeyValue]) -> Vec<(String, Value)> {
    let read = |attribute: &KeyValue| (attribute.key.clone(), value(attribute.value.as_ref()));
    of.iter().map(read).collect()
}

fn value(any: Option<&AnyValue>) -> Value {
    match any.and_then(|any| any.value.as_ref()) {
        Some(any_value::Value::StringValue(text)) => json!(text),
        Some(any_value::Value::IntValue(number)) => json!(number),
        Some(any_value::Value::ArrayValue(list)) => {
            let items = list.values.iter().map(|item| value(Some(item)));
            items.collect()
        }
        other => panic!("{other:?}"),
    }
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}
