//! Connections that the caller can break while a response is still arriving.
//!
//! A frozen process keeps its connections open, and sends nothing. A broken connection ends the body of the response with an
//! error, as if the process had been killed.

use hyper::rt::{Read, ReadBufCursor, Write};
use std::io;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker};

/// Breaks one connection.
#[derive(Clone, Debug, Default)]
pub(crate) struct Breaker(Arc<Mutex<State>>);

#[derive(Debug, Default)]
struct State {
    is_broken: bool,
    reader: Option<Waker>,
}

/// A connection that has a [`Breaker`].
#[derive(Debug)]
pub(crate) struct Breakable<T> {
    stream: T,
    breaker: Breaker,
}

impl Breaker {
    /// Makes reading fail as soon as it would wait.
    pub(crate) fn break_connection(&self) {
        let mut state = self.state();
        state.is_broken = true;
        state.reader.take().into_iter().for_each(Waker::wake);
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl<T> Breakable<T> {
    pub(crate) fn new(stream: T) -> (Self, Breaker) {
        let breaker = Breaker::default();
        (
            Self {
                stream,
                breaker: breaker.clone(),
            },
            breaker,
        )
    }
}

impl<T: Read + Unpin> Read for Breakable<T> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: ReadBufCursor<'_>,
    ) -> Poll<io::Result<()>> {
        let read = Pin::new(&mut self.stream).poll_read(context, buffer);
        if read.is_pending() {
            let mut state = self.breaker.state();
            if state.is_broken {
                return Poll::Ready(Err(member_has_ended()));
            }
            let waker = context.waker();
            if !state.reader.as_ref().is_some_and(|it| it.will_wake(waker)) {
                state.reader = Some(waker.clone());
            }
        }
        read
    }
}

impl<T: Write + Unpin> Write for Breakable<T> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(context, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

/// The error of a request whose member has ended without closing the connection.
pub(crate) fn member_has_ended() -> io::Error {
    io::Error::new(
        io::ErrorKind::TimedOut,
        "the member is dead, or has left the mesh",
    )
}
