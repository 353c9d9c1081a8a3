//! The identity of this node, and how it presents itself to other nodes.

use crate::OwnFolder;
use crate::members::machine_key::MachineKey;
use astromesh_core::api::CLIENT_HEADER;
use astromesh_core::config::settings::{MeshKey, Settings};
use astromesh_core::http::response::header_text;
use astromesh_core::identity::client_name::{DockerHost, MachineClients};
use astromesh_core::random;
use astromesh_core::storage::NodeFolder;
use astromesh_core::ticker::Ticker;
use astromesh_telemetry::metrics::Metrics;
use hyper::header::{HeaderName, HeaderValue};
use maia::selector::LoadTracker;
use maia::tokio::Tls;
use maia::view::View;
use maia::wire::MESH_HEADER;
use maia::{Host, Invalid, Name, NodeId, Url};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;

/// This node, in a mesh or not.
#[derive(Debug)]
pub struct LocalNode {
    /// The settings of the start.
    pub settings: Arc<Settings>,
    /// Its id, which is new at each start.
    pub id: NodeId,
    /// Its name.
    pub name: Name,
    /// Where it listens.
    pub address: SocketAddr,
    /// The URL of that address.
    pub url: Url,
    /// Where it stores its data.
    pub folder: Arc<NodeFolder>,
    /// The identity of its machine.
    pub machine_key: MachineKey,
    /// The machine that runs its container.
    pub docker_host: DockerHost,
    /// The keys of the mesh, which can change. `None` if there is none.
    pub tls: Option<Tls>,
    /// The requests in flight at each node.
    pub loads: Arc<LoadTracker>,
    /// What is counted during operation.
    pub metrics: Arc<Metrics>,
    /// When its periodic tasks run.
    pub ticker: Ticker,
    /// The id as a header value.
    pub id_value: HeaderValue,
    /// The name as a header value, percent-encoded outside visible ASCII.
    pub name_value: HeaderValue,
    /// A header that no web page can set. It marks requests between nodes, and contains the names of the mesh.
    pub own_header: (HeaderName, HeaderValue),
}

impl LocalNode {
    /// The node with these settings and this folder, which listens at `address`.
    ///
    /// # Errors
    /// Never: a UUID is a valid id.
    pub fn new(
        settings: Settings,
        folder: Arc<NodeFolder>,
        address: SocketAddr,
    ) -> Result<Self, Invalid> {
        let ip = match address.ip() {
            ip if !ip.is_unspecified() => ip,
            IpAddr::V4(_) => Ipv4Addr::LOCALHOST.into(),
            IpAddr::V6(_) => Ipv6Addr::LOCALHOST.into(),
        };
        let (header, value) = match &settings.mesh {
            Some(mesh) => (
                HeaderName::from_static(MESH_HEADER),
                mesh.config.mesh.to_string(),
            ),
            None => (CLIENT_HEADER, "astromeshd".to_owned()),
        };
        let tls = settings.key.as_ref().map(MeshKey::tls);
        if let (Some(tls), Some(folder)) = (&tls, OwnFolder::of(&settings.environment)) {
            tls.set_revoked(&folder.revoked());
        }
        let docker_host = DockerHost::find(address.ip(), &folder);
        let metrics = Metrics::default();
        metrics.count_configuration_load(true);
        let id = NodeId::new(&random::uuid().to_string())?;
        Ok(Self {
            id_value: header_text(id.as_str()),
            ticker: Ticker::new(&id),
            id,
            name: settings.node_name.clone(),
            name_value: header_text(settings.node_name.as_str()),
            address,
            url: Url::from_parts(Host::Ip(ip), address.port()),
            machine_key: MachineKey::open(&folder),
            folder,
            docker_host,
            tls,
            loads: Arc::default(),
            metrics: Arc::new(metrics),
            own_header: (header, header_text(&value)),
            settings: Arc::new(settings),
        })
    }

    /// The present client names of machines, for a node with this member list or without a mesh.
    pub fn machine_clients(&self, view: Option<&View>) -> MachineClients {
        let mut clients = view.map(MachineClients::of).unwrap_or_default();
        clients.add_docker_host(self.docker_host.addresses());
        clients
    }
}
