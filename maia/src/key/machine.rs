//! The lasting identity of a machine.

use super::{BASE32, Key};
use crate::values::error::Invalid;
use ring::signature::{Ed25519KeyPair, KeyPair};
use std::fmt;
use std::str::FromStr;

/// The public name of a machine: 52 letters and digits.
///
/// The id of a node is new at each start. A machine that keeps a [`Key`] of its own, which is not the key of a mesh, has the same id for
/// ever, and can prove it: see [`Tls::to_machine`](crate::tokio::Tls::to_machine).
/// ```
/// use maia::key::{Key, MachineId};
///
/// let machine = Key::generate();
/// let id: MachineId = machine.machine_id().to_string().parse()?;
/// assert_eq!(id, machine.machine_id());
/// # Ok::<(), maia::Invalid>(())
/// ```
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct MachineId([u8; 32]);

impl Key {
    /// The id of the machine whose own key this is.
    pub fn machine_id(&self) -> MachineId {
        let pair = Ed25519KeyPair::from_seed_unchecked(&self.derive(MachineId::PURPOSE));
        let pair = pair.expect("any 32 bytes are an Ed25519 key");
        let public = pair.public_key().as_ref().try_into();
        MachineId(public.expect("an Ed25519 public key has 32 bytes"))
    }
}

impl MachineId {
    /// The purpose for which the key pair of a machine is derived from its key.
    pub(crate) const PURPOSE: &str = "machine";

    /// The bytes of the public key.
    pub(crate) fn public_key(&self) -> &[u8] {
        &self.0
    }
}

impl fmt::Display for MachineId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&BASE32.encode(&self.0).to_ascii_lowercase())
    }
}

impl fmt::Debug for MachineId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "MachineId({self})")
    }
}

impl FromStr for MachineId {
    type Err = Invalid;

    fn from_str(text: &str) -> Result<Self, Invalid> {
        let bytes = BASE32.decode(text.as_bytes()).ok();
        let id = bytes.and_then(|bytes| Some(Self(bytes.try_into().ok()?)));
        id.ok_or_else(|| Invalid::new("machine", "expected 52 letters and digits"))
    }
}
