//! Reads the file in which a node keeps the addresses of its members.

use super::address::Seed;
use crate::text::text_file;
use std::fs::File;
use std::io::Read;
use std::path::Path;

/// The seeds in a `seeds_file`. `None` if it may hold something else, such as a key.
pub(super) fn read_seeds_file(path: &Path) -> Option<Vec<Seed>> {
    if !path.is_file() {
        return Some(Vec::new());
    }
    // A power failure can leave zeros in place of the text, or only its beginning.
    let Ok(text) = text_file::read(path) else {
        return begins_with_zeros(path).then(Vec::new);
    };
    let seeds: Vec<Seed> = text
        .lines()
        .filter_map(|line| Seed::new(line).ok())
        .collect();
    let may_be_of_list = |line: &str| {
        line.starts_with('#') || line.starts_with("http://") || "http://".starts_with(line)
    };
    let is_list = !seeds.is_empty() || text.lines().map(str::trim).all(may_be_of_list);
    (is_list || begins_with_zeros(path)).then_some(seeds)
}

fn begins_with_zeros(path: &Path) -> bool {
    let mut first = [0; 2];
    let read = File::open(path).and_then(|mut file| file.read_exact(&mut first));
    read.is_ok() && first == [0, 0]
}
