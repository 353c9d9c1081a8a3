//! The runs of a session have one order, so each sees the turns of those before it.
//!
//! Gateways send a session to one node, where the runs of all gateways wait in a queue. A run comes to another node if that one is full or seems gone.
//! So the first run of a queue claims its session, and then asks other nodes for turns. It steps back while one of them has a claim too.
//! Of two runs that claim a session at the same time, at least one sees the other.

use crate::queues::{Queues, Ticket};
use crate::run::error::RunError;
use crate::run::session_key::SessionKey;
use crate::sessions::replicated_store::ReplicatedStore;
use astromesh_core::random;
use parking_lot::Mutex;
use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout_at};

/// The longest pause before a run asks again. Each pause is random, so that two runs do not step back for each other again.
const MAX_PAUSE: Duration = Duration::from_millis(400);

/// The runs on this node that continue a session.
#[derive(Debug, Default)]
pub(crate) struct RunOrder {
    queues: Arc<Queues<SessionKey>>,
    claimed: Arc<Mutex<HashSet<SessionKey>>>,
}

/// Later runs of a session wait until this is dropped.
#[derive(Debug)]
pub(crate) struct SessionLock {
    /// Whether a node that may have later turns has not sent them in time.
    pub(crate) may_lack_turns: bool,
    // It is dropped first, because the next run of the queue makes the same claim.
    _claim: Claim,
    _ticket: Ticket<SessionKey>,
}

#[derive(Debug)]
struct Claim {
    claimed: Arc<Mutex<HashSet<SessionKey>>>,
    session: SessionKey,
}

impl RunOrder {
    /// Waits for the earlier runs of a session, and gets their turns into `store`. Fails if they have not ended within `limit`.
    pub(crate) async fn lock(
        &self,
        store: &ReplicatedStore,
        session: &SessionKey,
        limit: Duration,
    ) -> Result<SessionLock, RunError> {
        let (ticket, end) = (self.queues.enqueue(session.clone()), Instant::now() + limit);
        let is_first = timeout_at(end, ticket.wait()).await.is_ok();
        while is_first && Instant::now() < end {
            let claim = self.claim(session);
            let found = store.update(session).await;
            if !found.is_claimed {
                return Ok(SessionLock {
                    may_lack_turns: found.is_incomplete,
                    _claim: claim,
                    _ticket: ticket,
                });
            }
            drop(claim);
            let pause = MAX_PAUSE.mul_f64(random::rng().fraction());
            sleep(pause).await;
        }
        Err(RunError::session_busy(limit))
    }

    /// Whether a run on this node uses the session, or is about to.
    pub(crate) fn is_claimed(&self, session: &SessionKey) -> bool {
        self.claimed.lock().contains(session)
    }

    fn claim(&self, session: &SessionKey) -> Claim {
        self.claimed.lock().insert(session.clone());
        Claim {
            claimed: Arc::clone(&self.claimed),
            session: session.clone(),
        }
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        self.claimed.lock().remove(&self.session);
    }
}
