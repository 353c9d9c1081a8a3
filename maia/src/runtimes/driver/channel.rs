//! An unbounded channel that works with any async runtime.

use std::future::poll_fn;
use std::sync::mpsc::{self, TryRecvError};
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::task::{Context, Poll, Waker};

/// The sending half. The channel closes when the last clone is dropped.
#[derive(Debug)]
pub(crate) struct ChannelSender<T> {
    items: mpsc::Sender<T>,
    /// Dropped after `items`, so that the receiver wakes up when the channel is already closed.
    receiver: WakeOnDrop,
}

/// The receiving half.
#[derive(Debug)]
pub(crate) struct ChannelReceiver<T> {
    waker: Arc<Mutex<Option<Waker>>>,
    items: mpsc::Receiver<T>,
}

#[derive(Clone, Debug)]
struct WakeOnDrop(Weak<Mutex<Option<Waker>>>);

pub(crate) fn queue<T>() -> (ChannelSender<T>, ChannelReceiver<T>) {
    let (sender, items) = mpsc::channel();
    let waker = Arc::default();
    let receiver = WakeOnDrop(Arc::downgrade(&waker));
    let sender = ChannelSender {
        items: sender,
        receiver,
    };
    (sender, ChannelReceiver { waker, items })
}

impl<T> ChannelSender<T> {
    /// Sends `item`, or drops it if the receiver is gone.
    pub(crate) fn send(&self, item: T) {
        drop(self.items.send(item));
        self.receiver.wake();
    }

    /// Whether the receiver is gone.
    pub(crate) fn is_closed(&self) -> bool {
        self.receiver.0.strong_count() == 0
    }
}

impl<T> Clone for ChannelSender<T> {
    fn clone(&self) -> Self {
        Self {
            items: self.items.clone(),
            receiver: self.receiver.clone(),
        }
    }
}

impl<T> ChannelReceiver<T> {
    /// The next item; `None` if the channel is empty and closed.
    pub(crate) fn poll_receive(&self, context: &Context<'_>) -> Poll<Option<T>> {
        // The waker is stored first. Otherwise an item that arrives after `try_recv` would not wake the task.
        *self.waker.lock().unwrap_or_else(PoisonError::into_inner) = Some(context.waker().clone());
        match self.items.try_recv() {
            Ok(item) => Poll::Ready(Some(item)),
            Err(TryRecvError::Disconnected) => Poll::Ready(None),
            Err(TryRecvError::Empty) => Poll::Pending,
        }
    }

    pub(crate) async fn receive(self) -> Option<T> {
        poll_fn(move |context| self.poll_receive(context)).await
    }
}

impl WakeOnDrop {
    fn wake(&self) {
        let waker = self.0.upgrade();
        let waker = waker.and_then(|it| it.lock().unwrap_or_else(PoisonError::into_inner).take());
        waker.into_iter().for_each(Waker::wake);
    }
}

impl Drop for WakeOnDrop {
    fn drop(&mut self) {
        self.wake();
    }
}
