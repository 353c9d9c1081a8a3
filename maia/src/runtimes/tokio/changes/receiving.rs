//! Polls a channel of tokio, whose receivers have only async methods.

use std::fmt;
use std::pin::Pin;
use std::sync::{Mutex, PoisonError};
use std::task::{Context, Poll};

/// A future that owns a receiver `R`, and returns it with the next item.
pub(crate) type Receive<R, T> = Pin<Box<dyn Future<Output = (T, R)> + Send>>;

/// A receiver that waits for its next item. It keeps waiting if a caller gives up, so no item is lost.
pub(crate) struct Receiving<R, T> {
    /// The mutex is never locked. It only makes this type `Sync`.
    future: Mutex<Receive<R, T>>,
    receive: fn(R) -> Receive<R, T>,
}

impl<R, T> Receiving<R, T> {
    pub(crate) fn new(receiver: R, receive: fn(R) -> Receive<R, T>) -> Self {
        let future = Mutex::new(receive(receiver));
        Self { future, receive }
    }

    /// The next item, and the receiver. Pass a receiver to [`Receiving::resume`] before the next call.
    pub(crate) fn poll(&mut self, context: &mut Context<'_>) -> Poll<(T, R)> {
        let future = self.future.get_mut();
        let future = future.unwrap_or_else(PoisonError::into_inner);
        future.as_mut().poll(context)
    }

    pub(crate) fn resume(&mut self, receiver: R) {
        *self = Self::new(receiver, self.receive);
    }
}

impl<R, T> fmt::Debug for Receiving<R, T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Receiving").finish_non_exhaustive()
    }
}
