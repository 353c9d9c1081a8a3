//! The slots that a member holds for reservations, until their requests arrive.

use crate::load_balancing::selector::health::locked;
use crate::values::clock::Clock;
use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// How long a slot is held. A gateway that has died blocks it for so long.
const HOLD: Duration = Duration::from_secs(1);

/// The most slots that one reservation asks for, and that a member should grant it.
pub const MAX_GRANT: usize = 64;

/// The slots that this member has granted to reservations, by a number that the gateway sends back with its request. `T` is a
/// [`Permit`](crate::selector::Permit), or a value that contains some.
#[derive(Debug)]
pub struct HeldSlots<T> {
    held: Arc<Mutex<BTreeMap<u64, T>>>,
    last_number: AtomicU64,
}

impl<T> Default for HeldSlots<T> {
    fn default() -> Self {
        Self {
            held: Arc::default(),
            last_number: AtomicU64::new(0),
        }
    }
}

impl<T: Send + 'static> HeldSlots<T> {
    /// Holds a slot. Returns its number, and a future that you must spawn: after a second it returns the slot, unless that has been taken.
    /// The slot is free when the result is dropped. If a gateway has let it expire, end its other reservations first: it may have frozen,
    /// and each of them would block the slot for a second.
    pub fn hold<C: Clock>(
        &self,
        slot: T,
        clock: &C,
    ) -> (u64, impl Future<Output = Option<T>> + Send + use<T, C>) {
        let number = self.last_number.fetch_add(1, Ordering::Relaxed) + 1;
        locked(&self.held).insert(number, slot);
        let held = Arc::clone(&self.held);
        let expired: Pin<Box<dyn Future<Output = ()> + Send>> =
            Box::pin(clock.sleep_until(clock.now() + HOLD));
        let expiry = async move {
            expired.await;
            locked(&held).remove(&number)
        };
        (number, expiry)
    }

    /// Takes a slot for the request that has arrived, or to free it because the gateway gives it back. `None` if it is no longer held.
    /// Then let the request wait in the queue: if it were declined, a slow upload would never get a slot.
    pub fn take(&self, number: u64) -> Option<T> {
        locked(&self.held).remove(&number)
    }
}
