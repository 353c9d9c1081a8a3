//! Conversations: later requests go where the earlier ones have left something in a cache.

use crate::load_balancing::selector::{
    Candidate, Capacity, LeastConnections, RequestInfo, Selector, is_any_half_open, least,
};
use crate::values::id::NodeId;
use crate::values::owners::score;
use crate::values::rng::Rng;
use std::time::Duration;

/// Keeps the requests of a conversation on one member, which has cached its beginning, unless that is much busier than the others.
///
/// The first request goes to the least busy member, because nothing is cached yet. Among equals [`Candidate::swap`] decides, and then the
/// [affinity key](RequestInfo::affinity_key) decides by rendezvous hashing. A later request goes to the member that ran the
/// last one. If that is not known, because another node chose it, the key decides. Such a member may have half as many requests again as the
/// least busy one, and one more. Requests without a key go to the least busy member.
///
/// ```
/// use maia::NodeId;
/// use maia::selector::Conversation;
///
/// let first = Conversation::begin();
/// let ran_by: NodeId = "ana".parse()?;
/// let second = Conversation::resume(Some(ran_by));
/// # Ok::<(), maia::Invalid>(())
/// ```
#[derive(Clone, Debug)]
pub struct Conversation {
    is_new: bool,
    last: Option<NodeId>,
    /// How many requests a member may have beyond one and a half times those of the least busy one.
    margin: u32,
    takes_any_slot: bool,
}

/// The margin if several nodes choose for one conversation. None of them learns that another one has moved it, so each move is undone
/// at the next request, and they see different loads.
const SHARED_MARGIN: u32 = 5;

impl Conversation {
    /// For the first request of a conversation.
    pub fn begin() -> Self {
        Self {
            is_new: true,
            ..Self::resume(None)
        }
    }

    /// For a later request. `last` is the member that ran the one before, if this is known.
    pub fn resume(last: Option<NodeId>) -> Self {
        Self {
            is_new: false,
            last,
            // To read the conversation again takes about as long as another request.
            margin: 1,
            takes_any_slot: false,
        }
    }

    /// For a later request if other nodes also choose for this conversation, as behind a load balancer. The key decides, so all choose the
    /// same member. That one may have half as many requests again as the least busy one, and five more.
    pub fn shared() -> Self {
        Self {
            margin: SHARED_MARGIN,
            ..Self::resume(None)
        }
    }

    /// If its member has no free slot, the request takes the first one of any member. For a conversation that is read again sooner than
    /// a request ends. By default, only the first request of a conversation does that.
    #[must_use]
    pub fn or_any_slot(self) -> Self {
        Self {
            takes_any_slot: true,
            ..self
        }
    }
}

impl Selector for Conversation {
    fn select<'a>(
        &self,
        request: &RequestInfo<'_>,
        available: &[Candidate<'a>],
        rng: &mut Rng,
    ) -> Option<Candidate<'a>> {
        let Some(key) = request
            .affinity_key
            .filter(|_| !is_any_half_open(available))
        else {
            return LeastConnections.select(request, available, rng);
        };
        if self.is_new {
            let capacity = Capacity::common_to(available);
            let rank = |it: &Candidate<'_>| (it.turn(), it.pressure(capacity), it.swap);
            let least = least(available.iter().copied(), rank);
            return least
                .into_iter()
                .max_by_key(|member| score(key, member.id().as_str()));
        }
        let for_each = |member: &Candidate<'_>| member.requests() / member.servers.max(1);
        let least = available.iter().map(for_each).min()?;
        // Among many requests, small differences say nothing.
        let limit = least + least / 2 + self.margin;
        // A member that must warm up has cached nothing.
        let warm_up = available.iter().map(|member| member.warm_up).min()?;
        let may_have_cache = |member: &Candidate<'_>| {
            member.warm_up == warm_up && for_each(member) <= limit && !member.load.is_full()
        };
        let members = available.iter().copied().filter(may_have_cache);
        let rank = |member: &Candidate<'_>| {
            let is_last = Some(member.id()) == self.last.as_ref();
            (is_last, score(key, member.id().as_str()))
        };
        let member = members.max_by_key(rank);
        member.or_else(|| LeastConnections.select(request, available, rng))
    }

    fn follows_key(&self) -> bool {
        !self.is_new
    }

    fn spill_delay(
        &self,
        request: &RequestInfo<'_>,
        _: &Candidate<'_>,
        _: &Candidate<'_>,
    ) -> Option<Duration> {
        let may_move = self.is_new || self.takes_any_slot || request.affinity_key.is_none();
        may_move.then_some(Duration::ZERO)
    }
}
