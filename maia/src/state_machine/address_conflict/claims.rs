//! The addresses that more than one id claims.

use crate::values::address::Url;
use crate::values::id::NodeId;
use crate::values::time::Instant;
use std::collections::BTreeMap;
use std::time::Duration;

/// How many are kept, and how long.
const MAX_CLAIMS: usize = 256;
const CLAIMS_KEPT: Duration = Duration::from_secs(60 * 60);

#[derive(Debug, Default)]
pub(crate) struct Claims(BTreeMap<Url, Claim>);

#[derive(Debug)]
struct Claim {
    /// The member that was replaced there last.
    replaced: Option<NodeId>,
    /// When the address was probed last.
    probed: Instant,
}

impl Claims {
    pub(crate) fn contain(&self, url: &Url) -> bool {
        self.0.contains_key(url)
    }

    /// Whether the address was probed in this time.
    pub(crate) fn was_probed_within(&self, time: Duration, url: &Url, now: Instant) -> bool {
        let claim = self.0.get(url);
        claim.is_some_and(|claim| now.since(claim.probed) < time)
    }

    /// Notes that more than one id claims `url`, and which member was replaced there now, if one was. Returns the member that
    /// was replaced there before.
    pub(crate) fn note(
        &mut self,
        url: &Url,
        replaced: Option<NodeId>,
        now: Instant,
    ) -> Option<NodeId> {
        let before = self.0.get(url).and_then(|claim| claim.replaced.clone());
        let claim = Claim {
            replaced: replaced.or_else(|| before.clone()),
            probed: now,
        };
        self.0.insert(url.clone(), claim);
        if self.0.len() > MAX_CLAIMS {
            self.0.pop_first();
        }
        before
    }

    /// Removes those of long ago.
    pub(crate) fn prune(&mut self, now: Instant) {
        self.0
            .retain(|_, claim| now.since(claim.probed) < CLAIMS_KEPT);
    }
}
