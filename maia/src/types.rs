//! Names, addresses, metadata and errors that the main types take and return.

pub use crate::address::{Host, Url, is_cable_address, may_be_called};
pub use crate::config::Limits;
pub use crate::error::{BuildError, Invalid, MetadataError};
pub use crate::event::{MemberEvent, Reason};
pub use crate::id::{Label, MeshNames, Name, NodeId};
pub use crate::identity::{Load, Metadata};
pub use crate::join::former::FormerMember;
#[cfg(feature = "tokio")]
#[doc(inline)]
pub use crate::tokio::Events;
#[doc(inline)]
pub use crate::view::{Status, View};
