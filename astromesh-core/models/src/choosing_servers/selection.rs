//! The model servers of this node as candidates for a request. They are chosen by the same rules as nodes.

use crate::ModelRequest;
use crate::ranking::cost::RecentPrompts;
use crate::ranking::remembered::Remembered;
use astromesh_router::RecentSessions;
use maia::selector::{Candidate, Candidates, LoadTracker, RoutingTable};
use maia::view::{Capability, Member, View};
use maia::{Host, Identity, Label, NodeId, Url};
use std::net::Ipv4Addr;
use std::sync::Arc;

/// The requests in flight at each server, and where conversations are.
#[derive(Debug, Default)]
pub(crate) struct Servers {
    pub(crate) all: Candidates,
    loads: Arc<LoadTracker>,
    pub(crate) conversations: Arc<RecentSessions>,
    /// By the name of the model.
    pub(super) prompts: Remembered<String, RecentPrompts>,
}

impl Servers {
    /// Returns servers with these unique names. A server that is here already keeps its requests and conversations.
    pub(crate) fn with<'a>(&self, names: impl Iterator<Item = &'a Label>) -> Self {
        let service = Label::new("models").expect("a valid label");
        // Only the id matters here: the settings say how a server is called.
        let url = Url::from_parts(Host::Ip(Ipv4Addr::LOCALHOST.into()), 1);
        let member = |name: &Label| {
            let text = name.as_str();
            let id = NodeId::new(text).expect("names and ids have the same characters");
            let name = text.parse().expect("a label is a valid name");
            Member::new(Identity {
                services: vec![service.clone()],
                ..Identity::new(id, name, url.clone())
            })
        };
        let table = RoutingTable::new(Arc::clone(&self.loads));
        table.update(&Arc::new(View {
            members: names.map(member).collect(),
            ..View::default()
        }));
        Self {
            all: table.candidates(Capability::Service(&service)),
            loads: Arc::clone(&self.loads),
            conversations: Arc::clone(&self.conversations),
            prompts: Remembered::default(),
        }
    }

    /// The requests in flight at each server, by its name.
    pub(crate) fn loads(&self) -> impl Iterator<Item = (&str, u32)> {
        let servers = self.all.iter();
        servers.map(|server| (server.member.id().as_str(), server.load.from_here()))
    }

    /// Whether another server stores the conversation that the request continues.
    pub(crate) fn lacks_conversation(
        &self,
        request: &ModelRequest,
        server: &Candidate<'_>,
    ) -> bool {
        let conversation = request.conversation.stored.as_ref();
        let place = conversation.and_then(|id| self.conversations.get(id));
        place.is_some_and(|place| place != *server.id())
    }
}
