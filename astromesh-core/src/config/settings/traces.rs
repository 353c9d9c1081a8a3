//! Where traces are sent. The standard `OTEL_*` variables decide; the OpenTelemetry SDK reads the ones that are not here.

use super::address::http_url;
use super::layers::Environment;
use super::providers::base_url;
use crate::config::error::ConfigError;
use hyper::Uri;

const ENDPOINT: &str = "OTEL_EXPORTER_OTLP_ENDPOINT";
const TRACES_ENDPOINT: &str = "OTEL_EXPORTER_OTLP_TRACES_ENDPOINT";

const PROTOCOL: (&[&str], &str) = (
    &["http/protobuf"],
    "traces are sent with http/protobuf, which most collectors accept on port 4318",
);
const COMPRESSION: (&[&str], &str) = (&["none"], "traces are not compressed");
const SAMPLER: (&[&str], &str) = (
    &[
        "always_on",
        "always_off",
        "traceidratio",
        "parentbased_always_on",
        "parentbased_always_off",
        "parentbased_traceidratio",
    ],
    "this sampler is not available; parentbased_always_on is used",
);

/// Variables that the SDK reads, their supported values, and what happens with other values.
const SUPPORTED: [(&str, (&[&str], &str)); 5] = [
    ("OTEL_EXPORTER_OTLP_PROTOCOL", PROTOCOL),
    ("OTEL_EXPORTER_OTLP_TRACES_PROTOCOL", PROTOCOL),
    ("OTEL_EXPORTER_OTLP_COMPRESSION", COMPRESSION),
    ("OTEL_EXPORTER_OTLP_TRACES_COMPRESSION", COMPRESSION),
    ("OTEL_TRACES_SAMPLER", SAMPLER),
];

/// The URL that accepts traces, if there is a collector.
pub(super) fn endpoint(environment: &Environment) -> Result<Option<Uri>, ConfigError> {
    let is = |name, value| {
        let set = environment.get(name);
        set.is_some_and(|set| set.eq_ignore_ascii_case(value))
    };
    if is("OTEL_SDK_DISABLED", "true") || is("OTEL_TRACES_EXPORTER", "none") {
        return Ok(None);
    }
    // Only the general URL gets a path: it is the base for traces, metrics and logs.
    let (name, path) = match environment.get(TRACES_ENDPOINT) {
        Some(_) => (TRACES_ENDPOINT, ""),
        None => (ENDPOINT, "/v1/traces"),
    };
    environment.parse(name, |value| {
        http_url(&format!("{}{path}", base_url(value)?))
    })
}

/// Warns of values that are not supported.
pub(super) fn warnings(environment: &Environment, endpoint: Option<&Uri>) -> Vec<String> {
    if endpoint.is_none() {
        return Vec::new();
    }
    let unsupported = SUPPORTED.iter().filter(|(name, (supported, _))| {
        let value = environment.get(name);
        value.is_some_and(|value| !supported.contains(&value))
    });
    let warning = |(name, (_, instead)): &(&str, (_, &str))| {
        let value = environment.get(name).unwrap_or_default().escape_debug();
        format!("{name}={value} is ignored: {instead}")
    };
    // Collectors expect gRPC at this port.
    let is_grpc = endpoint.and_then(Uri::port_u16) == Some(4317);
    let port = is_grpc.then(|| format!("the collector is at port 4317: {}", PROTOCOL.1));
    unsupported.map(warning).chain(port).collect()
}
