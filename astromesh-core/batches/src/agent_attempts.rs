//! The attempts at a background run of an agent. As for a run whose client waits, the next attempt follows only if no node has run anything.

use crate::attempts::{Backoff, Outcome, read_json};
use crate::{Batches, RunRequest};
use astromesh_core::api::ROUTED_TO_HEADER;
use astromesh_core::http::full;
use astromesh_core::http::response::Response;
use hyper::Request;
use hyper::body::Bytes;
use maia::jobs::ListId;
use std::io::{self, ErrorKind};
use std::sync::Arc;

impl Batches {
    /// Sends a run until a node has taken it. While a run that `is_new` waits for that, another machine may begin it instead.
    ///
    /// # Errors
    /// If this machine cannot store that it begins the run.
    pub(crate) async fn run_agent(
        self: &Arc<Self>,
        id: ListId,
        is_new: bool,
        request: Request<Bytes>,
        run: &RunRequest,
    ) -> io::Result<Outcome> {
        let mut backoff = Backoff::default();
        loop {
            let own = Arc::clone(self);
            (self.store.write(id, move || own.folder.mark_started(id))).await?;
            if !self.store.jobs().set_waiting(id, 0, false) {
                return Err(ErrorKind::Interrupted.into());
            }
            let response = run(request.clone().map(full)).await;
            if !ran_nothing(&response) || backoff.is_over() {
                // `run` has read the outcome, and has written it as one JSON object.
                let status = response.status().as_u16();
                let body = read_json(response.into_body()).await;
                return Ok(body.map(|body| (status, body)));
            }
            if is_new && self.store.jobs().set_waiting(id, 0, true) {
                let own = Arc::clone(self);
                // If this fails, the next process merely does not dare to begin the run.
                drop((self.store.write(id, move || own.folder.mark_unstarted(id))).await);
            }
            let pause = backoff.pause(response.headers());
            drop(response);
            tokio::time::sleep(pause).await;
        }
    }
}

/// Whether no node has the agent now, or room for the run. The agent's own server and its model give the same statuses after the agent may
/// have acted, but the response then names the node that ran it.
fn ran_nothing(response: &Response) -> bool {
    matches!(response.status().as_u16(), 404 | 408 | 421 | 429 | 503)
        && !response.headers().contains_key(ROUTED_TO_HEADER)
}
