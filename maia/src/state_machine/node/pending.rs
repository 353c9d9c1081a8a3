//! The requests of this node that have not been answered yet.

use crate::state_machine::node::RequestId;
use crate::values::address::Url;
use crate::values::id::NodeId;
use crate::values::record::Timestamp;
use crate::values::time::Instant;
use std::collections::BTreeMap;

/// What a request is for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Purpose {
    /// To join through a seed.
    Join,
    /// To join through a former member. The request is repeated once if the member has a new id.
    Recall { is_repeated: bool },
    /// To exchange records.
    Gossip,
    /// To exchange digests.
    Digest,
    /// To find out whether a lost member is back at its old address.
    FindLost,
    /// To check which node is at the address. Contains the member that should be there, if any.
    Probe(Option<NodeId>),
    /// To have another member probe this one.
    IndirectProbe(NodeId),
    /// To announce a change of this node, or as a heartbeat for a 0.40 node.
    Announce,
    /// To ask for a vote.
    Vote {
        term: u64,
        /// When the request was sent, on the clock of the campaign.
        sent: Instant,
    },
    /// To ask whom a member supports, before this node claims to lead.
    Poll,
    /// To announce that this node left.
    Leave,
    /// To announce to a 0.40 node that this node leaves. [`Purpose::Leave`] follows.
    LegacyLeave,
}

impl Purpose {
    pub(crate) fn is_joining(&self) -> bool {
        matches!(self, Self::Join | Self::Recall { .. })
    }

    pub(crate) fn is_gossiping(&self) -> bool {
        matches!(self, Self::Gossip | Self::Digest | Self::FindLost)
    }

    /// Whether the time of the answer says something about the health of this node. A search often finds no node, a helper waits for
    /// its own probe, and votes can have short timeouts.
    pub(crate) fn shows_local_health(&self) -> bool {
        matches!(
            self,
            Self::Gossip | Self::Digest | Self::Probe(_) | Self::Announce
        )
    }
}

#[derive(Clone, Debug)]
pub(crate) struct PendingRequest {
    pub(crate) to: Url,
    pub(crate) purpose: Purpose,
    /// The member that was at the address, and its incarnation. A rejection says nothing about a later one.
    pub(crate) recipient: Option<(NodeId, Timestamp)>,
    pub(crate) sent: Instant,
    pub(crate) until: Instant,
}

/// All pending requests.
#[derive(Debug, Default)]
pub(crate) struct Pending {
    requests: BTreeMap<RequestId, PendingRequest>,
    next: RequestId,
}

impl Pending {
    pub(crate) fn begin(&mut self, request: PendingRequest) -> RequestId {
        let exchange = self.next;
        self.next = exchange.next();
        self.requests.insert(exchange, request);
        exchange
    }

    pub(crate) fn get(&self, exchange: RequestId) -> Option<&PendingRequest> {
        self.requests.get(&exchange)
    }

    pub(crate) fn end(&mut self, exchange: RequestId) -> Option<PendingRequest> {
        self.requests.remove(&exchange)
    }

    /// When the first request times out.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        self.requests.values().map(|request| request.until).min()
    }

    /// The requests that have timed out, the oldest first.
    pub(crate) fn overdue(&self, now: Instant) -> Vec<RequestId> {
        let overdue = self.requests.iter().filter(|(_, one)| one.until <= now);
        overdue.map(|(exchange, _)| *exchange).collect()
    }

    pub(crate) fn is_joining(&self) -> bool {
        let mut requests = self.requests.values();
        requests.any(|request| request.purpose.is_joining())
    }

    /// Whether a former member has yet to answer an attempt to join.
    pub(crate) fn is_recalling(&self) -> bool {
        let mut requests = self.requests.values();
        requests.any(|request| matches!(request.purpose, Purpose::Recall { .. }))
    }

    /// Ends the direct and indirect probes of the member `id`, which is at `url`.
    pub(crate) fn end_probes_of(&mut self, id: &NodeId, url: &Url) -> Vec<RequestId> {
        let mut ended = Vec::new();
        self.requests.retain(|exchange, request| {
            let is_probe = match &request.purpose {
                Purpose::Probe(_) => request.to == *url,
                Purpose::IndirectProbe(subject) => subject == id,
                _ => false,
            };
            ended.extend(is_probe.then_some(*exchange));
            !is_probe
        });
        ended
    }

    /// Whether a request for a vote for `term` is in flight.
    pub(crate) fn awaits_votes(&self, term: u64) -> bool {
        let mut purposes = self.requests.values().map(|request| &request.purpose);
        purposes
            .any(|purpose| matches!(purpose, Purpose::Vote { term: asked, .. } if *asked == term))
    }

    /// Whether an announcement to `url` is in flight.
    pub(crate) fn is_announcing_to(&self, url: &Url) -> bool {
        let mut requests = self.requests.values();
        requests.any(|request| request.purpose == Purpose::Announce && request.to == *url)
    }

    /// The addresses to which a probe is in flight.
    pub(crate) fn probing(&self) -> impl Iterator<Item = &Url> {
        let requests = self.requests.values();
        let probes = requests.filter(|request| matches!(request.purpose, Purpose::Probe(_)));
        probes.map(|request| &request.to)
    }

    /// The addresses to which gossip is in flight.
    pub(crate) fn gossiping(&self) -> impl Iterator<Item = &Url> {
        let is_gossip = |request: &&PendingRequest| request.purpose.is_gossiping();
        let requests = self.requests.values().filter(is_gossip);
        requests.map(|request| &request.to)
    }

    /// Ends all requests at once.
    pub(crate) fn clear(&mut self) -> Vec<RequestId> {
        std::mem::take(&mut self.requests).into_keys().collect()
    }
}
