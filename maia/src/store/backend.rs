//! What differs between the jobs of the library and the batches of the daemon.

use crate::jobs::{Attempts, End, KeeperId, ListId, Message, ResultId, Terms};
use crate::values::record::url_hash;
use crate::values::time::UnixTime;
use crate::values::view::{Member, Status, View};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;

/// The files, the calls between machines and the requests of one kind of objects.
///
/// The methods that are not async block. The store calls them on a thread that may, and never two at once for one object.
pub trait Backend: Send + Sync + 'static {
    /// The result of a request, with its text.
    type Result: Send + Sync + 'static;

    /// How this machine and its mesh are now. It is called before each round of the state machine, and must not block.
    fn conditions(&self) -> Conditions;

    /// The time of day. It must not block.
    fn wall(&self) -> UnixTime;

    /// Tells the operator about an error of the disk for which no client waits. `what` is what has failed, such as `store a copy`.
    fn report(&self, what: &str, error: &io::Error);

    /// Runs a request until it has a result. The future is dropped if the request must stop.
    ///
    /// # Errors
    /// If the request cannot be read, so that nothing was run. It is tried again.
    fn run(
        self: Arc<Self>,
        id: ListId,
        line: u32,
    ) -> impl Future<Output = io::Result<Self::Result>> + Send;

    /// Makes the result of a request that was running at so many crashes.
    fn fail(
        self: Arc<Self>,
        id: ListId,
        line: u32,
        crashes: usize,
    ) -> impl Future<Output = io::Result<Self::Result>> + Send;

    /// Copies an object from another machine, and stores it with [`Input::List`](crate::jobs::Input::List).
    ///
    /// # Errors
    /// [`io::ErrorKind::NotConnected`] if the other machine or the network is at fault. All other errors count as those of this disk.
    fn copy_list(
        self: Arc<Self>,
        id: ListId,
        terms: Terms,
        from: KeeperId,
    ) -> impl Future<Output = io::Result<()>> + Send;

    /// Fetches the results of these requests from another machine: as many as it gives.
    fn fetch_results(
        self: Arc<Self>,
        id: ListId,
        lines: Vec<u32>,
        from: KeeperId,
    ) -> impl Future<Output = Vec<Self::Result>> + Send;

    /// Sends a message. The state machine repeats what is lost.
    fn send(self: Arc<Self>, to: KeeperId, message: Message) -> impl Future<Output = ()> + Send;

    /// Stores results durably, and returns their ids. It stores none of an object that is deleted or removed.
    fn write_results(
        &self,
        id: ListId,
        results: &[Self::Result],
    ) -> io::Result<Vec<(u32, ResultId)>>;

    /// Stores the attempts at an object's requests. They need only outlive the process.
    fn write_attempts(&self, id: ListId, attempts: &Attempts) -> io::Result<()>;

    /// Stores that an object has ended, and tells the state machine. This machine may not have had the object.
    fn end(&self, id: ListId, terms: &Terms, end: End) -> io::Result<()>;

    /// Removes all files of an object.
    fn remove(&self, id: ListId) -> io::Result<()>;
}

/// How a machine and its mesh are at one moment.
#[derive(Clone, Debug, Default)]
pub struct Conditions {
    /// The other machines that store objects and are alive.
    pub members: BTreeSet<KeeperId>,
    /// Whether further machines that store objects have stopped answering, and are not dead yet.
    pub has_suspects: bool,
    /// The machines that store objects and are dead, each with the hash of its address.
    pub dead: BTreeMap<KeeperId, u32>,
    /// The hashes of the addresses whose machines will not return, as an operator has said.
    pub forgotten: BTreeSet<u32>,
    /// Whether no seed has answered this machine yet.
    pub is_joining: bool,
    /// Whether this machine has left its mesh.
    pub has_left: bool,
    /// Whether it has no room for further objects.
    pub is_full: bool,
    /// How many requests it may run at once.
    pub places: usize,
}

impl Conditions {
    /// What a view says, for the machine `me`. `id_of` reads the id under which a member stores objects.
    pub fn of_view(view: &View, me: KeeperId, id_of: impl Fn(&Member) -> Option<KeeperId>) -> Self {
        let with = |status: Status| -> BTreeMap<KeeperId, u32> {
            let others = view.members.iter();
            let others = others.filter(|it| !it.is_local && it.confirmed && it.status == status);
            others
                .filter_map(|it| Some((id_of(it)?, url_hash(it.url()))))
                .collect()
        };
        let members: BTreeSet<KeeperId> = with(Status::Alive).into_keys().collect();
        // After a restart, the view still has the earlier process of a machine.
        let absent = |status| {
            let mut ids = with(status);
            ids.retain(|id, _| *id != me && !members.contains(id));
            ids
        };
        Self {
            has_suspects: !absent(Status::Suspect).is_empty(),
            dead: absent(Status::Dead),
            forgotten: view.forgotten_hashes().collect(),
            is_joining: !view.joined,
            has_left: view.left,
            // The others no longer answer a machine that has left.
            members: if view.left { BTreeSet::new() } else { members },
            ..Self::default()
        }
    }
}
