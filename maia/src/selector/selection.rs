//! The members that are tried for one request.

use crate::id::NodeId;
use crate::record::Fingerprint;
use crate::rng::Rng;
use crate::selector::replica_request::ReplicaRequest;
use crate::selector::replicas::Placement;
use crate::selector::{Candidate, Candidates, RequestInfo, Selector};

/// Chooses one member after the other for a request, until one has run it. No member is chosen twice.
///
/// ```
/// use maia::{Label, Rng};
/// use maia::selector::{LeastConnections, RequestInfo, RoutingTable, Selection};
/// use maia::view::Capability;
///
/// # let mut mesh = maia::sim::Sim::new(1, &["ana", "bob"]);
/// # mesh.run_for(std::time::Duration::from_secs(10));
/// # let table = RoutingTable::default();
/// # table.update(&mesh.node("ana").expect("it runs").view());
/// let echo: Label = "echo".parse()?;
/// let mut selection = Selection::new(LeastConnections, Rng::from_seed(7));
/// let mut tried = 0;
/// loop {
///     let candidates = table.candidates(Capability::Agent(&echo));
///     // Members with the metadata `slow` get the request if no other one is left.
///     let suits = |member: &mut maia::selector::Candidate<'_>| {
///         member.preference = u8::from(member.metadata().get("slow").is_some());
///         true
///     };
///     let Some(member) = selection.next(&candidates, &RequestInfo::default(), suits) else {
///         break;
///     };
///     // Send the request to `member.url()`. Go on if it has run nothing.
/// #   let _ = member;
///     tried += 1;
/// }
/// assert_eq!(tried, 2);
/// # Ok::<(), maia::Invalid>(())
/// ```
#[derive(Debug)]
pub struct Selection<S> {
    selector: S,
    rng: Rng,
    tried: Vec<NodeId>,
}

impl<S: Selector> Selection<S> {
    /// No member has been tried yet.
    pub fn new(selector: S, rng: Rng) -> Self {
        Self {
            selector,
            rng,
            tried: Vec::new(),
        }
    }

    /// Chooses the next member; `None` if there is no other one. `suits` says whether a member can run the request, and may set
    /// what it knows of the member: [`Candidate::preference`], [`Candidate::servers`], [`Candidate::warm_up`] and
    /// [`Candidate::swap`].
    pub fn next<'a>(
        &mut self,
        candidates: &'a Candidates,
        request: &RequestInfo<'_>,
        suits: impl Fn(&mut Candidate<'a>) -> bool,
    ) -> Option<Candidate<'a>> {
        let tried = &self.tried;
        let suitable = candidates.suitable(|member| !tried.contains(member.id()) && suits(member));
        let mut chosen = self.selector.select(request, &suitable, &mut self.rng)?;
        chosen.alternatives = u16::try_from(suitable.len().saturating_sub(1)).unwrap_or(u16::MAX);
        self.tried.push(chosen.id().clone());
        Some(chosen)
    }

    /// The request is sent to the member that [`Selection::next`] has `chosen` from `candidates`. Report its outcome to the result. To count
    /// it as in flight, also call [`MemberLoad::begin`](crate::selector::MemberLoad::begin).
    pub fn begin(
        &self,
        candidates: &Candidates,
        request: &RequestInfo<'_>,
        chosen: &Candidate<'_>,
    ) -> ReplicaRequest {
        let key = request.affinity_key.filter(|_| self.selector.follows_key());
        let hash = |key| {
            let mut hash = Fingerprint::default();
            hash.text(key);
            hash.finish()
        };
        let placement = Placement {
            key: key.map(hash),
            turn: chosen.turn(),
            alternatives: chosen.alternatives,
        };
        ReplicaRequest::new(candidates.replicas(), chosen.id(), chosen.load, placement)
    }

    /// Whether this member has been chosen.
    pub fn has_tried(&self, id: &NodeId) -> bool {
        self.tried.contains(id)
    }
}
