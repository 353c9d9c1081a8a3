//! The model servers of this node as candidates for a request. They are chosen by the same rules as nodes.
//! A server that refuses requests which the others accept is ejected for such requests.

use crate::ModelRequest;
use astromesh_router::RecentSessions;
use hyper::StatusCode;
use maia::selector::{
    Candidate, Candidates, Health, LoadTracker, Outcome, Permit, ReplicaRequest, RoutingTable,
    Selection, Selector, WaitingList,
};
use maia::tokio::SystemClock;
use maia::view::{Capability, Member, View};
use maia::{Host, Identity, Instant, Label, NodeId, Url};
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

/// The requests in flight at each server, and where conversations are.
#[derive(Debug)]
pub(crate) struct Servers {
    all: Candidates,
    loads: Arc<LoadTracker>,
    pub(crate) conversations: Arc<RecentSessions>,
    /// The requests that wait for a slot of any of several servers.
    pub(crate) waiting: WaitingList<Permit>,
}

impl Default for Servers {
    fn default() -> Self {
        Self {
            all: Candidates::default(),
            loads: Arc::default(),
            conversations: Arc::default(),
            waiting: WaitingList::new(SystemClock::start()),
        }
    }
}

/// Takes the status with which a server answers a request. Only successes and refusals count: the history of the provider deals with
/// failures, and with clients that leave.
pub(crate) struct ServerRequest(ReplicaRequest);

impl ServerRequest {
    /// The client gets an answer with this status.
    pub(crate) fn answered(&self, status: StatusCode) {
        if status.is_success() {
            // Without a latency, no server is ejected for being slow: the machines of one mesh may differ a lot.
            self.0.answered(Outcome::Success(Duration::ZERO));
        } else {
            self.0.refused(&format!("HTTP {status}"));
        }
    }
}

impl Drop for ServerRequest {
    fn drop(&mut self) {
        self.0.cancel();
    }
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
            waiting: self.waiting.clone(),
        }
    }

    /// The requests in flight at each server, by its name.
    pub(crate) fn loads(&self) -> impl Iterator<Item = (&str, u32)> {
        let servers = self.all.iter();
        servers.map(|server| (server.member.id().as_str(), server.load.from_here()))
    }

    /// The servers, with their health for such requests.
    pub(crate) fn candidates(&self, request: &ModelRequest) -> Candidates {
        let replicas = self.loads.replicas(&request.kind());
        self.all.clone().with_replicas(replicas)
    }

    /// Chooses the next server. `suits` is that of [`Selection::next`].
    pub(crate) fn next<'a>(
        selection: &mut Selection<impl Selector>,
        candidates: &'a Candidates,
        request: &ModelRequest,
        suits: impl Fn(&mut Candidate<'a>) -> bool,
    ) -> Option<(Candidate<'a>, ServerRequest)> {
        let request = request.info();
        let server = selection.next(candidates, &request, suits)?;
        let sent = selection.begin(candidates, &request, &server);
        Some((server, ServerRequest(sent)))
    }

    /// Lets ejected servers be tested when their pause is over. `uptime` is the time since any fixed moment.
    pub(crate) fn review(&self, uptime: Duration) {
        self.loads.review(Instant::after_start(uptime));
    }

    /// Why the server with this name is ejected for some requests, if it is.
    pub(crate) fn ejection(&self, name: &str) -> Option<String> {
        let mut replicas = self.loads.failing_replicas().into_iter();
        let replica =
            replicas.find(|it| it.member.as_str() == name && it.health != Health::Healthy)?;
        Some(format!(
            "is ejected for {}: {}",
            replica.kind, replica.failures.ejection?
        ))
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
