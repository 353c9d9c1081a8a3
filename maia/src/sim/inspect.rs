//! Additional access to messages and records for tests, benchmarks and the simulator.

use crate::proto::exchange::{Request, Response};
use crate::values::message::{MeshRequest as Message, ReceivedReply, RequestError, Sender};
use crate::values::record::Record;
use crate::values::rng::Rng;
use crate::values::view::Member;
use std::io;
use std::sync::Arc;

impl Rng {
    /// True with this probability.
    pub fn chance(&mut self, probability: f64) -> bool {
        self.fraction() < probability
    }

    /// A new generator. Numbers drawn from it do not change those of this one.
    pub fn split(&mut self) -> Self {
        Self::from_seed(self.draw())
    }
}

impl Request {
    /// Creates a request as a transport gets it.
    pub fn new(from: Sender, message: Message) -> Self {
        Self { from, message }
    }
}

impl Response {
    /// Converts the result of a transport for the node.
    ///
    /// # Errors
    /// Why there is no answer.
    pub fn open(sent: io::Result<Self>) -> Result<ReceivedReply, RequestError> {
        Self::answer(sent)
    }
}

impl Record {
    /// Whether merging `self` into `held` would change anything.
    pub fn supersedes(&self, held: &Self) -> bool {
        self.supersedes_risen(held, held.version, held.load)
    }
}

impl Member {
    /// An alive and verified member with this record.
    pub fn of_record(record: Record) -> Self {
        Self::with_record(Arc::new(record))
    }

    /// The record, to change it.
    pub fn record_mut(&mut self) -> &mut Record {
        Arc::make_mut(&mut self.record)
    }

    /// The newest record that the member wrote. The heartbeat and the load in it may be old.
    pub fn record(&self) -> &Arc<Record> {
        &self.record
    }

    /// Its record with the newest heartbeat and load.
    pub fn newest_record(&self) -> Record {
        let heartbeat = self.record.heartbeat_at(self.round);
        let mut record = self.record.with_heartbeat(heartbeat);
        record.load = self.load;
        record
    }
}
