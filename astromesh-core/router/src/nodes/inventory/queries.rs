//! Asks many nodes at once, for their lists or for what a caller wants.

use super::{Inventory, MAX_LIST_BYTES, NUMBER, Need, OtherNodes, SERVERS_PATH, Source};
use crate::network::Network;
use crate::rng_source::RngSource;
use astromesh_core::api::{AgentList, ModelList, ModelServer, NodeServers, ServerList};
use astromesh_core::config::settings::Service;
use astromesh_core::http::{Body, MeasuresRoundTrip, empty, full, read_bounded};
use astromesh_mesh::{Membership, NodeContext};
use hyper::body::Bytes;
use hyper::{Request, StatusCode, Uri};
use maia::NodeId;
use maia::selector::{Candidate, Health};
use maia::view::{Member, Status};
use serde::de::DeserializeOwned;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

/// The time between two looks for new numbers: so much, and more in a large mesh, where each look takes longer.
const PAUSE: Duration = Duration::from_millis(250);
const PAUSE_FOR_EACH: Duration = Duration::from_millis(4);

/// For one list. A static peer or a 0.40 node may wait for its model servers.
pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_secs(4);

/// Why there is no answer of a node that is off, or cannot be reached.
pub const NO_ANSWER: &str = "does not answer";

/// Which other nodes are asked.
#[derive(Clone, Copy, Debug)]
pub enum AskedNodes<'a> {
    /// All of them.
    All,
    /// All nodes that serve models.
    WithModels,
    /// Only this one.
    One(&'a NodeId),
}

/// Asks many nodes at once: for their lists, which keeps the [`Inventory`] current, or for what a caller wants.
#[derive(Debug)]
pub struct NodeQueries {
    pub(super) context: Arc<NodeContext>,
    network: Arc<Network>,
    pub(super) inventory: Arc<Inventory>,
    pub(super) rngs: Arc<RngSource>,
}

impl NodeQueries {
    pub(crate) fn new(
        context: &Arc<NodeContext>,
        network: &Arc<Network>,
        inventory: &Arc<Inventory>,
        rngs: &Arc<RngSource>,
    ) -> Self {
        Self {
            context: Arc::clone(context),
            network: Arc::clone(network),
            inventory: Arc::clone(inventory),
            rngs: Arc::clone(rngs),
        }
    }

    /// Keeps the lists of the other members current for as long as it is polled. A node without clients only begins when it needs
    /// them.
    pub async fn follow_servers(self: Arc<Self>, has_clients: bool) {
        let Some(mesh) = &self.context.mesh else {
            return;
        };
        if !has_clients {
            self.inventory.is_needed.notified().await;
        }
        let mut updates = mesh.updates();
        loop {
            self.learn_lists(mesh).await;
            self.request_servers(Need::Routing);
            pause(mesh).await;
            if updates.changed().await.is_err() {
                return;
            }
        }
    }

    /// Requests the lists of other nodes that are old or have changed, in the background.
    pub fn request_servers(self: &Arc<Self>, need: Need) {
        self.inventory.need();
        self.request_from(self.sources(need), need);
    }

    pub(super) fn request_from(self: &Arc<Self>, sources: Vec<Source>, need: Need) {
        let view = self.context.view();
        let exists = |id: &NodeId| view.as_ref().is_none_or(|view| view.member(id).is_some());
        let (now, mut due) = (Instant::now(), Vec::new());
        if sources.is_empty() && self.inventory.others.load().nodes.keys().all(exists) {
            return;
        }
        self.inventory.others.rcu(|others| {
            let mut others = OtherNodes::clone(others);
            due = others.begin_requests(&sources, exists, need, now);
            others
        });
        let mut sources: Vec<_> = sources.into_iter().map(Some).collect();
        for (place, is_waited_for) in due {
            let source = sources[place].take().expect("each is due once");
            let pending = is_waited_for.then(|| self.inventory.pending.subscribe());
            let queries = Arc::clone(self);
            tokio::spawn(async move {
                let list = async {
                    let _permit = queries.inventory.requests.acquire().await.ok()?;
                    queries.servers_of(&source, 1).await
                };
                let list = list.await;
                queries.inventory.store(&source.id, list);
                drop(pending);
            });
        }
    }

    /// Asks static peers whether their agents may run twice, and waits a second for them. Members say so in advance.
    pub(crate) async fn ask_peers(self: &Arc<Self>) {
        if self.context.mesh.is_none() {
            self.request_servers(Need::Routing);
            self.inventory.wait(Duration::from_secs(1)).await;
        }
    }

    /// Asks the static peers for their lists, for a request that was forwarded so many times. The further it has come, the less they
    /// may look elsewhere themselves, so these lists are not stored.
    pub async fn servers_of_peers(self: &Arc<Self>, hops: u32) -> Vec<Option<NodeServers>> {
        let mut requests = JoinSet::new();
        for source in self.sources(Need::Missing) {
            let queries = Arc::clone(self);
            requests.spawn(async move {
                let list = queries.servers_of(&source, hops.saturating_add(1)).await;
                list.map(|(servers, _)| servers)
            });
        }
        requests.join_all().await
    }

    /// The other nodes, without those whose lists are certain to be good enough.
    pub(super) fn sources(&self, need: Need) -> Vec<Source> {
        let Some(mesh) = &self.context.mesh else {
            let peers = self.network.static_peers().all();
            return peers.map(|peer| self.peer_source(&peer)).collect();
        };
        let mut failing = match need {
            Need::Health | Need::Load => self.context.loads.failing_replicas(),
            Need::Routing | Need::Missing => Vec::new(),
        };
        failing.retain(|it| it.health != Health::Healthy || it.failures.recent().is_some());
        let source = |member: &Member| {
            let is_failing = failing.iter().any(|replica| replica.member == *member.id());
            self.member_source(member, is_failing)
        };
        let view = mesh.view();
        let members = view.members.iter();
        let others = members.filter(|member| !member.is_local && member.confirmed);
        let known = self.inventory.others.load();
        // This happens often, and seldom finds anything.
        let is_current = |member: &&Member| {
            let number = member.metadata().get(NUMBER);
            need == Need::Routing && known.is_current(member.id(), number)
        };
        others
            .filter(|member| !is_current(member))
            .map(source)
            .collect()
    }

    pub(super) fn member_source(&self, member: &Member, is_failing: bool) -> Source {
        Source {
            id: member.id().clone(),
            name: member.name().to_string(),
            url: member.url().clone(),
            number: member.metadata().get(NUMBER).map(str::to_owned),
            active_requests: self.context.loads.member(member.id()).in_flight(),
            is_failing,
            has_agents: !member.agents().is_empty(),
            has_models: member.services().contains(&Service::Inference.label()),
            can_answer: matches!(member.status, Status::Alive | Status::Suspect)
                && !member.is_unreachable,
        }
    }

    fn peer_source(&self, peer: &Candidate<'_>) -> Source {
        let has = |service: Service| peer.services().contains(&service.label());
        Source {
            id: peer.id().clone(),
            name: peer.name().to_string(),
            url: peer.url().clone(),
            number: None,
            active_requests: 0,
            is_failing: false,
            has_agents: has(Service::Agents),
            has_models: has(Service::Inference),
            can_answer: true,
        }
    }

    /// Requests the list of one node. Returns it with its size.
    async fn servers_of(&self, source: &Source, hops: u32) -> Option<(NodeServers, usize)> {
        let list = timeout(REQUEST_TIMEOUT, self.request_list(source, hops));
        list.await.ok()?
    }

    async fn request_list(&self, source: &Source, hops: u32) -> Option<(NodeServers, usize)> {
        if source.number.is_some() {
            let (list, bytes) = self
                .read::<ServerList>(source, true, SERVERS_PATH, hops)
                .await??;
            return Some((list.nodes.into_iter().next()?, bytes));
        }
        let (agents, models) = tokio::join!(
            self.read::<AgentList>(source, source.has_agents, "/v1/agents", hops),
            self.read::<ModelList>(source, source.has_models, "/v1/models", hops),
        );
        let (agents, models) = (agents?, models?);
        let bytes = agents.as_ref().map_or(0, |(_, bytes)| *bytes)
            + models.as_ref().map_or(0, |(_, bytes)| *bytes);
        let mut models = models.map(|(list, _)| ModelServer::from(list));
        if let Some(server) = models.as_mut().filter(|server| server.incomplete) {
            // Unlike a member, a static peer does not say which models it had before its restart.
            server.last_models = self.inventory.others().missing_names(&source.id, server);
        }
        let servers = NodeServers {
            node: source.name.clone(),
            agents: agents.map_or_else(Vec::new, |(list, _)| list.into()),
            models: Vec::from_iter(models),
            ..NodeServers::default()
        };
        Some((servers, bytes))
    }

    /// Sends these nodes a request of this one, which they answer with at most `max_bytes` of JSON. Returns the name of each node with its
    /// answer, or why there is none.
    pub async fn ask_nodes<T: DeserializeOwned + Send + 'static>(
        self: &Arc<Self>,
        nodes: AskedNodes<'_>,
        request: &Request<Bytes>,
        max_bytes: usize,
        limit: Duration,
    ) -> Vec<(String, Result<T, &'static str>)> {
        let is_asked = |source: &Source| match nodes {
            AskedNodes::All => true,
            AskedNodes::WithModels => source.has_models,
            AskedNodes::One(id) => source.id == *id,
        };
        let mut requests = JoinSet::new();
        for source in self.sources(Need::Load).into_iter().filter(is_asked) {
            let (queries, request) = (Arc::clone(self), request.clone().map(full));
            requests.spawn(async move {
                let answer = async {
                    match source.can_answer {
                        true => queries.exchange(&source, request, 1, max_bytes).await,
                        false => None,
                    }
                };
                let answer = match timeout(limit, answer).await.ok().flatten() {
                    None => Err(NO_ANSWER),
                    Some((StatusCode::OK, body)) => {
                        serde_json::from_slice(&body).map_err(|_| "answers something else")
                    }
                    // The path, or a value in it, is unknown there.
                    Some((StatusCode::NOT_FOUND | StatusCode::BAD_REQUEST, _)) => {
                        Err("does not know this request")
                    }
                    Some(_) => Err("refuses to answer"),
                };
                (source.name, answer)
            });
        }
        requests.join_all().await
    }

    /// Requests a list of a node with its size, if it `has` that one.
    async fn read<T: DeserializeOwned>(
        &self,
        source: &Source,
        has: bool,
        path: &'static str,
        hops: u32,
    ) -> Option<Option<(T, usize)>> {
        if !has {
            return Some(None);
        }
        let mut request = Request::new(empty());
        *request.uri_mut() = Uri::from_static(path);
        request.extensions_mut().insert(MeasuresRoundTrip);
        let (status, body) = self.exchange(source, request, hops, MAX_LIST_BYTES).await?;
        let list = (status == StatusCode::OK).then(|| serde_json::from_slice(&body).ok())??;
        Some(Some((list, body.len())))
    }

    pub(super) async fn exchange(
        &self,
        source: &Source,
        request: Request<Body>,
        hops: u32,
        max_bytes: usize,
    ) -> Option<(StatusCode, Bytes)> {
        let response = self.network.send_to(&source.id, &source.url, hops, request);
        let response = response.await.ok()?;
        let status = response.status();
        let body = read_bounded(response.into_body(), max_bytes).await;
        Some((status, body.ok()?))
    }
}

/// Waits until the next look for new numbers.
pub(super) async fn pause(mesh: &Membership) {
    let members = mesh.view().members.len() as u32;
    sleep(PAUSE + members * PAUSE_FOR_EACH).await;
}
