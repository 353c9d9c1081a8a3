//! The three orders of candidates. In each one, less is better.
//!
//! They differ in where a local server stands after an error, and so in who pays:
//!
//! | order | a degraded local server, and a ready paid fallback |
//! | --- | --- |
//! | [`among_servers`] | The local server comes first: one bad request must not make the owner pay for everybody's. |
//! | [`for_node`] | The fallback stands for their node, so other nodes see that the node may cost money now. |
//! | [`among_nodes`] | A node with the fallback comes before one that has only the degraded server, and after a ready local one. |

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

/// The key by which one server comes to stand for its node.
pub(super) fn for_node(server: &ServerRank) -> impl Ord + use<> {
    (server.name, server.availability, server.is_fallback)
}

/// The penalty of the node for which this `server` stands. The functions say whether another node is better for such a reason.
pub(crate) fn among_nodes(
    server: &ServerRank,
    is_other_unpaid: impl FnOnce() -> bool,
    has_other_better_window: impl FnOnce() -> bool,
) -> u8 {
    if server.availability != Ready {
        penalty::NOT_READY
    } else if server.is_paid_fallback() && is_other_unpaid() {
        penalty::PAID_FALLBACK
    } else if has_other_better_window() {
        penalty::CONTEXT_WINDOW
    } else {
        0
    }
}
