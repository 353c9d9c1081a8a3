//! What members say of themselves and their machines in their metadata.

use crate::events::unix_seconds;
use astromesh_core::api::DrainStatus;
use maia::key::{self, MachineId};
use maia::view::{Member, Status};

/// The keys of a drained node: why, and since when, in unix seconds.
pub(crate) const DRAIN_REASON: &str = "drain_reason";
pub(crate) const DRAINED: &str = "drain_since";

/// The key of a node whose machine is asleep: since when, in unix seconds.
pub(crate) const ASLEEP: &str = "asleep";

/// The key for the addresses of the network cards of a machine.
pub(crate) const CARDS: &str = "cards";

/// Whether another member answers now.
pub fn is_alive(member: &Member) -> bool {
    !member.is_local && member.confirmed && member.status == Status::Alive
}

/// The machine of a member. `None` if it does not report it, as most programs that embed `maia`.
pub fn machine_of(member: &Member) -> Option<MachineId> {
    member.metadata().get(key::MACHINE)?.parse().ok()
}

/// Whether an operator has drained a member, also if that is in its metadata only, because its machine is asleep.
pub(crate) fn is_drained(member: &Member) -> bool {
    member.metadata().get(DRAINED).is_some()
}

/// Why a member is drained, if an operator did that.
pub(crate) fn drain_status(member: &Member) -> Option<DrainStatus> {
    // Other nodes write this. JSON has no infinite numbers.
    let since: u64 = member.metadata().get(DRAINED)?.parse().ok()?;
    member.is_draining().then(|| DrainStatus {
        reason: member
            .metadata()
            .get(DRAIN_REASON)
            .unwrap_or_default()
            .to_owned(),
        since_seconds: (unix_seconds() - since as f64).max(0.0),
    })
}

/// Whether the machine of another member is asleep.
pub fn is_asleep(member: &Member) -> bool {
    !member.is_local && asleep_since(member).is_some()
}

/// Since when the machine of a member has been asleep, in unix seconds. `None` if it is awake, or cannot be recognised when it is back.
pub(crate) fn asleep_since(member: &Member) -> Option<u64> {
    let since = member.metadata().get(ASLEEP)?.parse().ok()?;
    (member.is_draining() && machine_of(member).is_some()).then_some(since)
}
