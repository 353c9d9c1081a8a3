//! Tells processes with the same node id apart: a program may keep its id over restarts, and start the next process too early.

use crate::values::address::Url;
use crate::values::id::NodeId;
use crate::values::record::{Record, url_hash};
use crate::values::rng::Rng;
use crate::values::time::UnixTime;

/// The process that has written a record. The incarnation cannot say that, because it also changes while a process runs.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ProcessId {
    pub(crate) node: NodeId,
    mark: Mark,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Mark {
    /// Two processes can advertise one host name, so a process that asks for votes publishes a random number.
    Number(u32),
    /// For records without the field `election`, and for nodes that need no votes.
    Address(Url),
}

impl ProcessId {
    pub(crate) fn of(record: &Record) -> Self {
        let mark = match record.process_number() {
            Some(number) => Mark::Number(number),
            None => Mark::Address(record.info.url.clone()),
        };
        let node = record.id.clone();
        Self { node, mark }
    }
}

/// The number of a new process. Its address and the time of day count too, because a program may give each start the same seed.
pub(crate) fn draw_number(mut rng: Rng, url: &Url, wall: UnixTime) -> u32 {
    (rng.draw() ^ wall.unix_millis()) as u32 ^ url_hash(url)
}
