//! How a list comes to this node: the one check before a client's list is stored, the write, and the wait for a second replica.

use crate::Batches;
use crate::catalog::List;
use crate::disk_limit::Reservation;
use crate::head::{Head, PublicId};
use crate::rejection::{Rejection, of_disk, of_refusal};
use crate::result_log::line_starts;
use astromesh_core::http::response::{Response, json};
use hyper::StatusCode;
use maia::jobs::{End, Input, KeeperId, ListId, REPLICAS, Terms};
use maia::store::{StagedFile, Ticket, blocking};
use std::io::{self, ErrorKind, Write};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// How long a client waits until another machine has a copy of its file, which may have 200 MB.
const COPY_TIMEOUT: Duration = Duration::from_secs(9 * 60);

/// The permission to store one list. A node that leaves waits until it is dropped.
#[derive(Debug)]
pub(crate) struct Admitted<'a> {
    _ticket: Ticket,
    pub(crate) reservation: Reservation<'a>,
}

impl Batches {
    /// Checks that this node can accept a new list with this length.
    pub(crate) fn admit(&self, bytes: u64) -> Result<Admitted<'_>, Rejection> {
        let admit = || {
            self.check_open()?;
            Ok(Admitted {
                _ticket: self.store.admit(&self.conditions()).map_err(of_refusal)?,
                reservation: self.reserve(bytes)?,
            })
        };
        admit().inspect_err(|_| self.count_refusal())
    }

    fn count_refusal(&self) {
        self.refusals.fetch_add(1, Ordering::Relaxed);
    }

    /// Chooses the machines that keep a new list: this one, and others, `preferred` ones first.
    pub(crate) fn choose_keepers(&self, preferred: &[KeeperId]) -> Vec<KeeperId> {
        let (me, others) = (self.me(), self.nodes.replica_ids().into_iter());
        let others: Vec<_> = others.filter(|id| *id != me).collect();
        let count = others.len();
        let mut others = self.nodes.router.rng().sample(others, count);
        others.sort_by_key(|id| !preferred.contains(id));
        [me].into_iter().chain(others).take(REPLICAS).collect()
    }

    /// Begins a file that has no list yet.
    pub(crate) async fn stage(self: &Arc<Self>) -> io::Result<StagedFile> {
        let own = Arc::clone(self);
        blocking(move || own.folder.stage()).await
    }

    /// Stores the list of a client, and describes it when the client may rely on it.
    pub(crate) async fn submit(
        self: &Arc<Self>,
        _admitted: &Admitted<'_>,
        id: PublicId,
        mut head: Head,
        lines: StagedFile,
    ) -> Result<Response, Rejection> {
        head.last_tombstone = Some(self.tombstones.lock().last_number());
        let submit = async {
            let stored = self.add_list(id.list(), head, lines, Input::Submit).await;
            stored.map_err(of_disk)?;
            let confirmed = self.store.confirm(id.list(), COPY_TIMEOUT).await;
            confirmed.map_err(of_refusal)
        };
        submit.await.inspect_err(|_| self.count_refusal())?;
        self.object(id).or_else(|rejection| match id {
            // It may have run already. After an error in reading its result, the client would send it again.
            PublicId::Response(_) | PublicId::Run(_) => {
                Ok(json(StatusCode::OK, &self.accepted_object(id)?))
            }
            _ => Err(rejection),
        })
    }

    /// Stores a list with these lines, and gives the state machine the `input` for it.
    ///
    /// # Errors
    /// [`ErrorKind::UnexpectedEof`] if lines are missing.
    pub(crate) async fn add_list(
        self: &Arc<Self>,
        id: ListId,
        head: Head,
        lines: StagedFile,
        input: fn(ListId, Terms) -> Input,
    ) -> io::Result<()> {
        let own = Arc::clone(self);
        let added = self.store.write(id, move || {
            // Its deletion may have come while it was copied.
            if own.store.jobs().get(id).is_some() {
                return Ok(());
            }
            let terms = head.terms.clone();
            if own.is_forgotten(&head) {
                return own.end_list(id, &terms, End::Deleted);
            }
            let file = own.folder.open_staged(&lines)?;
            let bytes = file.metadata()?.len();
            let starts = (terms.lines > 0).then(|| line_starts(file)).transpose()?;
            let starts = starts.unwrap_or_default();
            if starts.len() != terms.lines as usize || !head.fits_length(bytes) {
                return Err(ErrorKind::UnexpectedEof.into());
            }
            own.folder.add(id, &head, lines)?;
            own.insert(id, List::new(head, bytes, starts));
            own.store.observe(&own.conditions());
            own.store.tell(input(id, terms.clone()));
            // The client may have been forgotten while the list was written.
            if own.head(id).is_some_and(|head| own.is_forgotten(&head)) {
                return own.forget_list(id, &terms);
            }
            Ok(())
        });
        added.await
    }
}

/// Adds bytes to a staged file. If this future is dropped, the file is removed when they are written.
pub(crate) async fn append(
    mut file: StagedFile,
    bytes: impl AsRef<[u8]> + Send + 'static,
) -> io::Result<StagedFile> {
    blocking(move || file.write_all(bytes.as_ref()).map(|()| file)).await
}
