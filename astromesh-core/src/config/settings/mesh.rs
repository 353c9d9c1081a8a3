//! `spec.mesh`: how a node takes part in a mesh.

use super::address::{self, Seed, optional_node_url};
use super::failure_detection::{FailureDetectorKind, Preset};
use super::limits::HttpLimits;
use super::seeds_file::read_seeds_file;
use crate::config::config_file::{ConfigFile, optional_duration, text};
use crate::config::error::ConfigError;
use maia::{Config, Host, MeshNames, Url};
use serde::Deserialize;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

/// How a node takes part in a mesh.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MeshSettings {
    /// The settings of the protocol, which passed [`Config::check`]. Its seeds are empty until those below are resolved.
    pub config: Config,
    /// The rule that says when a silent member is dead.
    pub failure_detector: FailureDetectorKind,
    /// The lease that the node asks for as the leader, which passed [`Config::check_lease_duration`].
    pub lease_duration: Option<Duration>,
    /// Where the node finds the mesh when it joins.
    pub seeds: Vec<Seed>,
    /// Where the node keeps the addresses of the members. `seeds` has those that were in this file.
    pub seeds_file: Option<PathBuf>,
    /// Those of `seeds` that are only in that file.
    pub stored_seeds: Vec<Url>,
    /// Whether the node looks for missing members in its own networks.
    pub find_members: bool,
    /// The DNS servers for the names of seeds. Empty: those of the system.
    pub name_servers: Vec<SocketAddr>,
    /// The URL that other nodes are told. `None`: the node finds it out.
    pub advertise: Option<Url>,
    /// After how much time without use the node lets its machine sleep. `None` by default: never.
    pub sleep_after: Option<Duration>,
    /// The host in `spec.mesh.bind` of older files. The node does not listen on it, but may advertise it.
    pub bind_host: Option<Host>,
    /// Whether the protocol runs on a thread of its own. Only tests turn this off, to run a node on their paused clock.
    pub own_thread: bool,
}

impl MeshSettings {
    /// The seeds that the operator has named.
    pub fn configured_seeds(&self) -> impl Iterator<Item = &Seed> {
        let is_stored =
            |seed: &&Seed| matches!(seed, Seed::Place(url) if self.stored_seeds.contains(url));
        self.seeds.iter().filter(move |seed| !is_stored(seed))
    }
}

/// `spec.mesh`. [`Config`] has the defaults.
#[derive(Default, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(default, deny_unknown_fields)]
pub(super) struct MeshSection {
    /// Whether the node joins a mesh. Off by default.
    pub(super) enabled: bool,
    /// Nodes with different names reject each other. To rename a running mesh, restart its nodes with both names ("default,prod"),
    /// and then with the new one.
    #[serde(deserialize_with = "text")]
    #[cfg_attr(feature = "schema", schemars(with = "String"))]
    pub(super) name: MeshNames,
    /// The name that people see. The host name by default.
    pub(super) node_name: String,
    // In older files. The port must be that of `spec.api`.
    pub(super) bind: Option<String>,
    /// The address at which other nodes call this one. By default the node finds it out.
    #[serde(deserialize_with = "optional_node_url")]
    #[cfg_attr(feature = "schema", schemars(with = "Option<String>"))]
    advertise: Option<Url>,
    /// Any nodes of the mesh, through which this one joins: http://host:port, or srv://name for SRV records. None by default.
    seeds: Vec<String>,
    /// A file in which the node keeps the addresses of up to 64 members, also of those that are off. When it starts, these are seeds,
    /// too. `mesh leave` empties the file. A file with other text and no address is left alone. None by default.
    seeds_file: Option<PathBuf>,
    /// Whether the node looks in its own networks for members that are missing, because they may have new addresses. This needs a key. By
    /// default, a node with a `seeds_file` looks.
    find_members: Option<bool>,
    /// DNS servers for the names in `seeds`, which must be complete. Those of the system by default.
    name_servers: Vec<String>,
    // Only nodes of release 0.40 get these heartbeats.
    #[serde(deserialize_with = "optional_duration")]
    heartbeat_interval: Option<Duration>,
    /// The timeouts for failures, unless they are set below: standard (15 and 30 s), or quick (6 and 12 s) for up to some hundred nodes
    /// in one data center.
    preset: Preset,
    /// With fixed, each silent member gets the whole `dead_timeout`. With fast_fail, a member whose port refuses connections is dead 3 s
    /// after `failure_timeout`.
    failure_detector: FailureDetectorKind,
    /// Time between two gossip rounds. To detect failures after 6 s, use 0.5 here, and 3 and 6 for the next two.
    #[serde(deserialize_with = "optional_duration")]
    gossip_interval: Option<Duration>,
    /// Silence after which a member is suspect: at least three intervals. Use the same times on all nodes.
    #[serde(deserialize_with = "optional_duration")]
    failure_timeout: Option<Duration>,
    /// Silence after which a member is dead.
    #[serde(deserialize_with = "optional_duration")]
    dead_timeout: Option<Duration>,
    /// Members that a node contacts in a round.
    gossip_fanout: Option<u16>,
    /// How long a node must be up before it replaces the leader.
    #[serde(deserialize_with = "optional_duration")]
    stable_after: Option<Duration>,
    /// The machine sleeps if nobody has used it for so long, at least a minute. This needs Linux with systemd. Never by default.
    #[serde(deserialize_with = "optional_duration")]
    sleep_after: Option<Duration>,
    /// With this number, there is a leader only while more than half of so many nodes are alive. None by default.
    expected_nodes: Option<u16>,
    /// With `expected_nodes`, a failed leader is replaced after about this time: 0.1 to 15 s. The leader calls each node ten times in
    /// it. By default, it is `failure_timeout`, and 15 s at most.
    #[serde(deserialize_with = "optional_duration")]
    lease_duration: Option<Duration>,
}

/// Reads `spec.mesh.bind`. Older files have the port there too; a variable or a flag overrides both.
pub(super) fn bind_host(
    bind: Option<&str>,
    port: u16,
    file: &ConfigFile,
) -> Result<Option<Host>, ConfigError> {
    let Some(bind) = bind else { return Ok(None) };
    let url = Url::lenient(bind).or_else(|_| Url::lenient(&format!("{bind}:{port}")));
    let url = url.map_err(|_| file.error("spec.mesh.bind", "expected host:port"))?;
    if url.port() != port && file.overridden_by("spec.api.port").is_none() {
        let reason = format!("spec.api.port is {port}; remove this key");
        return Err(file.error("spec.mesh.bind", reason));
    }
    Ok(Some(url.host().clone()))
}

pub(super) fn mesh(
    mut set: MeshSection,
    limits: &HttpLimits,
    file: &ConfigFile,
    warnings: &mut Vec<String>,
) -> Result<Option<MeshSettings>, ConfigError> {
    let mut seeds = file.parse_list("spec.mesh.seeds", &set.seeds, Seed::new)?;
    let find_members = set.find_members.unwrap_or(set.seeds_file.is_some());
    let known = set.seeds_file.as_deref().and_then(read_seeds_file);
    if known.is_none()
        && let Some(path) = set.seeds_file.take()
    {
        warnings.push(format!(
            "spec.mesh.seeds_file is ignored, because {} is no readable list of addresses, and the node would replace it: name another file, or empty this one",
            path.display()
        ));
    }
    let mut stored_seeds = Vec::new();
    for seed in known.unwrap_or_default() {
        if !seeds.contains(&seed) {
            if let Seed::Place(url) = &seed {
                stored_seeds.push(url.clone());
            }
            seeds.push(seed);
        }
    }
    let name_servers = &set.name_servers;
    let name_servers =
        file.parse_list("spec.mesh.name_servers", name_servers, address::name_server)?;
    if !set.enabled {
        return Ok(None);
    }
    let usual = set.preset.config();
    let config = Config {
        mesh: set.name,
        gossip_interval: set.gossip_interval.unwrap_or(usual.gossip_interval),
        gossip_fanout: set.gossip_fanout.map_or(usual.gossip_fanout, usize::from),
        heartbeat_interval: set.heartbeat_interval.unwrap_or(usual.heartbeat_interval),
        failure_timeout: set.failure_timeout.unwrap_or(usual.failure_timeout),
        dead_timeout: set.dead_timeout.unwrap_or(usual.dead_timeout),
        stable_after: set.stable_after.unwrap_or(usual.stable_after),
        expected_nodes: set.expected_nodes.map(usize::from),
        exchange_timeout: limits.exchange_timeout,
        limits: limits.of_mesh(),
        ..usual
    };
    let lease = set.lease_duration;
    let check_lease = |()| lease.map_or(Ok(()), |lease| config.check_lease_duration(lease));
    config.check().and_then(check_lease).map_err(|error| {
        let section = match error.field() {
            "exchange_timeout" => "spec.limits.",
            field if field.starts_with("limits.") => "spec.",
            _ => "spec.mesh.",
        };
        let is_of_preset = match error.field() {
            "failure_timeout" => set.failure_timeout.is_none(),
            "dead_timeout" => set.dead_timeout.is_none(),
            _ => false,
        };
        let (field, reason) = (error.field(), error.reason());
        let reason = match set.preset {
            Preset::Quick if is_of_preset => {
                format!("{reason}; that value comes from the preset quick, so set {field} too")
            }
            _ => reason.to_owned(),
        };
        file.error(&format!("{section}{field}"), reason)
    })?;
    if let Some(url) = &set.advertise
        && !url.may_be_called_from(url)
    {
        let reason = "expected an address that other nodes accept";
        return Err(file.error("spec.mesh.advertise", reason));
    }
    // A time in minutes without its unit would let the machine sleep before anybody can correct it.
    if set
        .sleep_after
        .is_some_and(|time| time < Duration::from_secs(60))
    {
        return Err(file.error("spec.mesh.sleep_after", "expected at least 1m"));
    }
    Ok(Some(MeshSettings {
        config,
        failure_detector: set.failure_detector,
        lease_duration: set.lease_duration,
        seeds,
        find_members,
        seeds_file: set.seeds_file,
        stored_seeds,
        name_servers,
        advertise: set.advertise,
        sleep_after: set.sleep_after,
        bind_host: None,
        own_thread: true,
    }))
}
