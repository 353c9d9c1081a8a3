//! A listener that one thread accepts from, and that another one can close.
//!
//! The protocol thread accepts the connections, while the program holds the future of the server. A task of another thread
//! ends some time after it was aborted, so its own listener would keep the port in use for that long.

use std::future::poll_fn;
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::task::Poll;
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::Handle as Runtime;

/// Clones share the listener. The port is closed as soon as one of them is dropped.
#[derive(Clone, Debug)]
pub(crate) struct SharedListener(Arc<Mutex<Option<TcpListener>>>);

impl SharedListener {
    /// Moves `listener` to `runtime`, which then notices its connections.
    pub(crate) fn new(listener: TcpListener, runtime: &Runtime) -> io::Result<Self> {
        let listener = listener.into_std()?;
        let _entered = runtime.enter();
        let listener = TcpListener::from_std(listener)?;
        Ok(Self(Arc::new(Mutex::new(Some(listener)))))
    }

    /// The next connection. After the port was closed, this never returns.
    pub(crate) async fn accept(&self) -> io::Result<(TcpStream, SocketAddr)> {
        poll_fn(|context| {
            let listener = self.0.lock().unwrap_or_else(PoisonError::into_inner);
            match &*listener {
                Some(listener) => listener.poll_accept(context),
                None => Poll::Pending,
            }
        })
        .await
    }
}

impl Drop for SharedListener {
    fn drop(&mut self) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = None;
    }
}
