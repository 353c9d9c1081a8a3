//! The membership table: what this node knows about every other node.
//!
//! The table has one [`MemberState`] for each id, in order of id. Digests list members in the same order. This node itself has no
//! entry.

pub(crate) mod delay;
pub(crate) mod intervals;
pub(crate) mod member;
pub(crate) mod tombstones;

use crate::state_machine::membership_table::member::{MemberState, Verification};
use crate::values::address::Url;
use crate::values::id::NodeId;
use crate::values::message::Status;

/// All nodes that this node knows, except itself.
#[derive(Debug, Default)]
pub(crate) struct MembershipTable {
    /// In order of id.
    members: Vec<MemberState>,
    /// Whether a member that may lead has changed or was removed since the last election.
    pub(crate) election_due: bool,
}

impl MembershipTable {
    pub(crate) fn get(&self, id: &NodeId) -> Option<&MemberState> {
        self.members.get(self.place(id).ok()?)
    }

    pub(crate) fn len(&self) -> usize {
        self.members.len()
    }

    /// All members, in order of id.
    pub(crate) fn iter(&self) -> impl DoubleEndedIterator<Item = &MemberState> {
        self.members.iter()
    }

    /// The members that are part of the mesh: confirmed, and alive or suspect.
    pub(crate) fn present(&self) -> impl Iterator<Item = &MemberState> {
        self.iter().filter(|member| member.is_present())
    }

    pub(crate) fn with(&self, verification: Verification) -> impl Iterator<Item = &MemberState> {
        self.iter()
            .filter(move |member| member.verification == verification)
    }

    /// The member at `url`. A member that has left is returned only if there is no other.
    pub(crate) fn at(&self, url: &Url) -> Option<&MemberState> {
        if url.is_unspecified() {
            return None;
        }
        let there = self.iter().filter(MemberState::is_at(url));
        there.min_by_key(|member| member.status == Status::Left)
    }

    /// The members that a digest covers, in its order, with `None` in the place of this node.
    pub(crate) fn in_digest_order(&mut self, own: &NodeId) -> Vec<Option<&mut MemberState>> {
        let (Ok(place) | Err(place)) = self.place(own);
        let capacity = self.members.len() + 1;
        let (before, after) = self.members.split_at_mut(place);
        let present = |member: &&mut MemberState| member.is_present();
        let before = before.iter_mut().filter(present).map(Some);
        let after = after.iter_mut().filter(present).map(Some);
        let mut members = Vec::with_capacity(capacity);
        members.extend(before.chain([None]).chain(after));
        members
    }

    /// The index of a member, or the index at which it would be inserted.
    fn place(&self, id: &NodeId) -> Result<usize, usize> {
        self.members.binary_search_by(|member| member.id().cmp(id))
    }

    pub(crate) fn insert(&mut self, member: MemberState) {
        let id = member.id().clone();
        self.remove(&id);
        self.election_due |= member.leadership_claim() == Some(true);
        let (Ok(place) | Err(place)) = self.place(&id);
        self.members.insert(place, member);
    }

    pub(crate) fn remove(&mut self, id: &NodeId) -> Option<MemberState> {
        let member = self.members.remove(self.place(id).ok()?);
        self.election_due |= member.leadership_claim().is_some();
        Some(member)
    }

    /// Changes a member, and notes whether an election is due because of it.
    pub(crate) fn update<T>(
        &mut self,
        id: &NodeId,
        change: impl FnOnce(&mut MemberState) -> T,
    ) -> Option<T> {
        let place = self.place(id).ok()?;
        let member = &mut self.members[place];
        let (claim, candidacy) = (member.leadership_claim(), member.stated().candidacy());
        let outcome = change(member);
        // A new member causes an election only if it claims to lead.
        let claims_now = member.leadership_claim();
        self.election_due |= claims_now != claim && (claim, claims_now) != (None, Some(false));
        self.election_due |= claims_now.is_some() && member.stated().candidacy() != candidacy;
        Some(outcome)
    }
}
