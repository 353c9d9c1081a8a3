//! Drained nodes: they accept no requests for a while, and tell the others why in their metadata.

use crate::Membership;
use crate::events::unix_seconds;
use crate::members::announced::{ASLEEP, DRAIN_REASON, DRAINED};
use maia::{Command, Invalid, Metadata};

/// The space in the metadata that a reason leaves free, for the other pairs that a node writes later.
const RESERVED_BYTES: usize = 128;

impl Membership {
    /// Tells the other nodes to send no more requests to this one, and why. A reason that is too long for the metadata is
    /// shortened.
    ///
    /// # Errors
    /// If the reason contains control characters.
    pub fn drain(&self, reason: &str) -> Result<(), Invalid> {
        self.drain_since(reason, unix_seconds() as u64)
    }

    /// The same for a drain that has begun at this time, in Unix seconds.
    ///
    /// # Errors
    /// If the reason contains control characters.
    pub fn drain_since(&self, reason: &str, since: u64) -> Result<(), Invalid> {
        let view = self.view();
        let present = view.me().into_iter().flat_map(|me| me.metadata().iter());
        let others = present.filter(|(key, _)| ![DRAIN_REASON, DRAINED].contains(key));
        let others: usize = others.map(|(key, value)| key.len() + value.len()).sum();
        let room = Metadata::MAX_BYTES.saturating_sub(others + RESERVED_BYTES);
        let reason = &reason[..reason.floor_char_boundary(room)];
        let since = since.to_string();
        let metadata = Metadata::new([(DRAIN_REASON, reason), (DRAINED, &since)]);
        let metadata = metadata.map_err(|error| Invalid::new("reason", error.reason()))?;
        self.node.tell(Command::UpdateMetadata(metadata));
        self.node.tell(Command::Drain);
        Ok(())
    }

    /// Ends [`Membership::drain`] and [`Membership::announce_sleep`].
    pub fn undrain(&self) {
        self.node.tell(Command::Undrain);
        let none = Metadata::new([(DRAIN_REASON, ""), (DRAINED, ""), (ASLEEP, "")])
            .expect("the keys are valid");
        self.node.tell(Command::UpdateMetadata(none));
    }
}
