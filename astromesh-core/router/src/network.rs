//! Which other nodes there are, and how this one calls them. With a mesh they are its members, and otherwise the static peers.

pub(crate) mod ask;
pub(crate) mod static_peers;
pub(crate) mod watch;

use crate::network::static_peers::StaticPeers;
use crate::request::target::Job;
use astromesh_core::config::settings::Service;
use astromesh_core::http::Pool;
use astromesh_mesh::NodeContext;
use maia::selector::Candidates;
use maia::view::{Capability, Member, Status};
use maia::{NodeId, Url};
use std::sync::Arc;

/// The members or the static peers, and the connections to them.
#[derive(Debug)]
pub struct Network {
    context: Arc<NodeContext>,
    peers: StaticPeers,
}

impl Network {
    pub(crate) fn new(context: &Arc<NodeContext>) -> Self {
        Self {
            context: Arc::clone(context),
            peers: StaticPeers::new(&context.settings, &context.loads, context.node.tls.clone()),
        }
    }

    /// The nodes that may run requests for a service: members, or else static peers.
    pub fn nodes_with(&self, service: Service) -> Candidates {
        match &self.context.mesh {
            Some(mesh) => mesh
                .routing
                .candidates(Capability::Service(&service.label()))
                .with_unreachable(),
            None => self.peers.with(service),
        }
    }

    /// The nodes that may run a request as of now, with their health for its kind.
    pub fn candidates(&self, job: &Job<'_>) -> Candidates {
        if let (Some(mesh), Capability::Agent(_)) = (&self.context.mesh, job.capability) {
            return mesh.routing.candidates(job.capability).with_unreachable();
        }
        let of_service = self.nodes_with(job.service);
        of_service.with_replicas(self.context.loads.replicas(&job.kind))
    }

    /// Returns the name and the URL of a static peer.
    pub fn peer(&self, id: &NodeId) -> Option<(String, Url)> {
        let peer = self.peers.get(id)?;
        Some((peer.name().to_string(), peer.url().clone()))
    }

    /// The connections to the node at `url`.
    pub(crate) fn connections(&self, url: &Url) -> &Pool {
        match &self.context.mesh {
            Some(mesh) => &mesh.members,
            None => self.peers.connections(url),
        }
    }

    /// Returns the member with this id.
    pub fn member(&self, id: &NodeId) -> Option<Member> {
        self.context.mesh.as_ref()?.view().member(id).cloned()
    }

    pub(crate) fn name_of(&self, id: &NodeId) -> Option<String> {
        match &self.context.mesh {
            _ if *id == self.context.node.id => Some(self.context.node.name.to_string()),
            Some(mesh) => Some(mesh.view().member(id)?.name().to_string()),
            None => Some(self.peers.get(id)?.name().to_string()),
        }
    }

    /// Returns the address of a node, unless it is dead or has left.
    pub(crate) fn address(&self, id: &NodeId) -> Option<Url> {
        if let Some(mesh) = &self.context.mesh {
            let view = mesh.view();
            let member = view
                .member(id)
                .filter(|member| matches!(member.status, Status::Alive | Status::Suspect))?;
            return Some(member.url().clone());
        }
        Some(self.peers.get(id)?.url().clone())
    }

    /// Whether a member has another address by now than the one at which it was chosen.
    pub(crate) fn has_moved(&self, chosen: &Member) -> bool {
        let member = self.member(chosen.id());
        member.is_some_and(|member| member.url() != chosen.url())
    }

    /// Whether the other nodes are members, and no static peers.
    pub fn has_mesh(&self) -> bool {
        self.context.mesh.is_some()
    }

    pub(crate) fn static_peers(&self) -> &StaticPeers {
        &self.peers
    }
}
