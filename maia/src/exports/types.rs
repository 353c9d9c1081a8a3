//! Names, addresses, metadata and errors that the main types take and return.

#[cfg(feature = "tokio")]
#[doc(inline)]
pub use crate::runtimes::tokio::Events;
pub use crate::state_machine::join::former::FormerMember;
pub use crate::values::address::{Host, Url, is_cable_address, may_be_called};
pub use crate::values::config::Limits;
pub use crate::values::error::{BuildError, Invalid, MetadataError};
pub use crate::values::event::{MemberEvent, Reason};
pub use crate::values::id::{Label, MeshNames, Name, NodeId};
pub use crate::values::identity::{Load, Metadata};
#[doc(inline)]
pub use crate::values::view::{Status, View};
