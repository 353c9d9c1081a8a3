//! Session affinity with a limit on the load of a member.

use crate::load_balancing::selector::{
    Candidate, Capacity, LeastConnections, RequestInfo, Selector, is_any_half_open,
};
use crate::values::owners::score;
use crate::values::rng::Rng;

/// Sends requests with the same [affinity key](RequestInfo::affinity_key) to the same member, unless it is much busier than
/// the others: for members that keep something between requests, such as the cached beginning of a conversation.
///
/// The member is found by rendezvous hashing. Nodes that know the same members choose the same one without exchanging
/// anything, and if a member joins or leaves, only the keys of that member move. A request without a key goes to the member
/// with the fewest requests in flight. (Mirrokni, Thorup and Zadimoghaddam, “Consistent Hashing with Bounded Loads”, 2018.)
#[derive(Clone, Copy, Debug)]
pub struct BoundedAffinity {
    load_factor: f32,
    extra_requests: f32,
}

impl BoundedAffinity {
    /// A member may have `load_factor` times as many requests in flight as the average member, and `extra_requests` more.
    /// `load_factor` is at least 1. The default is 1.25 and 2. With lower limits, fewer conversations find their cache; without a limit,
    /// all conversations of a slow member wait for it. `f32::INFINITY` for both means no limit.
    pub const fn new(load_factor: f32, extra_requests: f32) -> Self {
        // Infinity times the load of idle members would be NaN.
        Self {
            load_factor: load_factor.min(f32::MAX),
            extra_requests: extra_requests.min(f32::MAX),
        }
    }

    /// Whether a member may get a further request because of its key. Its share of all requests is that of its slots or servers. A
    /// member that must warm up has cached nothing, so it gets no requests for their keys.
    fn allows(&self, available: &[Candidate<'_>]) -> impl Fn(&Candidate<'_>) -> bool {
        let in_flight = |member: &Candidate<'_>| member.load.in_flight() as f32;
        let total: f32 = available.iter().map(in_flight).sum();
        let capacity = Capacity::common_to(available);
        let size = move |member: &Candidate<'_>| capacity.of(member) as f32;
        let share = self.load_factor * total / available.iter().map(size).sum::<f32>().max(1.0);
        let extra_requests = self.extra_requests;
        let warm_up = available.iter().map(|member| member.warm_up).min();
        move |member| {
            in_flight(member) <= share * size(member) + extra_requests * member.servers as f32
                && !member.load.is_full()
                && Some(member.warm_up) == warm_up
        }
    }
}

impl Default for BoundedAffinity {
    fn default() -> Self {
        Self::new(1.25, 2.0)
    }
}

impl Selector for BoundedAffinity {
    fn select<'a>(
        &self,
        request: &RequestInfo<'_>,
        available: &[Candidate<'a>],
        rng: &mut Rng,
    ) -> Option<Candidate<'a>> {
        let key = request
            .affinity_key
            .filter(|_| !is_any_half_open(available));
        let preferred = key.and_then(|key| {
            let members = available.iter().copied().filter(self.allows(available));
            members.max_by_key(|member| score(key, member.id().as_str()))
        });
        preferred.or_else(|| LeastConnections.select(request, available, rng))
    }
}
