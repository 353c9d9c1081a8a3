//! Spreads a list that all nodes must have, even if they were off when it changed. Each node publishes a hash of its list in its
//! metadata, and exchanges lists with a member that has another hash.

use astromesh_core::list_hash::ListHash;
use astromesh_mesh::catch_up::{Absence, List};
use astromesh_mesh::{Membership, is_alive};
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use maia::view::{Member, Status, View};
use maia::{Command, Metadata, NodeId};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::time::{Instant, sleep_until, timeout};

/// How often a node looks for members with another hash.
pub(super) const INTERVAL: Duration = Duration::from_secs(1);

/// How long people wait for other nodes. These write to their disks.
pub(super) const TIMEOUT: Duration = Duration::from_secs(10);

/// Why a node that is off has not got a change yet.
pub(super) const NOT_IN_MESH: &str = "is not in the mesh";

/// How long a node that catches up asks its members. Afterwards it learns the list in the usual rounds.
pub(super) const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(15);

/// Clients wait meanwhile, and a member may have gone. So the node asks another member after this delay, up to this limit.
const HEDGE_DELAY: Duration = Duration::from_millis(500);
const MOST_ASKED: usize = 3;

/// This node's copy of a list.
pub(super) trait SharedList {
    /// What a member sends of its copy.
    type Answer;

    const LIST: List;

    /// The key of the hash in the metadata.
    const HASH: &str;

    /// Members that publish one of its recent hashes are not asked.
    fn hash(&self) -> ListHash;

    /// Sends the copy to a member. `None` if that does not answer. The future may be dropped.
    fn ask(&self, member: NodeId) -> impl Future<Output = Option<Self::Answer>> + Send;

    /// Acts on an answer, and stores it.
    fn add(&self, answer: Self::Answer) -> impl Future<Output = ()> + Send;
}

/// The exchange of one list.
pub(super) struct Exchange<'a, L> {
    list: L,
    mesh: &'a Membership,
    published: String,
    /// The members that have answered, each with the hash that it had then.
    asked: BTreeSet<(NodeId, String)>,
    /// Until then, each view begins a round. The first member knew nothing more, but may be as new as this node.
    watches_until: Option<Instant>,
}

impl<'a, L: SharedList> Exchange<'a, L> {
    pub(super) fn new(list: L, mesh: &'a Membership) -> Self {
        Self {
            list,
            mesh,
            published: String::new(),
            asked: BTreeSet::new(),
            watches_until: None,
        }
    }

    /// Publishes the hash, and exchanges the list with one member if there is a reason.
    pub(super) async fn round(&mut self) {
        let own = self.list.hash();
        if own.current() != self.published {
            publish(self.mesh, L::HASH, own.current());
            own.current().clone_into(&mut self.published);
        }
        match self.mesh.catch_up.missed(L::LIST) {
            Some(absence) => self.catch_up(absence).await,
            None => self.ask_differing(&own).await,
        }
    }

    /// Waits until the next round is due.
    pub(super) async fn wait(&self) {
        let due = self.mesh.ticker.next(INTERVAL);
        let is_watching = self.watches_until.is_some_and(|end| Instant::now() < end);
        let mut updates = self.mesh.updates();
        tokio::select! {
            biased;
            () = self.mesh.catch_up.wait_until_missed(L::LIST) => {}
            () = sleep_until(due) => {}
            Ok(()) = updates.changed(), if is_watching => {}
        }
    }

    /// Asks the members with another hash, until one has answered.
    async fn ask_differing(&mut self, own: &ListHash) {
        let view = self.mesh.view();
        // A member with a hash that this node has just had knows nothing new. It usually has the change too, and has yet to publish
        // that. If not, it asks.
        let others = differing(&view, L::HASH, own.current())
            .filter(|(member, hash)| member.confirmed && !own.is_recent(hash));
        let others: BTreeSet<_> = others
            .map(|(member, hash)| (member.id().clone(), hash.to_owned()))
            .collect();
        self.asked.retain(|other| others.contains(other));
        for other in others {
            if !self.asked.contains(&other)
                && let Some(answer) = self.list.ask(other.0.clone()).await
            {
                self.list.add(answer).await;
                self.asked.insert(other);
                self.watches_until = None;
                // The others probably have the same list.
                return;
            }
        }
    }

    async fn catch_up(&mut self, absence: Absence) {
        let answer = timeout(CATCH_UP_TIMEOUT, self.first_answer(absence)).await;
        match answer {
            Ok(Some(answer)) => self.list.add(answer).await,
            Ok(None) => self.watches_until = Some(Instant::now() + CATCH_UP_TIMEOUT),
            Err(_) => {}
        }
        self.mesh.catch_up.finish(L::LIST, absence);
    }

    /// Returns the answer of any member. `None` if no member knows more, or if the node has been paused again.
    async fn first_answer(&self, absence: Absence) -> Option<L::Answer> {
        let (mut calls, mut next_call) = (FuturesUnordered::new(), Instant::now());
        // When each member has failed. `None` while it is being asked.
        let mut asked: BTreeMap<NodeId, Option<Instant>> = BTreeMap::new();
        loop {
            if Instant::now() >= next_call {
                let members = self.members_to_ask(absence);
                if members.is_empty() || self.mesh.catch_up.missed(L::LIST) != Some(absence) {
                    return None;
                }
                let free = members
                    .into_iter()
                    .filter(|id| asked.get(id) != Some(&None));
                let next = free.min_by_key(|id| asked.get(id).copied());
                if let Some(id) = next.filter(|_| calls.len() < MOST_ASKED) {
                    asked.insert(id.clone(), None);
                    calls.push(async move { (id.clone(), self.list.ask(id).await) });
                }
                next_call = Instant::now() + HEDGE_DELAY;
            }
            tokio::select! {
                Some((id, answer)) = calls.next() => {
                    if answer.is_some() {
                        return answer;
                    }
                    asked.insert(id, Some(Instant::now()));
                }
                () = sleep_until(next_call) => {}
            }
        }
    }

    /// The members that may know more than this node, the most likely to answer first.
    fn members_to_ask(&self, absence: Absence) -> Vec<NodeId> {
        let (view, own) = (self.mesh.view(), self.list.hash());
        let mut members: Vec<&Member> = if absence.is_pause {
            view.members.iter().collect()
        } else {
            let others = differing(&view, L::HASH, own.current());
            others.map(|(member, _)| member).collect()
        };
        members.retain(|member| is_alive(member));
        members.sort_by_key(|member| Reverse((member.verified, member.heard)));
        members.iter().map(|member| member.id().clone()).collect()
    }
}

/// Tells the members the hash of a list of this node.
pub(super) fn publish(mesh: &Membership, key: &str, hash: &str) {
    if let Ok(metadata) = Metadata::new([(key, hash)]) {
        mesh.node.tell(Command::UpdateMetadata(metadata));
    }
}

/// The other alive members that publish a hash under `key` which is not `own`, each with its hash.
pub(super) fn differing<'a>(
    view: &'a View,
    key: &'a str,
    own: &'a str,
) -> impl Iterator<Item = (&'a Member, &'a str)> {
    let others = view
        .members
        .iter()
        .filter(|member| !member.is_local && member.status == Status::Alive);
    others.filter_map(move |member| {
        Some((
            member,
            member.metadata().get(key).filter(|hash| *hash != own)?,
        ))
    })
}
