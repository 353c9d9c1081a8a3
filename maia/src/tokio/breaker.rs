//! Connections that the caller can break while a response is still arriving.
//!
//! A frozen process keeps its connections open, and sends nothing. A broken connection ends the body of the response with an
//! error, as if the process had been killed.

use hyper::Uri;
use hyper::rt::{Read, ReadBufCursor, Write};
use hyper_util::client::legacy::connect::{Connected, Connection};
use std::io;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker};
use tower_service::Service;

/// Breaks one connection. It is in the extensions of each response.
#[derive(Clone, Debug, Default)]
pub(super) struct Breaker(Arc<Mutex<State>>);

#[derive(Debug, Default)]
struct State {
    is_broken: bool,
    reader: Option<Waker>,
}

/// A connector whose connections have a [`Breaker`].
#[derive(Clone, Debug)]
pub(super) struct BreakableConnector<C>(pub(super) C);

/// A connection that has a [`Breaker`].
#[derive(Debug)]
pub(super) struct Breakable<T> {
    stream: T,
    breaker: Breaker,
}

impl Breaker {
    /// Makes reading fail as soon as it would wait.
    pub(super) fn break_connection(&self) {
        let mut state = self.state();
        state.is_broken = true;
        state.reader.take().into_iter().for_each(Waker::wake);
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl<C: Service<Uri, Future: Send + 'static>> Service<Uri> for BreakableConnector<C> {
    type Response = Breakable<C::Response>;
    type Error = C::Error;
    type Future = Pin<Box<dyn Future<Output = Result<Self::Response, C::Error>> + Send>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), C::Error>> {
        self.0.poll_ready(context)
    }

    fn call(&mut self, to: Uri) -> Self::Future {
        let connecting = self.0.call(to);
        Box::pin(async move {
            let (stream, breaker) = (connecting.await?, Breaker::default());
            Ok(Breakable { stream, breaker })
        })
    }
}

impl<T: Connection> Connection for Breakable<T> {
    fn connected(&self) -> Connected {
        self.stream.connected().extra(self.breaker.clone())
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
            state.reader = Some(context.waker().clone());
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
pub(super) fn member_has_ended() -> io::Error {
    io::Error::new(
        io::ErrorKind::TimedOut,
        "the member is dead, or has left the mesh",
    )
}
