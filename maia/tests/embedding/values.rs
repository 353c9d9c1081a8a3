//! Names, addresses, times, settings and other values.

use crate::support::Result;
use maia::tokio::identity;
use maia::{
    Config, Host, Identity, Instant, Invalid, Label, Limits, Load, MeshNames, Metadata, Name,
    NodeId, Reason, Rng, UnixTime, Url, may_be_called,
};
use serde::{Serialize, de::DeserializeOwned};
use std::collections::BTreeSet;
use std::fmt::{Debug, Display};
use std::hash::Hash;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::str::FromStr;
use std::time::Duration;

/// Parses, prints, compares and stores a type of validated text.
fn check_text<T>(
    field: &str,
    text: &str,
    new: fn(&str) -> Result<T, Invalid>,
    as_str: fn(&T) -> &str,
) -> Result
where
    T: Debug + Clone + Ord + Hash + Display + FromStr<Err = Invalid> + Serialize + DeserializeOwned,
{
    let value = new(text)?;
    assert_eq!(as_str(&value), text);
    assert_eq!(value.to_string(), text);
    let quoted = format!("{text:?}");
    assert_eq!(format!("{value:?}"), quoted);
    assert_eq!(serde_json::to_string(&value)?, quoted);
    assert_eq!(serde_json::from_str::<T>(&quoted)?, value);
    assert_eq!(text.parse::<T>(), Ok(value));

    let invalid = "".parse::<T>().expect_err("it is empty");
    assert_eq!(invalid.field(), field);
    assert_eq!(
        invalid.to_string(),
        format!("{field}: {}", invalid.reason())
    );
    Ok(())
}

#[test]
fn text_is_validated() -> Result {
    check_text("node_id", "b3c1", NodeId::new, NodeId::as_str)?;
    check_text("label", "invoices:v2", Label::new, Label::as_str)?;
    check_text("name", "worker № 7", Name::new, Name::as_str)?;
    check_text("url", "http://10.0.0.7:8000", Url::new, Url::as_str)
}

#[test]
fn a_program_reports_its_own_invalid_values() {
    let zone = "us-2";
    let invalid = Invalid::new("zone", format!("expected eu-1, found {zone}"));
    let error: Box<dyn std::error::Error + Send + Sync> = invalid.into();
    assert_eq!(error.to_string(), "zone: expected eu-1, found us-2");
}

#[test]
fn an_address_is_read_as_people_write_it() -> Result {
    let url = Url::lenient(" Gateway.example:8000/ ")?;
    match url.host() {
        Host::Name(name) => assert_eq!(&**name, "gateway.example"),
        Host::Ip(address) => panic!("{address} is no name"),
    }
    let loopback = IpAddr::V4(Ipv4Addr::LOCALHOST);
    let local = Url::from_parts(Host::Ip(loopback), url.port());
    assert_eq!(url.on_host(loopback), local);
    assert!(local.is_loopback() && !local.is_unspecified());
    assert!(local.may_be_called_from(&local) && !local.may_be_called_from(&url));
    assert!(may_be_called(loopback, true) && !may_be_called(loopback, false));
    assert_eq!(Host::Ip(Ipv6Addr::LOCALHOST.into()).to_string(), "[::1]");
    Ok(())
}

#[test]
fn meshes_are_the_same_if_they_share_a_name() -> Result {
    let (both, new): (MeshNames, MeshNames) = ("default, prod".parse()?, "prod".parse()?);
    assert_eq!(both.to_string(), "default,prod");
    assert!(both.share_a_name(&new) && both.share_a_name(&MeshNames::default()));
    assert!(!new.share_a_name(&MeshNames::default()));
    let invalid: Result<MeshNames, Invalid> = "a,".parse();
    assert!(invalid.is_err());
    Ok(())
}

#[test]
fn metadata_has_a_limited_size() -> Result {
    let metadata = Metadata::new([("zone", "eu-1"), ("gpu", "2")])?;
    assert_eq!(metadata.get("zone"), Some("eu-1"));
    assert!(metadata.iter().eq([("gpu", "2"), ("zone", "eu-1")]));
    // A program changes one pair and keeps the others.
    let changed = Metadata::new(metadata.iter().chain([("gpu", "3")]))?;
    assert_eq!(changed.get("gpu"), Some("3"));
    let largest = "x".repeat(Metadata::MAX_BYTES - 1);
    assert!(Metadata::new([("k", largest.as_str())]).is_ok());
    assert!(Metadata::new([("key", largest.as_str())]).is_err());
    Ok(())
}

#[test]
fn load_is_measured_in_percent() -> Result {
    let load = Load::new(12.5, 40.0, 3)?;
    assert_eq!((load.cpu_percent(), load.memory_percent()), (12.5, 40.0));
    assert_eq!(load.active_requests(), 3);
    let json = r#"{"cpu_percent":12.5,"memory_percent":40.0,"active_requests":3}"#;
    assert_eq!(serde_json::to_string(&load)?, json);
    let invalid = Load::new(f64::NAN, 0.0, 0).expect_err("it is no number");
    assert_eq!(invalid.field(), "load.cpu_percent");
    Ok(())
}

#[test]
fn times_are_computed_without_overflow() {
    const START: Instant = Instant::START;
    const SECOND: Duration = Duration::from_secs(1);
    let third = Instant::after_start(3 * SECOND);
    assert_eq!(START + 4 * SECOND - SECOND, third);
    assert_eq!(START - SECOND, START);
    assert_eq!(third.since_start(), 3 * SECOND);
    assert_eq!(format!("{third:?}"), "3s");
    // Constants use these functions.
    assert_eq!(const { START.since(START) }, START.since(third));
    assert_eq!(const { START.since_start() }, Duration::ZERO);
    assert_eq!(const { UnixTime::from_unix_millis(7).unix_millis() }, 7);
}

#[test]
fn a_seed_determines_the_random_numbers() {
    let mut rng = const { Rng::from_seed(7) };
    let mut same = rng.clone();
    assert_eq!(rng.draw(), same.draw());
    assert!(rng.below(3) < 3 && (0.0..1.0).contains(&rng.fraction()));
    let mut sample = rng.sample(vec!["a", "b", "c"], 5);
    sample.sort_unstable();
    assert_eq!(sample, ["a", "b", "c"]);
}

#[test]
fn the_defaults_are_those_of_the_reference() {
    let config = Config {
        mesh: MeshNames::default(),
        seeds: Vec::new(),
        requires_key: false,
        seeds_follow: false,
        gossip_interval: Duration::from_secs(2),
        gossip_fanout: 3,
        heartbeat_interval: Duration::from_secs(5),
        failure_timeout: Duration::from_secs(15),
        dead_timeout: Duration::from_secs(30),
        stable_after: Duration::from_secs(10),
        expected_nodes: None,
        forget_after: Duration::from_secs(60),
        exchange_timeout: Duration::from_millis(1_500),
        max_message_bytes: 384 * 1_024,
        limits: Limits {
            nodes: 4_096,
            record_bytes: 8 * 1_024,
            new_ids_per_second: 100,
            new_ids_burst: 1_024,
            remembered: 4_096,
            remember_for: Duration::from_secs(24 * 60 * 60),
        },
    };
    assert_eq!(config, Config::default());
    assert_eq!(config.limits, Limits::default());
    assert_eq!(config.check(), Ok(()));
}

#[test]
fn an_identity_is_checked_before_the_start() -> Result {
    let config = Config::default();
    let url: Url = "http://0.0.0.0:8000".parse()?;
    let me = Identity::new("b3c1".parse()?, "billing-7".parse()?, url);
    let invalid = me.check(&config).expect_err("no other node can call it");
    assert_eq!(invalid.field(), "url");
    let me = identity("billing-7", "10.0.0.7:8000".parse()?)?;
    assert_eq!(me.check(&config), Ok(()));
    Ok(())
}

#[test]
fn each_reason_has_its_own_text() {
    let reasons = [
        Reason::DirectAck,
        Reason::ViaMember,
        Reason::Timeout,
        Reason::Leave,
        Reason::ReportedLeft,
        Reason::Expired,
        Reason::Removed,
        Reason::Replaced,
    ];
    let texts = BTreeSet::from(reasons.map(|reason| reason.to_string()));
    assert_eq!(texts.len(), reasons.len());
}
