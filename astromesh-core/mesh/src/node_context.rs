//! [`NodeContext`]: what all parts of a running node need.

use crate::{Lifecycle, LocalNode, Membership};
use astromesh_core::config::settings::Settings;
use astromesh_core::counters::NamedCounters;
use astromesh_core::deletion::deletions::Deletions;
use astromesh_core::http::body_limit::Bodies;
use astromesh_core::storage::NodeFolder;
use astromesh_telemetry::metrics::Metrics;
use astromesh_telemetry::traces::Traces;
use maia::Url;
use maia::selector::{LoadTracker, MemberLoad};
use maia::view::View;
use std::sync::Arc;
use tokio::time::timeout_at;

/// The settings, the identity, the membership and the counters of a running node. It exists before the router and the other parts, and
/// knows none of them.
#[derive(Debug)]
pub struct NodeContext {
    /// The settings of the start.
    pub settings: Arc<Settings>,
    /// This node, as other nodes see it.
    pub node: LocalNode,
    /// Where it stores its data.
    pub folder: Arc<NodeFolder>,
    /// What was deleted.
    pub deletions: Arc<Deletions>,
    /// `None` if the mesh is off.
    pub mesh: Option<Arc<Membership>>,
    /// Whether this node accepts requests.
    pub lifecycle: Lifecycle,
    /// The requests in flight at each node.
    pub loads: Arc<LoadTracker>,
    /// The requests in flight on this node itself.
    pub local_load: Arc<MemberLoad>,
    /// Reads bodies, within the memory that all requests share.
    pub bodies: Arc<Bodies>,
    /// Metrics of requests.
    pub metrics: Arc<Metrics>,
    /// How requests ended.
    pub outcomes: NamedCounters,
    /// Counts what was rejected, by the name of the limit.
    pub rejected: Arc<NamedCounters>,
    /// The collector of traces, if there is one.
    pub traces: Option<Arc<Traces>>,
}

impl NodeContext {
    /// The context of a node, and of the mesh that it has joined.
    pub fn new(
        node: LocalNode,
        mesh: Option<Arc<Membership>>,
        deletions: Arc<Deletions>,
    ) -> Arc<Self> {
        let settings = Arc::clone(&node.settings);
        let rejected = Arc::<NamedCounters>::default();
        let bodies = Bodies::new(settings.limits.all_bodies_bytes, Arc::clone(&rejected));
        Arc::new(Self {
            folder: Arc::clone(&node.folder),
            deletions,
            mesh,
            lifecycle: Lifecycle::default(),
            loads: Arc::clone(&node.loads),
            local_load: node.loads.member(&node.id),
            bodies: Arc::new(bodies),
            metrics: Arc::clone(&node.metrics),
            outcomes: NamedCounters::default(),
            rejected,
            traces: Traces::start(&settings, &node.id).map(Arc::new),
            settings,
            node,
        })
    }

    /// Returns the mesh as this node sees it, or `None` if it is off.
    pub fn view(&self) -> Option<Arc<View>> {
        self.mesh.as_ref().map(|mesh| mesh.view())
    }

    /// Whether this node has just started or was paused, so that it may not know all members yet.
    pub fn is_searching(&self) -> bool {
        let mesh = self.mesh.as_ref();
        mesh.is_some_and(|mesh| mesh.catch_up.search_end().is_some())
    }

    /// Waits while the node [is searching](Self::is_searching), until `is_found` says that some node has what a request names. Call
    /// this before the request can be told that there is no such thing.
    pub async fn search<F: Future<Output = bool>>(&self, is_found: impl Fn() -> F) {
        let Some(mesh) = &self.mesh else {
            return;
        };
        let mut updates = mesh.updates();
        while let Some(end) = mesh.catch_up.search_end() {
            // A node that stops waits for this request too.
            let _waiting = self.local_load.begin();
            // With the box, the requests of a node that knows its members need no memory for this.
            if timeout_at(end, Box::pin(is_found())).await != Ok(false) {
                return;
            }
            drop(timeout_at(end, updates.changed()).await);
        }
    }

    /// Whether this node looks for its mesh, and has not found it.
    pub fn is_joining(&self) -> bool {
        self.view().is_some_and(|view| !view.joined && !view.left)
    }

    /// Returns the URL under which others reach this node. Without a mesh, this is the URL of its own address.
    pub fn url(&self) -> Url {
        let advertised = self.view().and_then(|view| Some(view.me()?.url().clone()));
        advertised.unwrap_or_else(|| self.node.url.clone())
    }
}
