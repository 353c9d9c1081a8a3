//! The key and the rules of a [`Mesh`], before its node starts.

#[cfg(feature = "tls")]
use super::Tls;
use super::{HttpTransport, Mesh, MeshInner};
#[cfg(feature = "tls")]
use crate::key::{self, Keys};
use crate::load_balancing::selector::Selector;
use crate::proto::NodeBuilder;
use crate::runtimes::driver::{Driver, DriverBuilder};
use crate::state_machine::election::Election;
use crate::state_machine::failure_detector::FailureDetector;
use crate::state_machine::join::former::FormerMember;
use crate::state_machine::merge::policy::MergePolicy;
use crate::values::config::Config;
use crate::values::error::{BuildError, Invalid};
use crate::values::identity::Identity;
#[cfg(feature = "tls")]
use crate::values::identity::Metadata;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

/// Chooses the key and the rules of a [`Mesh`]. Made by [`Mesh::builder`].
/// ```
/// use maia::election::Sticky;
/// use maia::failure_detector::FastFail;
/// use maia::{BuildError, Config, Identity, LeastConnections, Member, Mesh};
///
/// async fn start(config: Config, me: Identity) -> Result<Mesh, BuildError> {
///     Mesh::builder(config.quick(), me)
///         .merge_policy(|member: &Member| member.metadata().get("stage") == Some("prod"))
///         .failure_detector(FastFail)
///         .election(Sticky)
///         .selector(LeastConnections)
///         .join()
///         .await
/// }
/// ```
#[derive(Debug)]
#[must_use = "`join` starts the node"]
pub struct MeshBuilder {
    driver: DriverBuilder,
    trusts_network: bool,
    #[cfg(feature = "tls")]
    keys: Option<Keys>,
}

impl Mesh {
    /// Prepares a node whose rules you can replace. [`Mesh::join`] starts one with the default rules.
    pub fn builder(config: Config, me: Identity) -> MeshBuilder {
        MeshBuilder {
            driver: Driver::builder(config, me),
            trusts_network: false,
            #[cfg(feature = "tls")]
            keys: None,
        }
    }
}

impl MeshBuilder {
    /// Sets the keys of the mesh. Each node needs one of them. Defaults to none, so that the mesh stays on this machine.
    ///
    /// The node calls others only with TLS, and [`Mesh::serve`] answers only nodes that have a key. If you use [`Mesh::answer`]
    /// instead, accept the connections with [`Tls::accept`]. The metadata of the node says which keys it has: [`key::METADATA`].
    #[cfg(feature = "tls")]
    pub fn key(mut self, keys: &Keys) -> Self {
        self.keys = Some(keys.clone());
        self
    }

    /// Lets a mesh without a key span machines. **Every program that reaches the port can then join,** read the requests that it gets, and
    /// answer them. That includes the clients of a proxy that forwards `/v1/mesh/`, from any address.
    ///
    /// Without a key and without this call, the node needs a loopback address, and admits only members at loopback addresses, also after
    /// [`Command::Url`](crate::Command::Url). With a key, this call has no effect.
    /// ```
    /// use maia::{BuildError, Config, Identity, Mesh};
    ///
    /// /// Only the instances of this service can reach each other's ports.
    /// async fn start(config: Config, me: Identity) -> Result<Mesh, BuildError> {
    ///     Mesh::builder(config, me).trust_network().join().await
    /// }
    /// ```
    pub fn trust_network(mut self) -> Self {
        self.trusts_network = true;
        self
    }

    /// Sets the rule that decides which nodes are admitted. Defaults to [`AdmitAll`](crate::AdmitAll).
    pub fn merge_policy(mut self, policy: impl MergePolicy + 'static) -> Self {
        self.driver = self.driver.merge_policy(policy);
        self
    }

    /// Sets the rule that says when a silent member is suspect and dead. Defaults to
    /// [`FixedTimeouts`](crate::failure_detector::FixedTimeouts).
    pub fn failure_detector(mut self, detector: impl FailureDetector + 'static) -> Self {
        self.driver = self.driver.failure_detector(detector);
        self
    }

    /// Sets the rule that names the leader. Defaults to [`Bully`](crate::election::Bully) with [`Config::stable_after`].
    pub fn election(mut self, election: impl Election + 'static) -> Self {
        self.driver = self.driver.election(election);
        self
    }

    /// Sets how soon a failed leader is replaced: see [`NodeBuilder::lease_duration`](crate::proto::NodeBuilder::lease_duration).
    /// Without [`Config::expected_nodes`], [`join`](Self::join) then fails.
    pub fn lease_duration(mut self, duration: Duration) -> Self {
        self.driver = self.driver.lease_duration(duration);
        self
    }

    /// Sets the members that this node had before its restart: see [`NodeBuilder::former_members`](crate::proto::NodeBuilder::former_members).
    pub fn former_members(mut self, members: impl IntoIterator<Item = FormerMember>) -> Self {
        self.driver = self.driver.former_members(members);
        self
    }

    /// Sets the members of a mesh that this node has left for good: see
    /// [`NodeBuilder::members_left_behind`](crate::proto::NodeBuilder::members_left_behind).
    pub fn members_left_behind(mut self, members: impl IntoIterator<Item = FormerMember>) -> Self {
        self.driver = self.driver.members_left_behind(members);
        self
    }

    /// Sets the rule of [`Mesh::choose`]. Defaults to [`BoundedAffinity`](crate::selector::BoundedAffinity), which is least connections
    /// for requests without a key.
    pub fn selector(mut self, selector: impl Selector) -> Self {
        self.driver = self.driver.selector(selector);
        self
    }

    /// Starts the node and returns at once, as [`Mesh::join`] does.
    ///
    /// # Errors
    /// If the settings, the identity or the time of day are not valid. Also if the identity has another address than loopback, and the
    /// builder has neither a key nor [`trust_network`](Self::trust_network).
    pub async fn join(mut self) -> Result<Mesh, BuildError> {
        let node = &self.driver.node;
        let on_loopback = Arc::new(AtomicBool::new(node.me.url.is_loopback()));
        let transport = HttpTransport::new(node.config.seeds.clone(), on_loopback);
        let transport = transport.advertising(&node.me.url);
        let transport = transport.with_exchange_timeout(node.config.exchange_timeout);
        #[cfg(feature = "tls")]
        if let Some(keys) = &self.keys {
            return start_with_key(self.driver, transport, keys);
        }
        if !self.trusts_network {
            self.driver.node = stay_on_machine(self.driver.node)?;
        }
        Ok(Mesh(Arc::new(MeshInner::start(self.driver, transport)?)))
    }
}

/// Checks the members' addresses, and not those of callers: behind a proxy on this machine, each caller is at a loopback address.
fn stay_on_machine(node: NodeBuilder) -> Result<NodeBuilder, BuildError> {
    let url = &node.me.url;
    // The check of the identity has a better error for 0.0.0.0.
    if url.is_loopback() || url.is_unspecified() {
        return Ok(node.admit_only_loopback());
    }
    let reason = format!(
        "without a key, every program that reaches {url} could join: use a loopback address, or call `key` (feature `tls`) or `trust_network` on `Mesh::builder`"
    );
    Err(BuildError::Identity(Invalid::new("url", reason)))
}

#[cfg(feature = "tls")]
fn start_with_key(
    mut driver: DriverBuilder,
    transport: HttpTransport,
    keys: &Keys,
) -> Result<Mesh, BuildError> {
    let (node, ids) = (&mut driver.node, keys.id_list());
    node.config.requires_key = true;
    let metadata = node.me.metadata.iter();
    let metadata = Metadata::new(metadata.chain([(key::METADATA, ids.as_str())]));
    node.me.metadata = metadata.map_err(BuildError::Identity)?;
    let tls = Tls::new(keys);
    let mut inner = MeshInner::start(driver, transport.with_tls(&tls))?;
    inner.tls = Some(tls);
    Ok(Mesh(Arc::new(inner)))
}
