//! Properties of merging two records, tested with all combinations of a few values.

use maia::record::{Extension, NodeInfo, Record, Timestamp, Version};
use maia::{Load, Name, NodeId};
use std::sync::Arc;

/// All combinations of two incarnations, two heartbeats, two loads, and no extension or one of four.
fn all_records() -> Vec<Record> {
    let mut all = Vec::new();
    for incarnation in 1..=2 {
        for heartbeat in 1..=2 {
            for cpu_percent in [1.0, 2.0] {
                for ext in [
                    None,
                    Some((1, false)),
                    Some((1, true)),
                    Some((2, false)),
                    Some((2, true)),
                ] {
                    all.push(record(incarnation, heartbeat, cpu_percent, ext));
                }
            }
        }
    }
    all
}

fn record(incarnation: u32, heartbeat: u64, cpu_percent: f64, ext: Option<(u64, bool)>) -> Record {
    Record {
        id: NodeId::new("ana").expect("an id"),
        version: Version {
            incarnation: Timestamp::from_unix_seconds(f64::from(incarnation)).expect("in range"),
            heartbeat: Timestamp::from_unix_millis(heartbeat).expect("in range"),
        },
        info: Arc::new(NodeInfo {
            name: Name::new("ana").expect("a name"),
            url: "http://ana:8000".parse().expect("a URL"),
            services: Vec::new(),
            agents: Vec::new(),
        }),
        load: Load::new(cpu_percent, 0.0, 0).expect("in range"),
        ext: ext.map(|(n, leads)| {
            Arc::new(Extension {
                n,
                leads,
                ..Extension::default()
            })
        }),
    }
}

#[test]
fn merging_is_commutative() {
    for a in all_records() {
        for b in all_records() {
            assert_eq!(a.merged(&b), b.merged(&a));
        }
    }
}

#[test]
fn merging_is_associative() {
    let all = all_records();
    for a in &all {
        for b in &all {
            let ab = a.merged(b);
            for c in &all {
                assert_eq!(ab.merged(c), a.merged(&b.merged(c)));
            }
        }
    }
}

#[test]
fn merging_is_idempotent() {
    for a in all_records() {
        assert_eq!(a.merged(&a), a);
        for b in all_records() {
            let ab = a.merged(&b);
            assert_eq!(ab.merged(&b), ab);
            assert!(!b.supersedes(&ab));
            assert_eq!(b.supersedes(&a), ab != a);
        }
    }
}

#[test]
fn merging_never_lowers_a_version_or_removes_an_extension() {
    for a in all_records() {
        for b in all_records() {
            let ab = a.merged(&b);
            assert!(ab.version >= a.version && ab.version >= b.version);
            if a.version.incarnation == ab.version.incarnation {
                assert!(ab.ext >= a.ext);
            }
        }
    }
}
