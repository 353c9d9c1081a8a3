//! The folder in which a node stores its data.
//!
//! [`NodeFolder`] is opened once, and all parts of a node get their files from it. [`Owner`] decides which folder that is. A small state is a [`StateFile`]. Sessions and messages
//! have formats of their own, and use the operations of [`disk`]. All report to the same [`Problems`].

pub mod disk;
pub mod group_commit;
mod lock;
mod node_folder;
mod owner;
mod problems;
#[cfg(any(test, feature = "simulation"))]
pub mod simulation;
mod state_file;
mod usage_file;

pub use lock::{FolderLock, LOCKS, STOP_REQUEST, lock_folder, try_existing_locks};
pub use node_folder::NodeFolder;
pub use owner::{Owner, node_folders};
pub use problems::{Problems, SLOW_DISK, write_warning};
pub use state_file::{State, StateFile, Stored};
