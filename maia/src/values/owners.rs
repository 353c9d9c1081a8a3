//! The owners of a key, by rendezvous hashing: each member gets a score for the key, and the highest score comes first. (Thaler and
//! Ravishankar, “Using Name-Based Mappings to Increase Hit Rates”, 1998.)

use crate::values::record::Fingerprint;
use crate::values::view::{Member, Status, View};
use std::cmp::Reverse;

impl View {
    /// The members that offer `service`, in their order for `key`. Keep the key at the first one, or at the first few if it has
    /// replicas, and call them with `Client::to_member`. The [guide](crate::guide#keep-state-by-key) shows how to hand keys over.
    ///
    /// The order depends only on `key` and on the ids of the members. So all nodes with the same members agree, on every machine and
    /// in every release. If a member joins or leaves, the others keep their order.
    ///
    /// An owner is [confirmed](Member::confirmed), alive or suspect, and not draining. Its load does not count, and neither does
    /// [`is_unreachable`](Member::is_unreachable), because both differ between nodes. So a crashed member owns its keys until it is dead.
    /// ```
    /// use maia::{Identity, Member, View};
    ///
    /// fn shard(name: &str) -> Result<Member, maia::Invalid> {
    ///     let mut shard = Identity::new(name.parse()?, name.parse()?, format!("http://{name}:9000").parse()?);
    ///     shard.services.push("cache".parse()?);
    ///     Ok(Member::new(shard))
    /// }
    ///
    /// let view = View::from_iter([shard("ana")?, shard("bob")?, shard("eve")?]);
    /// let owner = view.owners("cache", "c").next();
    /// assert_eq!(owner.map(|owner| owner.name().as_str()), Some("bob"));
    /// # Ok::<(), maia::Invalid>(())
    /// ```
    pub fn owners<'a>(
        &'a self,
        service: &str,
        key: &str,
    ) -> impl Iterator<Item = &'a Member> + use<'a> {
        let members = self.members.iter();
        let mut owners: Vec<&Member> = members.filter(|member| may_own(member, service)).collect();
        // The id breaks a tie, because each node is the first member of its own view.
        owners.sort_by_cached_key(|owner| (Reverse(score(key, owner.id().as_str())), owner.id()));
        owners.into_iter()
    }
}

fn may_own(member: &Member, service: &str) -> bool {
    let mut services = member.services().iter();
    member.confirmed
        && matches!(member.status, Status::Alive | Status::Suspect)
        && !member.is_draining()
        && services.any(|offered| offered.as_str() == service)
}

/// The score of the member `id` for `key`. It must be the same on every machine and in every release: programs store data by it.
pub(crate) fn score(key: &str, id: &str) -> u64 {
    let mut hash = Fingerprint::default();
    hash.text(key);
    hash.text(id);
    hash.finish()
}
