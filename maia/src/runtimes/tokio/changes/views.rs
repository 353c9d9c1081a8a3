//! Watches the view of a mesh.

use super::receiving::Receiving;
use crate::runtimes::driver::Handle;
use crate::runtimes::tokio::Mesh;
use crate::values::view::View;
use futures_core::Stream;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use tokio::sync::watch;

/// The views of a [`Mesh`], beginning with the current one. This is also a `Stream`. Made by [`Mesh::views`].
///
/// A node publishes a view when a member or the leader changes, and once in each gossip round with the newest loads. A slow reader skips
/// views and always gets the newest one, so it cannot drift from the node.
#[derive(Debug)]
pub struct Views {
    node: Handle,
    changes: Receiving<watch::Receiver<()>, bool>,
}

impl Mesh {
    /// Watches the members and the leader. [`Mesh::events`] reports the single changes instead.
    /// ```
    /// async fn wait_for_three(mesh: &maia::Mesh) {
    ///     let is_ready = |view: &maia::View| view.members.iter().filter(|it| it.takes_requests()).count() >= 3;
    ///     mesh.views().wait_for(is_ready).await;
    /// }
    /// ```
    pub fn views(&self) -> Views {
        let mut changes = self.0.views.clone();
        changes.mark_changed();
        Views {
            node: self.0.node.clone(),
            changes: Receiving::new(changes, |mut changes| {
                Box::pin(async move { (changes.changed().await.is_ok(), changes) })
            }),
        }
    }
}

impl Views {
    /// The newest view, as soon as there is one that this reader has not had. `None` when the node has stopped.
    ///
    /// # Cancel safety
    /// This method is cancel-safe: if another branch of `select!` completes first, the next call still gets the view.
    pub async fn next(&mut self) -> Option<Arc<View>> {
        poll_fn(|context| Pin::new(&mut *self).poll_next(context)).await
    }

    /// Returns the current view if `condition` is true of it, and otherwise waits for such a view. `None` if the node stops before that.
    pub async fn wait_for(
        &mut self,
        mut condition: impl FnMut(&View) -> bool,
    ) -> Option<Arc<View>> {
        let mut view = self.node.view();
        while !condition(&view) {
            view = self.next().await?;
        }
        Some(view)
    }
}

impl Stream for Views {
    type Item = Arc<View>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Arc<View>>> {
        let (has_changed, changes) = ready!(self.changes.poll(context));
        self.changes.resume(changes);
        Poll::Ready(has_changed.then(|| self.node.view()))
    }
}
