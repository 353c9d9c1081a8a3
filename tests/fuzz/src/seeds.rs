//! The first inputs for each target. The encoders create some of them. Others come from files in this repository.

mod formats;

use crate::decode::{Kind, first_byte};
use maia::message::{ClusterState, LeaveTarget, MemberUpdate, MeshRequest, Reply};
use maia::message::{Digest, DigestEntry, DigestReply, LoadReport};
use maia::record::{Extension, HeartbeatSchedule, Timestamp, id_hash};
use maia::sim::Sim;
use maia::view::Status;
use maia::wire::Endpoint;
use maia::wire::codec::{encode_reply, encode_request, endpoint};
use maia::{Load, NodeId};
use std::fs;
use std::io;
use std::num::NonZeroU32;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The first inputs of the target `name`.
///
/// # Errors
/// If a file of this repository cannot be read, or there is no such target.
pub fn for_target(name: &str) -> io::Result<Vec<Vec<u8>>> {
    match name {
        "decode" => Ok(requests()
            .chain(responses())
            .chain(invalid())
            .chain(recorded()?)
            .collect()),
        "merge" => merge(),
        "operations" => Ok(operations()),
        "settings" => settings(),
        "address" => Ok(addresses()),
        "http_client" => Ok(formats::http_responses()),
        "event_stream" => Ok(formats::event_streams()),
        "form" => Ok(formats::forms()),
        "table" => Ok(formats::tables()),
        "model_request" => Ok(formats::model_requests()),
        other => Err(io::Error::other(format!("there is no target {other}"))),
    }
}

fn with_first_byte(first: u8, body: &[u8]) -> Vec<u8> {
    [&[first], body].concat()
}

fn requests() -> impl Iterator<Item = Vec<u8>> {
    let heartbeat = MeshRequest::Heartbeat {
        entry: current_update(),
        ask: Some(id("bob")),
    };
    let with_header = first_byte(Endpoint::Heartbeat, Kind::RequestWithHeader);
    let header = [b"bob\n".as_slice(), encode_request(&heartbeat).body()].concat();
    let requests = [
        MeshRequest::State,
        MeshRequest::Join(current_update()),
        MeshRequest::Rejoin,
        MeshRequest::Gossip(vec![current_update(), old_update()].into()),
        MeshRequest::Digest(digest()),
        MeshRequest::Reconcile {
            table: vec![current_update()].into(),
            wanted: vec![id_hash(&id("bob")), 1],
        },
        heartbeat,
        MeshRequest::Leave(LeaveTarget::Id(id("bob"))),
        MeshRequest::Leave(LeaveTarget::Recipient),
    ];
    let written = requests.map(|request| {
        let http = encode_request(&request);
        with_first_byte(first_byte(endpoint(&request), Kind::Request), http.body())
    });
    let ballot = br#"{"candidate_id":"ana","node_id":"bob"}"#;
    let ballot = with_first_byte(first_byte(Endpoint::Election, Kind::Request), ballot);
    written
        .into_iter()
        .chain([ballot, with_first_byte(with_header, &header)])
}

fn responses() -> impl Iterator<Item = Vec<u8>> {
    let state = ClusterState {
        table: vec![current_update(), old_update()].into(),
        leader: Some(id("ana")),
        version: 7,
    };
    let listed = DigestEntry {
        id_hash: id_hash(&id("ana")),
        fingerprint: 5,
        round: 9,
    };
    let replies = [
        (Endpoint::State, Reply::State(state.clone())),
        (Endpoint::Join, Reply::State(state)),
        (
            Endpoint::Gossip,
            Reply::Gossip(vec![current_update()].into()),
        ),
        (
            Endpoint::Exchange,
            Reply::Digest(DigestReply::Same(digest())),
        ),
        (
            Endpoint::Exchange,
            Reply::Digest(DigestReply::Other(vec![listed])),
        ),
        (
            Endpoint::Reconcile,
            Reply::Gossip(vec![old_update()].into()),
        ),
        (
            Endpoint::Heartbeat,
            Reply::Heartbeat {
                node: Some(current_update()),
                asked: Some(old_update()),
            },
        ),
        (Endpoint::Leave, Reply::Leave),
        (Endpoint::Election, Reply::Election(Some(id("ana")))),
    ];
    let written = replies.map(|(endpoint, reply)| {
        with_first_byte(
            first_byte(endpoint, Kind::Response),
            encode_reply(&reply).body(),
        )
    });
    let refused = first_byte(Endpoint::Join, Kind::Error);
    let refusal = with_first_byte(refused | 7 << 5, br#"{"detail":"busy"}"#);
    written.into_iter().chain([refusal])
}

/// Invalid bodies: a digest with a wrong number, and JSON whose errors must still be one short line.
fn invalid() -> impl Iterator<Item = Vec<u8>> {
    let exchange = first_byte(Endpoint::Exchange, Kind::Request);
    let above_all_counts = [1, 1, 0, 0, 0, 0, 0, 0, 0, 1, 100, 3, 0, 0, 1, 0, 1, 2, 3, 1];
    let join = first_byte(Endpoint::Join, Kind::Request);
    let long = format!("{{\"{}\":x", "k".repeat(2_000));
    [
        with_first_byte(exchange, &above_all_counts),
        with_first_byte(join, br#"{"a\nb":x"#),
        with_first_byte(join, long.as_bytes()),
    ]
    .into_iter()
}

fn id(text: &str) -> NodeId {
    NodeId::new(text).expect("an id")
}

/// An update without the fields that old versions do not have.
fn old_update() -> MemberUpdate {
    Sim::forged("bob", "http://10.0.0.2:8000")
}

/// An update with all fields of the current version.
fn current_update() -> MemberUpdate {
    let mut entry = Sim::forged("ana", "http://10.0.0.1:8000");
    let mut record = (*entry.record).clone();
    record.ext = Some(Arc::new(Extension {
        n: 3,
        left: true,
        draining: true,
        leads: true,
        rounds: Some(HeartbeatSchedule {
            origin_millis: 1_767_225_600_000,
            interval_millis: NonZeroU32::new(2_000).expect("above zero"),
        }),
        version: "1.0".parse().ok(),
        more: Some(r#"{"a":[1,2.5,null],"b":{"c":"d"}}"#.into()),
        ..Extension::default()
    }));
    entry.record = Arc::new(record);
    entry.status = Status::Suspect;
    entry
}

fn digest() -> Digest {
    let load = Load::new(12.0, 34.0, 56).expect("in range");
    Digest {
        fingerprint: 1,
        rounds: vec![100, 99, 98, 90, 80, 0],
        legacy_heartbeats: vec![(
            5,
            Timestamp::from_unix_millis(1_767_225_600_000).expect("in range"),
        )],
        loads: vec![(0, LoadReport { load, round: 99 })],
    }
}

/// Bodies that nodes of release 0.40 sent, from the test data of `maia`.
fn recorded() -> io::Result<Vec<Vec<u8>>> {
    let mut seeds = Vec::new();
    for (name, endpoint) in [
        ("gossip", Endpoint::Gossip),
        ("heartbeat", Endpoint::Heartbeat),
        ("join", Endpoint::Join),
        ("state", Endpoint::State),
    ] {
        let text = fs::read(in_repository(&format!(
            "maia/tests/compatibility/wire/{name}.json"
        )))?;
        let pair: serde_json::Value = serde_json::from_slice(&text)?;
        for (part, kind) in [("request", Kind::Request), ("response", Kind::Response)] {
            if let Some(body) = pair.get(part) {
                let body = body.to_string();
                seeds.push(with_first_byte(first_byte(endpoint, kind), body.as_bytes()));
            }
        }
    }
    Ok(seeds)
}

fn in_repository(path: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("../..")
        .join(path)
}

fn merge() -> io::Result<Vec<Vec<u8>>> {
    let body =
        |entry: MemberUpdate| encode_request(&MeshRequest::Gossip(vec![entry].into())).into_body();
    let gossip = first_byte(Endpoint::Gossip, Kind::Request);
    let mut recorded = recorded()?;
    recorded.retain(|seed| seed[0] == gossip);
    let two = |one: &[u8], other: &[u8]| [b"\0", one, b"\n", other].concat();
    let mut seeds = vec![
        two(&body(current_update()), &body(old_update())),
        // The stored record and this one have the same version, but different addresses.
        two(&body(Sim::forged("bob", "http://10.0.0.2:8020")), b""),
        with_first_byte(1, &[0; 16]),
        with_first_byte(1, &(0..96).collect::<Vec<u8>>()),
    ];
    seeds.extend(
        recorded
            .iter()
            .map(|seed| two(&seed[1..], &body(current_update()))),
    );
    Ok(seeds)
}

/// Each operation alone, and some sequences.
fn operations() -> Vec<Vec<u8>> {
    let one = |kind| vec![kind, kind, 1, 200, 7, 0, 200];
    let mut seeds: Vec<_> = (0..16).map(one).collect();
    seeds.push(vec![5, 0, 1, 250, 1, 1, 60, 9, 2, 100, 10, 2, 60]);
    seeds.push(vec![2, 4, 2, 255, 12, 0, 2, 2, 60, 7, 0, 90]);
    seeds.push(vec![
        1, 13, 0, 99, 0, 1, 255, 14, 0, 1, 40, 15, 1, 2, 0, 1, 4, 90,
    ]);
    // All nodes get the command to drain.
    seeds.push(vec![
        0, 200, 224, 255, 255, 249, 12, 60, 128, 2, 2, 60, 1, 58, 249, 12, 60, 58, 1, 255,
    ]);
    // A forged request says that a crashed node has left.
    seeds.push(vec![
        2, 91, 0, 2, 201, 0, 154, 2, 207, 18, 59, 200, 0, 255, 255, 255, 22, 22,
    ]);
    seeds
}

fn settings() -> io::Result<Vec<Vec<u8>>> {
    let mut files: Vec<PathBuf> = fs::read_dir(in_repository("profiles"))?
        .map(|file| file.map(|file| file.path()))
        .collect::<Result<_, _>>()?;
    files.sort();
    let mut seeds = vec![
        b"ROLE=worker\nMESH=true\nSEEDS=a:1, http://b:2/\nPORT=9000\nLOG=debug,a=warn\n".to_vec(),
        b"AUTO=false\nNAME=ana\nADVERTISE=http://10.0.0.1:8000\nFORMAT=json\n".to_vec(),
        b"host=127.0.0.1\nport=1\nlog=warn\nROLE=gateway\n".to_vec(),
        COMPLETE_FILE.into(),
        b"{n\n\n\n\n\n.}".to_vec(),
    ];
    for file in files {
        seeds.push(fs::read(&file)?);
        seeds.push([b"MESH=true\nNAME=n\n".to_vec(), fs::read(&file)?].concat());
    }
    Ok(seeds)
}

/// A file with all sections, and with rare features of YAML.
const COMPLETE_FILE: &str = "apiVersion: astromesh/v1
kind: RuntimeConfig
metadata: {name: mesh-worker}
spec:
  api: {host: 0.0.0.0, port: 8000}
  services: {api: true, rag: false}
  peers: [{name: a, url: 'http://a:1', services: [agents]}]
  defaults: {echo: true, orchestration: {timeout_seconds: 2}}
  channels: {chat: {agent: echo, secret_env: SECRET, callback: {url: 'http://a', allow: ['*']}}}
  limits: {headers: 64, remember_for: 1h, nodes: 16}
  mesh: {enabled: true, bind: '0.0.0.0:8000', seeds: [&a 'b:1', *a], failure_timeout: 15s, dead_timeout: 30}
";

fn addresses() -> Vec<Vec<u8>> {
    let texts = [
        "http://gateway:8000",
        "http://127.0.0.1:1",
        "http://[::1]:65535",
        "http://[::ffff:169.254.169.254]:80",
        "http://[fd00:ec2::254]:80",
        "http://localhost:8000",
        "http://a.localhost:8000",
        "10.0.0.1:8000/",
        "http://0x7f.1:80",
        "http://127.0X1:80",
        "http://0X7f000001:80",
        "http://169.254.0xa9fe:80",
        "http://localhost.:8000",
        "fe80::1",
        "224.0.0.1",
    ];
    texts.map(Vec::from).to_vec()
}
