//! Follows the member list of a daemon in its log. Unlike a request, that costs the daemon nothing.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{BufRead, BufReader};
use std::path::Path;

/// What a daemon has logged about its members so far.
pub(crate) struct MemberLog {
    file: BufReader<File>,
    /// The daemon may be in the middle of it.
    line: String,
    /// The names of the other members that are alive.
    pub(crate) alive: BTreeSet<String>,
    pub(crate) suspicions: usize,
    pub(crate) deaths: usize,
}

impl MemberLog {
    pub(crate) fn open(path: &Path) -> Self {
        Self {
            file: BufReader::new(File::open(path).expect("the log was created")),
            line: String::new(),
            alive: BTreeSet::new(),
            suspicions: 0,
            deaths: 0,
        }
    }

    /// Reads the new lines.
    pub(crate) fn update(&mut self) {
        while self.file.read_line(&mut self.line).is_ok() && self.line.ends_with('\n') {
            let line = std::mem::take(&mut self.line);
            if let Some((_, message)) = line.split_once("astromeshd::mesh: ")
                && let Some((name, event)) = message.split_once(' ')
            {
                self.note(name, event);
            }
        }
    }

    fn note(&mut self, name: &str, event: &str) {
        if event.starts_with("joined, at") || event.starts_with("is alive again") {
            self.alive.insert(name.to_owned());
        } else if event.starts_with("is suspect") {
            self.alive.remove(name);
            self.suspicions += 1;
        } else if event.starts_with("is dead") {
            self.deaths += 1;
        }
    }
}
