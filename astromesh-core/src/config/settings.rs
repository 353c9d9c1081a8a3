//! The settings of a node. A flag overrides a variable, a variable overrides the file, the file overrides the default.
//!
//! `layers` finds the layers, `config_file` merges them, and [`Settings::load`] checks the result.
//! The structs here and their `Default` are the only list of settings and defaults. `docs/runtime.yaml` repeats the comments of their
//! fields for users: `tests/reference.rs` checks that, and `UPDATE_DOCS=1 cargo test reference` writes them there.
//!
//! ```
//! use astromesh_core::config::settings::{Environment, Flags, Settings};
//!
//! let environment = Environment::empty().with("ASTROMESH_PORT", "9000");
//! let settings = Settings::load(&Flags::default(), &environment)?;
//! assert_eq!(settings.api.port, 9000);
//! assert_eq!(settings.origin.to_string(), "built-in profile full");
//! # Ok::<(), astromesh_core::config::error::ConfigError>(())
//! ```

pub(crate) mod address;
mod agents_folder;
mod certificate;
mod channels;
mod failure_detection;
mod ignored;
mod key;
mod layers;
mod limits;
mod local_api;
mod memory;
mod memory_share;
mod own_folder;
mod profile;
mod providers;
pub(crate) mod secrets;
mod service_access;
mod service_record;
mod source_files;
mod storage;
mod traces;
mod usage_file;

pub use crate::config::config_file::parse_seconds;
pub use address::{Seed, ServiceName};
pub use certificate::{Certificate, CertificateFiles};
pub use channels::{CallbackSettings, Channel, ChannelSettings, ChatService, Signed};
pub use failure_detection::FailureDetectorKind;
pub use key::{MeshKey, PlainNodes};
pub use layers::{Environment, Flags, Origin};
pub use limits::HttpLimits;
pub use local_api::LocalApi;
pub use memory::SessionStoreSettings;
pub use own_folder::{
    STOP_REQUEST, is_of_package, lock_folder, node_folder, node_folder_name, record_for_services,
    service_folder,
};
pub use providers::{ProviderKind, ProviderSettings};
pub use service_access::{return_files_to_service, sudo_advice};
pub use service_record::ServiceRecord;

use crate::config::agent::Orchestration;
use crate::config::config_file::{ConfigFile, FileContent, optional_duration, text};
use crate::config::error::ConfigError;
use crate::text::suggest::quote;
use crate::text::text_file;
use address::{listen_address, node_url, optional_node_url};
use bytesize::ByteSize;
use failure_detection::Preset;
use hyper::Uri;
use log::LevelFilter;
use maia::Config;
use maia::Invalid;
use maia::{Host, Url};
use maia::{Label, MeshNames, Name};
use memory::MemorySection;
use providers::ProviderSection;
use serde::{Deserialize, Deserializer};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::fs::File;
use std::io::Read;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::num::NonZeroU16;
use std::path::{Path, PathBuf};
use std::sync::{Arc, LazyLock};
use std::thread::available_parallelism;
use std::time::Duration;

/// The warning of a node whose key is revoked.
const REMOVED: &str = "this machine is in no mesh any more, because its key is revoked: astromeshctl mesh invite on another machine shows a code for astromeshd --join";

/// All settings of a node.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The file or the profile that they are based on.
    pub origin: Origin,
    /// Whether a container generates that file at each start.
    pub is_generated: bool,
    /// Says that `origin` hides the file of `--invite` or `--join`. It is no warning, because a second node on a machine does so on purpose.
    pub hidden_file_note: Option<String>,
    /// Settings without effect and likely mistakes, to be logged at the start.
    pub warnings: Vec<String>,
    /// What the program has found wrong with its system, such as a low limit of open files. The node reports these until it stops.
    pub system_warnings: Vec<String>,
    was_removed: bool,
    /// The kind of node, for people: `ASTROMESH_ROLE`, else the file's `metadata.name` without `mesh-`, else `custom`.
    pub role: Name,
    /// The node's name: `spec.mesh.node_name` or `ASTROMESH_NODE_NAME`, else the host name. It is used without a mesh too.
    pub node_name: Name,
    /// The listener.
    pub api: Api,
    /// The services that this node runs.
    pub services: Services,
    /// The other nodes, if there is no mesh.
    pub peers: Vec<StaticPeer>,
    /// The model providers in order of preference. Empty without the service `inference`.
    pub providers: Vec<ProviderSettings>,
    /// Whether the node looks for model servers on its machine.
    pub find_servers: bool,
    /// The file in which the node keeps who has used how much of its models.
    pub usage_file: Option<PathBuf>,
    /// The models that the mesh may put on this machine.
    pub models: ModelSettings,
    /// Defaults for agents.
    pub defaults: Defaults,
    /// The channels. Empty without the service `channels`.
    pub channels: ChannelSettings,
    /// The server for the history of sessions. `None` by default, and without the service `memory`: each node keeps its own.
    pub session_store: Option<SessionStoreSettings>,
    /// Limits on memory, time and concurrency.
    pub limits: HttpLimits,
    /// The mesh, unless it is off.
    pub mesh: Option<MeshSettings>,
    /// The key of the mesh, if it has one.
    pub key: Option<MeshKey>,
    /// The certificate for HTTPS, if there is one.
    pub certificate: Option<Certificate>,
    /// The log.
    pub log: Log,
    /// The URL that traces are sent to with OTLP over HTTP. `None` by default: no traces are sent.
    pub traces: Option<Uri>,
    /// The folder of the agent files: `agents` beside the configuration file, or in the working folder if there is no file. It may not
    /// exist. `None` without the service `agents`.
    pub agents_dir: Option<PathBuf>,
    /// The variables, for the secrets that agent files name.
    pub environment: Environment,
    flags: Flags,
    file: Arc<ConfigFile>,
}

/// The listener, and the clients that may use it.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(default, deny_unknown_fields)]
pub struct Api {
    /// The address to listen on: one of this machine, or all.
    #[serde(deserialize_with = "listen_address")]
    #[cfg_attr(feature = "schema", schemars(with = "String"))]
    pub host: IpAddr,
    /// The port for clients and other nodes.
    // Tests set 0 for a free port; files cannot.
    #[serde(deserialize_with = "port")]
    #[cfg_attr(feature = "schema", schemars(with = "NonZeroU16"))]
    pub port: u16,
    /// Threads that serve connections, 1 to 256. By default one for each processor, at most 4. The mesh has a thread of its own.
    pub threads: usize,
    /// Names in public DNS by which clients reach this node. None by default.
    pub hosts: Vec<String>,
    /// Origins of web pages that may call this node; "*" for all. None by default.
    pub origins: Vec<String>,
    /// With true, the node accepts every client, because something in front of it authenticates them.
    pub open: bool,
    /// Names of clients whose tokens are not accepted. None by default. Changes need no restart.
    pub revoked: BTreeSet<String>,
    /// The file with the key of the mesh. None by default. The variable ASTROMESH_KEY can contain the key instead.
    pub key_file: Option<PathBuf>,
    /// With true, programs on this machine need no token, also if the mesh has a key. Web pages of other origins and proxies do.
    /// A revoked or expired token is still refused.
    pub trust_local: bool,
    /// With a certificate, the port also speaks HTTPS. None by default.
    pub tls: Option<CertificateFiles>,
    /// Whether streams have comments while a model is silent, so that proxies keep them open. A few clients take comments for JSON.
    pub keep_alive: bool,
    /// With "accepted", a node with a key also accepts nodes without one: for the time in which a mesh gets its first key.
    pub plain: PlainNodes,
}

impl Default for Api {
    fn default() -> Self {
        Self {
            host: Ipv4Addr::UNSPECIFIED.into(),
            port: 8000,
            threads: available_parallelism().map_or(1, |count| count.get().min(4)),
            hosts: Vec::new(),
            origins: Vec::new(),
            open: false,
            revoked: BTreeSet::new(),
            key_file: None,
            trust_local: false,
            tls: None,
            keep_alive: true,
            plain: PlainNodes::default(),
        }
    }
}

/// A service of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "lowercase")]
pub enum Service {
    /// Answers clients. Without it, the node only answers health checks and other nodes.
    Api,
    /// Runs agents.
    Agents,
    /// Serves models, and reads the variables of model providers, such as OPENAI_API_KEY.
    Inference,
    /// Uses the server in `memory`. Without it, the node keeps the history of its own sessions.
    Memory,
    /// Runs agents that have tools.
    Tools,
    /// Accepts messages for channels.
    Channels,
    /// Only a label that other nodes see: the daemon has no retrieval. On by default; a file that sets it to true gets a warning.
    Rag,
    /// Has /metrics.
    Observability,
}

impl Service {
    /// All services, in the order in which the mesh lists them.
    pub const ALL: [Self; 8] = [
        Self::Api,
        Self::Agents,
        Self::Inference,
        Self::Memory,
        Self::Tools,
        Self::Channels,
        Self::Rag,
        Self::Observability,
    ];

    /// The name in a node's record.
    pub fn label(self) -> Label {
        // Each request needs one to find its nodes.
        static LABELS: LazyLock<[Label; Service::ALL.len()]> = LazyLock::new(|| {
            Service::ALL.map(|service| Label::new(&service.to_string()).expect("a valid label"))
        });
        LABELS[self as usize].clone()
    }
}

/// The name in files and in messages.
impl fmt::Display for Service {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&format!("{self:?}").to_lowercase())
    }
}

/// A set of services, in the order in which the mesh lists them.
pub type Services = BTreeSet<Service>;

/// Another node in `spec.peers`.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct StaticPeer {
    /// Its name in messages.
    #[serde(deserialize_with = "text")]
    #[cfg_attr(feature = "schema", schemars(with = "String"))]
    pub name: Name,
    /// Its address.
    #[serde(deserialize_with = "node_url")]
    #[cfg_attr(feature = "schema", schemars(with = "String"))]
    pub url: Url,
    /// What it is used for: `agents`, `inference`, or all by default.
    #[serde(default = "all_services")]
    pub services: Services,
    /// With true, it is called without TLS although this node has a key.
    #[serde(default)]
    pub plain: bool,
}

fn port<'de, D: Deserializer<'de>>(deserializer: D) -> Result<u16, D::Error> {
    NonZeroU16::deserialize(deserializer).map(NonZeroU16::get)
}

fn all_services() -> Services {
    Service::ALL.into()
}

/// What the owner of a machine permits when the mesh puts models there.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(default, deny_unknown_fields)]
pub struct ModelSettings {
    /// How much disk space all models of this machine may take when astromeshctl pull adds one. None by default: then a person has to
    /// choose the machine. Changes need no restart.
    #[cfg_attr(feature = "schema", schemars(with = "Option<crate::schema::Size>"))]
    pub disk: Option<ByteSize>,
}

/// Defaults for agents.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(default, deny_unknown_fields)]
pub struct Defaults {
    /// For agents whose files do not set these keys. None by default.
    pub orchestration: Orchestration,
    /// Whether the node has the agent and the model `echo`, which repeat the question.
    pub echo: bool,
}

impl Default for Defaults {
    fn default() -> Self {
        Self {
            orchestration: Orchestration::default(),
            echo: true,
        }
    }
}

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
struct MeshSection {
    /// Whether the node joins a mesh. Off by default.
    enabled: bool,
    /// Nodes with different names reject each other. To rename a running mesh, restart its nodes with both names ("default,prod"),
    /// and then with the new one.
    #[serde(deserialize_with = "text")]
    #[cfg_attr(feature = "schema", schemars(with = "String"))]
    name: MeshNames,
    /// The name that people see. The host name by default.
    node_name: String,
    // In older files. The port must be that of `spec.api`.
    bind: Option<String>,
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

/// The log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Log {
    /// The level for all targets that have none of their own. `info` by default.
    pub level: LevelFilter,
    /// Levels for targets and the modules below them.
    pub targets: Vec<(String, LevelFilter)>,
    /// Whether each request for an agent or a model is logged, whatever the level.
    pub requests: bool,
    /// The format of a line.
    pub format: LogFormat,
}

/// The format of the log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "lowercase")]
pub enum LogFormat {
    /// Text for people.
    #[default]
    Text,
    /// One JSON object a line.
    Json,
}

/// `spec.log`
#[derive(Debug, Default, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(default, deny_unknown_fields)]
struct LogSection {
    /// error, warn, info, debug, trace or off; target=level; or several with commas between. SIGHUP reads it again.
    level: Option<String>,
    /// Whether each request for an agent or a model is logged.
    requests: bool,
    /// text, or json with one object a line.
    format: LogFormat,
}

/// The `spec` of `runtime.yaml`.
#[derive(Default, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(default, deny_unknown_fields)]
pub(crate) struct RuntimeSpec {
    api: Api,
    services: BTreeMap<Service, bool>,
    peers: Vec<StaticPeer>,
    providers: Vec<ProviderSection>,
    /// Whether the node looks for model servers on its machine, such as Ollama. Other machines can use them once the mesh has a key. By
    /// default, only a node without any configuration looks.
    find_servers: Option<bool>,
    /// Where the node keeps who has used how much. By default usage.json in the folder of the node.
    usage_file: Option<PathBuf>,
    models: ModelSettings,
    defaults: Defaults,
    channels: BTreeMap<String, Channel>,
    limits: HttpLimits,
    memory: MemorySection,
    log: LogSection,
    mesh: MeshSection,
}

impl Settings {
    /// Reads the settings: the file of `--config`, else the first file that exists, else the built-in profile that
    /// `ASTROMESH_ROLE` and `ASTROMESH_MESH_ENABLED` select; then variables; then flags.
    ///
    /// With a file, `ASTROMESH_ROLE` sets only the role's name, and `ASTROMESH_MESH_ENABLED` overrides `spec.mesh.enabled`.
    /// With `ASTROMESH_AUTO_CONFIG=false`, a file is required.
    ///
    /// # Errors
    /// The first error with its place: a line of the file, a variable, or a flag.
    pub fn load(flags: &Flags, environment: &Environment) -> Result<Self, ConfigError> {
        let (file, origin) = layers::read(flags, environment)?;
        Self::new(Arc::new(file), origin, flags, environment)
    }

    fn new(
        file: Arc<ConfigFile>,
        origin: Origin,
        flags: &Flags,
        environment: &Environment,
    ) -> Result<Self, ConfigError> {
        let FileContent { metadata, spec, .. } = file.content::<RuntimeSpec>()?;
        let mut warnings = layers::warnings(environment, spec.mesh.enabled)?;
        warnings.extend(environment.misnamed_files(flags));
        let mut ignore = |key: &str, reason: &str| {
            warnings.push(format!("{key} is ignored, because {reason}"));
        };

        // Services are on unless the file turns them off.
        let is_on = |service: &Service| spec.services.get(service) != Some(&false);
        let services: Services = Service::ALL.into_iter().filter(is_on).collect();
        let (mut peers, mut providers) = (spec.peers, Vec::new());
        file.check_names("spec.peers", peers.iter().map(|peer| peer.name.as_str()))?;
        if spec.mesh.enabled && !peers.is_empty() {
            peers.clear();
            ignore(
                "spec.peers",
                "the mesh is on: remove it, or set spec.mesh.enabled to false",
            );
        }
        if services.contains(&Service::Inference) {
            providers = providers::providers(spec.providers, &file, environment)?;
        }
        let find_servers = spec.find_servers;
        let find_servers = find_servers
            .unwrap_or_else(|| is_unconfigured(&origin, flags, environment))
            && services.contains(&Service::Inference);
        let mut channels = ChannelSettings::new();
        if services.contains(&Service::Channels) {
            channels = channels::channels(spec.channels, &file, environment)?;
        } else if !spec.channels.is_empty() {
            ignore(
                "spec.channels",
                "the service channels is off: set spec.services.channels to true",
            );
        }
        let mut agents_dir = None;
        if services.contains(&Service::Agents) {
            agents_dir = environment.agents_dir(&origin);
        }
        let mut session_store = None;
        if services.contains(&Service::Memory) {
            session_store = spec.memory.check(&spec.mesh.name, &file, environment)?;
        } else if spec.memory.url.is_some() {
            ignore(
                "spec.memory",
                "the service memory is off: set spec.services.memory to true",
            );
        }
        let traces = traces::endpoint(environment)?;
        warnings.extend(providers::warnings(&providers));
        warnings.extend(traces::warnings(environment, traces.as_ref()));
        if file.overridden_by("metadata.name").is_some() {
            let warning = "changes only the name of the role; the settings are those of";
            warnings.push(format!("{} {warning} {origin}", layers::ROLE));
        }
        let role = metadata.name.as_deref().unwrap_or("custom");
        let role = role.strip_prefix("mesh-").unwrap_or(role);
        spec.defaults.orchestration.check("spec.defaults", &file)?;
        let limits = spec.limits.check(&file)?;
        warnings.extend(limits.warning());
        let api = api(spec.api, &file)?;
        let key = MeshKey::new(&api, &file, environment)?;
        if key.is_none() && api.plain == PlainNodes::Accepted {
            warnings.push(
                "spec.api.plain (ASTROMESH_PLAIN) is ignored, because this node has no key: set ASTROMESH_KEY, or remove it"
                    .to_owned(),
            );
        }
        let tls = api.tls.as_ref();
        let certificate = tls
            .map(|files| files.read(&file, environment))
            .transpose()?;
        let bind_host = bind_host(spec.mesh.bind.as_deref(), api.port, &file)?;
        let removed = environment.beside_own_file(&origin, "removed");
        let was_removed = removed.is_some_and(|path| path.exists());
        if was_removed {
            warnings.push(REMOVED.to_owned());
        }
        let node_name = file.parse("spec.mesh.node_name", &spec.mesh.node_name, Name::new)?;
        let mut mesh = mesh(spec.mesh, &limits, &file, &mut warnings)?;
        if let Some(mesh) = &mut mesh {
            mesh.config.requires_key = key.as_ref().is_some_and(|key| !key.accepts_plain);
            mesh.find_members &= mesh.config.requires_key;
        }
        let usage_file = spec
            .usage_file
            .or_else(|| usage_file::default(environment, &origin, &node_name));
        let mut settings = Self {
            is_generated: origin.is_generated(),
            hidden_file_note: environment.hidden_file_note(&origin),
            warnings,
            system_warnings: Vec::new(),
            was_removed,
            role: file.parse("metadata.name", role, Name::new)?,
            node_name,
            api,
            services,
            peers,
            providers,
            find_servers,
            usage_file,
            models: spec.models,
            defaults: spec.defaults,
            channels,
            session_store,
            mesh: mesh.map(|mesh| MeshSettings { bind_host, ..mesh }),
            key,
            certificate,
            limits,
            log: log_settings(&spec.log, &file)?,
            traces,
            agents_dir,
            origin,
            environment: environment.clone(),
            flags: flags.clone(),
            file,
        };
        let ignored = ignored::warnings(&settings);
        settings.warnings.extend(ignored);
        Ok(settings)
    }

    /// Reads the same file again, with the same flags and variables.
    ///
    /// # Errors
    /// As [`Settings::load`].
    pub fn reload(&self) -> Result<Self, ConfigError> {
        let mut flags = self.flags.clone();
        if let Origin::File(path) = &self.origin {
            flags.config = Some(path.clone());
        }
        Self::load(&flags, &self.environment)
    }

    /// Reads the keys and secrets again, and nothing else.
    ///
    /// # Errors
    /// If one cannot be read, or is not valid.
    pub fn reload_secrets(&self) -> Result<Self, ConfigError> {
        let (file, origin) = (Arc::clone(&self.file), self.origin.clone());
        Self::new(file, origin, &self.flags, &self.environment)
    }

    /// Whether a file that the settings or secrets were read from has changed since the last call, also if a reload has read it meanwhile.
    pub fn have_files_changed(&self) -> bool {
        self.environment.files.have_changed()
    }

    /// The keys of the file, such as `spec.api.port`, whose values differ in `other`.
    pub fn changed_keys(&self, other: &Self) -> Vec<String> {
        self.file.changed_keys(&other.file)
    }

    /// Says that the node has lost its mesh, and how it gets into one again. `None` if that is not so.
    pub fn removal(&self) -> Option<&'static str> {
        self.was_removed.then_some(REMOVED)
    }

    /// Whether nobody has configured the node: it has the built-in profile `full`, or the file of a package as it came.
    pub fn is_new(&self) -> bool {
        let is_as_delivered = match &self.origin {
            Origin::BuiltIn(name) => name == "full",
            Origin::File(_) => is_of_package(self.file.text()),
        };
        is_as_delivered && self.mesh.is_none() && self.key.is_none()
    }

    /// The name of the mesh; empty if it is off.
    pub fn mesh_name(&self) -> String {
        let mesh = self.mesh.as_ref();
        mesh.map_or_else(String::new, |mesh| mesh.config.mesh.to_string())
    }

    /// Whether clients at public addresses are rejected, which other machines could be.
    pub fn rejects_public_clients(&self) -> bool {
        self.key.is_none() && !self.api.open && !self.api.host.is_loopback()
    }

    /// Whether nodes and clients need the key or a token. While nodes without a key are accepted, they forward requests without
    /// a token.
    pub fn requires_key(&self) -> bool {
        self.key.as_ref().is_some_and(|key| !key.accepts_plain)
    }

    /// Returns a `runtime.yaml` that has the same effect as the file, the variables and the flags together. It contains no
    /// defaults, and no secrets but those in the file. An empty file counts as missing.
    ///
    /// # Errors
    /// As [`Settings::load`].
    pub fn as_file(flags: &Flags, environment: &Environment) -> Result<String, ConfigError> {
        let (flags, environment) = layers::without_empty_files(flags, environment);
        Self::load(&flags, &environment)?.file.to_yaml()
    }
}

/// Whether there is no file, no address to listen on, no seed, and no variable of ours or of a model provider.
fn is_unconfigured(origin: &Origin, flags: &Flags, environment: &Environment) -> bool {
    let is_setting = |name: &str| name.starts_with("ASTROMESH_") || ProviderKind::reads(name);
    let has_flag = flags.host.is_some() || !flags.seeds.is_empty();
    matches!(origin, Origin::BuiltIn(_)) && !has_flag && !environment.names().any(is_setting)
}

fn api(mut api: Api, file: &ConfigFile) -> Result<Api, ConfigError> {
    if !(1..=256).contains(&api.threads) {
        return Err(file.error("spec.api.threads", "expected 1 to 256"));
    }
    api.hosts = file.parse_list("spec.api.hosts", &api.hosts, address::host_name)?;
    api.origins = file.parse_list("spec.api.origins", &api.origins, address::web_origin)?;
    Ok(api)
}

/// Reads `spec.mesh.bind`. Older files have the port there too; a variable or a flag overrides both.
fn bind_host(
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

/// The seeds in a `seeds_file`. `None` if it may hold something else, such as a key.
fn read_seeds_file(path: &Path) -> Option<Vec<Seed>> {
    if !path.is_file() {
        return Some(Vec::new());
    }
    // A power failure can leave zeros in place of the text, or only its beginning.
    let Ok(text) = text_file::read(path) else {
        return begins_with_zeros(path).then(Vec::new);
    };
    let seeds: Vec<Seed> = text
        .lines()
        .filter_map(|line| Seed::new(line).ok())
        .collect();
    let may_be_of_list = |line: &str| {
        line.starts_with('#') || line.starts_with("http://") || "http://".starts_with(line)
    };
    let is_list = !seeds.is_empty() || text.lines().map(str::trim).all(may_be_of_list);
    (is_list || begins_with_zeros(path)).then_some(seeds)
}

fn begins_with_zeros(path: &Path) -> bool {
    let mut first = [0; 2];
    let read = File::open(path).and_then(|mut file| file.read_exact(&mut first));
    read.is_ok() && first == [0, 0]
}

fn mesh(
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

fn log_settings(section: &LogSection, file: &ConfigFile) -> Result<Log, ConfigError> {
    let mut log = Log {
        level: LevelFilter::Info,
        targets: Vec::new(),
        requests: section.requests,
        format: section.format,
    };
    let levels = log.set_levels(section.level.as_deref().unwrap_or_default());
    levels.map_err(|error| file.error("spec.log.level", error.reason()))?;
    Ok(log)
}

impl Log {
    /// Sets the levels as `--log-level` does: a level, `target=level`, or several with commas between. Without a level for
    /// all targets, that is `info`.
    ///
    /// # Errors
    /// Names the part that is wrong.
    pub fn set_levels(&mut self, levels: &str) -> Result<(), Invalid> {
        let (mut all, mut targets) = (LevelFilter::Info, Vec::new());
        for part in levels.split(',').filter(|part| !part.trim().is_empty()) {
            let (target, level) = part.split_once('=').unwrap_or(("", part));
            let level = level.trim().parse().map_err(|_| {
                let expected = "expected error, warn, info, debug, trace or off, or target=level";
                Invalid::new("level", format!("{expected}, found {}", quote(part)))
            })?;
            match target.trim() {
                "" => all = level,
                target => targets.push((target.to_owned(), level)),
            }
        }
        (self.level, self.targets) = (all, targets);
        Ok(())
    }

    /// Returns the levels as [`Log::set_levels`] accepts them.
    pub fn levels(&self) -> String {
        let targets = self.targets.iter();
        let targets = targets.map(|(target, level)| format!(",{target}={level}"));
        format!("{}{}", self.level, targets.collect::<String>()).to_lowercase()
    }
}
