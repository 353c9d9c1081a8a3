//! The order of candidates, which is the same for the servers of a node and for nodes. Less is better.
//!
//! An own server comes before a paid fallback also after an error: one bad request must not make the owner pay for everybody's.

use crate::health::breaker::circuit::Availability::{CircuitOpen, Degraded, Excluded, Ready};
use crate::ranking::ServerRank;
use astromesh_router::penalty;

/// The place of a server among those of its node.
pub(crate) fn among_servers(server: &ServerRank) -> u8 {
    match (server.availability, server.is_fallback) {
        (Ready, false) => 0,
        (Degraded, false) => 1,
        (Ready, true) => 2,
        (Degraded, true) => 3,
        (CircuitOpen | Excluded, false) => 4,
        (CircuitOpen | Excluded, true) => 5,
    }
}

/// The key by which one server comes to stand for its node: it is the one that the node asks first.
pub(super) fn for_node(server: &ServerRank) -> impl Ord + use<> {
    let is_excluded = server.availability == Excluded;
    (server.name, is_excluded, among_servers(server))
}

/// The penalty of the node for which this `server` stands. `has_own_server` says whether another node can answer without a paid fallback.
pub(crate) fn among_nodes(server: &ServerRank, has_own_server: impl FnOnce() -> bool) -> u8 {
    match server.availability {
        CircuitOpen | Excluded => penalty::NOT_READY,
        _ if server.is_paid_fallback() && has_own_server() => penalty::PAID_FALLBACK,
        Degraded => penalty::DEGRADED,
        Ready => 0,
    }
}
