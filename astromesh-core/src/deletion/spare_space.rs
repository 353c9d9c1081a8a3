//! Deletion on a full disk.
//!
//! Replacing a file needs room for a second one. So the JSON files from which data can be deleted end with spaces, which parsers ignore.
//! If the disk is full, the new text is written over the old one. The spaces make room for the tombstones.
//! File systems that copy on write, such as Btrfs and ZFS, need free space even for that.

/// Room for about 250 tombstones.
pub static SPACES: [u8; 16 * 1_024] = [b' '; _];
