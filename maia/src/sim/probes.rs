//! Follows the probes and the pauses of one node, for the invariant that no member is marked without an unanswered probe.
//!
//! All times are on the clock that measures silence, unless they are an `Instant`.

use super::snapshot::{MemberRow, Moment, is_probe};
use crate::state_machine::node::{Node, Output, RequestId};
use crate::values::address::Url;
use crate::values::time::Instant;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

/// A node may take a tick that is later than this for a pause.
const LATE: Duration = Duration::from_millis(50);

/// From this many pauses in one silence on, a probe counts although a pause has cut it short.
const MANY_PAUSES: usize = 3;

/// The probes and the pauses of a node.
#[derive(Debug, Default)]
pub(super) struct ProbeLog {
    /// The address of each probe in flight, and those to which its member has moved since.
    open: BTreeMap<RequestId, BTreeSet<Url>>,
    /// When the last probes to each address have ended.
    ended: BTreeMap<Url, Ended>,
    /// The last ticks that the node may have taken for pauses.
    pauses: VecDeque<Duration>,
    /// The last of these, or when the node was last outside the mesh.
    resumed: Instant,
    /// When the last long pause began, and when it ended.
    long_pause: (Duration, Duration),
    slept: Duration,
}

#[derive(Clone, Copy, Debug, Default)]
struct Ended {
    last: Duration,
    /// The last one that no pause has cut short.
    last_whole: Option<Duration>,
}

impl ProbeLog {
    /// Notes an event of `node` with its `outputs`.
    pub(super) fn note(&mut self, moment: &Moment, node: &Node, outputs: &[Output]) {
        let local = moment.local.since_start();
        let at = local.saturating_sub(node.slept());
        if moment.late > LATE || moment.has_clock_jumped || node.parts().local.has_left() {
            self.resumed = moment.local;
            self.pauses.push_front(at);
            self.pauses.truncate(MANY_PAUSES);
        }
        // Other inputs before the tick can hide up to a round of the pause from the node.
        let is_cut_short =
            moment.late > node.parts().config.gossip_interval + Duration::from_secs(1);
        if is_cut_short {
            self.long_pause = (local.saturating_sub(moment.late + self.slept), at);
        }
        self.slept = node.slept();
        let abandoned = outputs.iter().filter_map(|output| match output {
            Output::Abandon { exchange } => Some(*exchange),
            _ => None,
        });
        for exchange in abandoned.chain(moment.answered) {
            for url in self.open.remove(&exchange).unwrap_or_default() {
                let ended = self.ended.entry(url).or_default();
                ended.last = at;
                if !is_cut_short {
                    ended.last_whole = Some(at);
                }
            }
        }
        for output in outputs {
            match output {
                Output::Send { exchange, to, .. } if is_probe(node, *exchange) => {
                    self.open.insert(*exchange, BTreeSet::from([to.clone()]));
                }
                _ => {}
            }
        }
    }

    /// Notes that a member has another address without a new heartbeat, as after a damaged message. It has still been probed.
    pub(super) fn moved(&mut self, from: &Url, to: &Url) {
        for urls in self.open.values_mut().filter(|it| it.contains(from)) {
            urls.insert(to.clone());
        }
        if let Some(ended) = self.ended.get(from).copied() {
            self.ended.insert(to.clone(), ended);
        }
    }

    /// How long the node has run since it was last late, or outside the mesh.
    pub(super) fn running_for(&self, moment: &Moment) -> Duration {
        moment.local.since(self.resumed)
    }

    /// Whether a probe of the member has had its time since the last heartbeat. A probe from before a long pause counts only if the
    /// member had been silent for `timeout` by then.
    pub(super) fn has_probed(&self, row: &MemberRow, timeout: Duration) -> bool {
        let pauses = self.pauses.iter().filter(|at| **at >= row.risen).count();
        let (paused, resumed) = self.long_pause;
        let was_due = paused.saturating_sub(row.risen) >= timeout;
        let counts = |at: Duration| at >= row.risen && (at >= resumed || was_due);
        self.ended.get(&row.url).is_some_and(|ended| {
            ended.last_whole.is_some_and(counts) || ended.last >= row.risen && pauses >= MANY_PAUSES
        })
    }
}
