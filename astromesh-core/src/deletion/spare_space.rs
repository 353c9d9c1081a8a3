//! Deletion on a full disk.
//!
//! Replacing a file needs room for a second one. So the JSON files from which data can be deleted end with spaces, which parsers ignore.
//! If the disk is full, the new text is written over the old one. The spaces make room for the tombstones.
//! File systems that copy on write, such as Btrfs and ZFS, need free space even for that.

use std::fs::File;
use std::io::{self, Read, Write};
use std::path::Path;

/// Room for about 250 tombstones.
const SPARE_BYTES: u64 = 16 * 1_024;

/// Adds the spare space to a file that is being written.
///
/// # Errors
/// If the file cannot be written.
pub fn append(file: &mut impl Write) -> io::Result<()> {
    write_spaces(file, SPARE_BYTES)
}

/// Writes `text` over a file, and spaces over the rest of it. A power failure can leave a mix of both texts, so this is only for a
/// deletion that has found the disk full.
///
/// # Errors
/// If the file is too short, and then it is unchanged, or if it cannot be written.
pub fn overwrite(path: &Path, text: &[u8]) -> io::Result<()> {
    let mut file = File::options().write(true).open(path)?;
    let rest = file.metadata()?.len().checked_sub(text.len() as u64);
    let rest = rest.ok_or(io::ErrorKind::StorageFull)?;
    file.write_all(text)?;
    write_spaces(&mut file, rest)?;
    file.sync_all()
}

fn write_spaces(file: &mut impl Write, count: u64) -> io::Result<()> {
    io::copy(&mut io::repeat(b' ').take(count), file).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;

    #[test]
    fn a_file_keeps_its_length() {
        let folder = tempfile::TempDir::new().expect("a folder");
        let path = folder.path().join("file");
        let read = || fs::read_to_string(&path).expect("it is there");
        fs::write(&path, "[1,2]").expect("it is written");
        overwrite(&path, b"[1]").expect("it fits");
        assert_eq!(read(), "[1]  ");
        let error = overwrite(&path, b"[1,22]").expect_err("it does not fit");
        assert_eq!(error.kind(), io::ErrorKind::StorageFull);
        assert_eq!(read(), "[1]  ");
    }
}
