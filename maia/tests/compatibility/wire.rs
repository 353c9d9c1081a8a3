//! Encoding and decoding of recorded bodies of 0.40 nodes, and of invalid bodies.

use maia::message::{MeshRejection, MeshRequest, RejectionCause, Reply, RequestError};
use maia::view::Status;
use maia::wire::Endpoint;
use maia::wire::codec::{decode_reply, decode_request, encode_reply, encode_request};
use serde_json::{Value, json};
use wait::search_size;

fn sample(name: &str, part: &str) -> Value {
    let text = match name {
        "join" => include_str!("wire/join.json"),
        "gossip" => include_str!("wire/gossip.json"),
        "heartbeat" => include_str!("wire/heartbeat.json"),
        _ => include_str!("wire/state.json"),
    };
    let sample: Value = serde_json::from_str(text).expect("the sample is JSON");
    sample[part].clone()
}

fn bytes(value: &Value) -> Vec<u8> {
    serde_json::to_vec(value).expect("JSON")
}

#[test]
fn requests_of_older_nodes_survive_decoding_and_encoding() {
    for (endpoint, name) in [
        (Endpoint::Join, "join"),
        (Endpoint::Gossip, "gossip"),
        (Endpoint::Heartbeat, "heartbeat"),
    ] {
        let body = sample(name, "request");
        let request = decode_request(endpoint, None, &bytes(&body)).expect(name);
        let encoded: Value = serde_json::from_slice(encode_request(&request).body()).expect("JSON");
        assert_eq!(encoded, body, "{name}");
    }
}

#[test]
fn responses_of_older_nodes_survive_decoding_and_encoding() {
    for (endpoint, name) in [
        (Endpoint::Join, "join"),
        (Endpoint::Gossip, "gossip"),
        (Endpoint::Heartbeat, "heartbeat"),
        (Endpoint::State, "state"),
    ] {
        let body = sample(name, "response");
        let reply = decode_reply(endpoint, 200, &bytes(&body)).expect(name);
        let encoded: Value = serde_json::from_slice(encode_reply(&reply).body()).expect("JSON");
        assert_eq!(encoded, body, "{name}");
    }
}

#[test]
fn fields_are_written_in_the_same_order_as_by_older_nodes() {
    let body = bytes(&sample("heartbeat", "request"));
    let request = decode_request(Endpoint::Heartbeat, None, &body).expect("a record");
    let text = String::from_utf8(encode_request(&request).into_body()).expect("UTF-8");
    let order = [
        "node_id",
        "name",
        "url",
        "services",
        "agents",
        "load",
        "cpu_percent",
        "memory_percent",
        "active_requests",
        "leader",
        "joined_at",
        "last_heartbeat",
        "status",
    ];
    let positions: Vec<_> = order
        .iter()
        .map(|key| text.find(&format!("\"{key}\":")))
        .collect();
    assert!(positions.iter().all(Option::is_some), "{text}");
    assert!(positions.is_sorted(), "{text}");
}

#[test]
fn versions_keep_their_exact_bits() {
    for millis in (0..search_size(2_000_u64, 20_000)).map(|n| 1_795_311_905_000 + n * 7_919) {
        let seconds = millis as f64 / 1_000.0;
        let mut body = sample("heartbeat", "request");
        body["joined_at"] = json!(seconds);
        body["last_heartbeat"] = json!(seconds + 0.000_000_7);
        let request = decode_request(Endpoint::Heartbeat, None, &bytes(&body)).expect("a record");
        let encoded: Value = serde_json::from_slice(encode_request(&request).body()).expect("JSON");
        assert_eq!(encoded, body);
    }
}

#[test]
fn missing_fields_get_default_values() {
    let body = json!({"node_id": "x", "name": "x", "url": "http://x:1", "joined_at": 1, "last_heartbeat": 2});
    let request = decode_request(Endpoint::Join, None, &bytes(&body)).expect("a record");
    let MeshRequest::Join(entry) = request else {
        panic!("a join");
    };
    assert_eq!((entry.status, entry.leader), (Status::Alive, false));
    assert!(entry.record.info.services.is_empty() && entry.record.ext.is_none());
}

#[test]
fn unknown_extension_fields_are_relayed() {
    let mut body = sample("heartbeat", "request");
    body["ext"] =
        json!({"n": 3, "leads": true, "zone": {"name": "b", "area": 1}, "answers": [1, null]});
    let request = decode_request(Endpoint::Heartbeat, None, &bytes(&body)).expect("a record");
    let encoded: Value = serde_json::from_slice(encode_request(&request).body()).expect("JSON");
    assert_eq!(encoded, body);
}

#[test]
fn decoding_errors_name_the_invalid_field() {
    let record = |change: fn(&mut Value)| {
        let mut body = sample("heartbeat", "request");
        change(&mut body);
        body
    };
    let cases: Vec<(Value, &str)> = vec![
        (record(|b| b["node_id"] = json!(7)), "node_id"),
        (record(|b| b["node_id"] = json!("")), "node_id"),
        (record(|b| b["node_id"] = json!("a b")), "node_id"),
        (record(|b| b["node_id"] = Value::Null), "node_id"),
        (record(|b| b["name"] = json!("")), "name"),
        (record(|b| b["name"] = json!("a\nb")), "name"),
        (record(|b| b["url"] = json!("ftp://x:1")), "url"),
        (record(|b| b["url"] = json!("http://x:1/")), "url"),
        (record(|b| b["url"] = Value::Null), "url"),
        (record(|b| b["services"] = json!("api")), "services"),
        (record(|b| b["services"] = json!(["a b"])), "services[0]"),
        (record(|b| b["agents"] = json!([["x"]])), "agents[0]"),
        (record(|b| b["load"] = json!(3)), "load"),
        (
            record(|b| b["load"]["cpu_percent"] = json!("high")),
            "load.cpu_percent",
        ),
        (
            record(|b| b["load"]["cpu_percent"] = json!(-1)),
            "load.cpu_percent",
        ),
        (
            record(|b| b["load"]["active_requests"] = json!(-1)),
            "load.active_requests",
        ),
        (
            record(|b| b["load"]["active_requests"] = json!(9e18)),
            "load.active_requests",
        ),
        (record(|b| b["leader"] = json!("yes")), "leader"),
        (record(|b| b["joined_at"] = json!("now")), "joined_at"),
        (record(|b| b["joined_at"] = json!(-1)), "joined_at"),
        (
            record(|b| b["last_heartbeat"] = json!(9e18)),
            "last_heartbeat",
        ),
        (record(|b| b["status"] = json!("left")), "status"),
        (record(|b| b["ext"] = Value::Null), "ext"),
        (record(|b| b["ext"] = json!({"n": "x"})), "ext"),
        (
            record(|b| {
                b.as_object_mut()
                    .expect("an object")
                    .remove("last_heartbeat");
            }),
            "body",
        ),
        (record(|b| b["load"] = json!([1, 2, 3])), "load"),
        (
            record(|b| b["ext"] = json!({"n": 1, "rounds": [1, 2]})),
            "ext",
        ),
        (json!([]), "body"),
        (
            json!(["a", "a", "http://a:1", [], [], {}, false, 1, 2, "alive"]),
            "body",
        ),
        (json!("self"), "body"),
    ];
    for (body, field) in cases {
        let error = decode_request(Endpoint::Heartbeat, None, &bytes(&body)).expect_err(field);
        assert!(
            error.field().starts_with(field),
            "{field}: {error} in {body}"
        );
        let in_table = json!({"nodes": [sample("heartbeat", "request"), body]});
        let Ok(MeshRequest::Gossip(table)) =
            decode_request(Endpoint::Gossip, None, &bytes(&in_table))
        else {
            panic!("the member list itself is valid");
        };
        assert_eq!(
            (table.entries.len(), table.invalid.len()),
            (1, 1),
            "{field}"
        );
        assert!(
            table.invalid[0].field().starts_with("nodes[1]."),
            "{}",
            table.invalid[0]
        );
    }
    for text in [
        "",
        "{",
        "nonsense",
        "{\"node_id\":1e999}",
        "{\"nodes\":{}}",
        "{\"nodes\":[1e999]} trailing",
    ] {
        assert!(
            decode_request(Endpoint::Gossip, None, text.as_bytes()).is_err(),
            "{text}"
        );
        assert!(
            decode_request(Endpoint::Join, None, text.as_bytes()).is_err(),
            "{text}"
        );
        assert!(
            decode_request(Endpoint::Leave, None, text.as_bytes()).is_err(),
            "{text}"
        );
        assert!(
            decode_request(Endpoint::Election, None, text.as_bytes()).is_err(),
            "{text}"
        );
    }
    let invalid_ask = decode_request(
        Endpoint::Heartbeat,
        Some("a b"),
        &bytes(&sample("heartbeat", "request")),
    );
    assert_eq!(invalid_ask.expect_err("no id").field(), "x-astromesh-ask");
}

#[test]
fn error_responses_are_decoded_as_failures() {
    let rejected = Reply::Refused(MeshRejection::Left);
    let response = encode_reply(&rejected);
    assert_eq!(response.status(), 409);
    assert_eq!(
        decode_reply(Endpoint::Gossip, 409, response.body()),
        Err(RequestError::Left)
    );
    let unusable = decode_reply(Endpoint::Gossip, 400, b"{\"detail\":\"nodes: missing\"}");
    assert_eq!(
        unusable,
        Err(RequestError::Rejected {
            cause: None,
            detail: "nodes: missing".into()
        })
    );
    let in_trouble = decode_reply(Endpoint::Gossip, 503, b"{\"detail\":\"busy\"}");
    assert_eq!(
        in_trouble,
        Err(RequestError::InTrouble("status 503 busy".into()))
    );
    for (status, body) in [(200, "{}"), (200, "<html>"), (302, ""), (204, "")] {
        let answer = decode_reply(Endpoint::Gossip, status, body.as_bytes());
        assert!(
            matches!(answer, Err(RequestError::Unusable(_))),
            "{status} {body}"
        );
    }
}

#[test]
fn the_cause_of_a_rejection_does_not_depend_on_its_wording() {
    for cause in [
        RejectionCause::NotAdmitted,
        RejectionCause::ForbiddenAddress,
    ] {
        let rejection = MeshRejection::Record(cause, maia::Invalid::new("record", "other words"));
        let response = encode_reply(&Reply::Refused(rejection));
        assert_eq!(
            decode_reply(Endpoint::Join, response.status().as_u16(), response.body()),
            Err(RequestError::Rejected {
                cause: Some(cause),
                detail: "record: other words".into()
            })
        );
    }
}
