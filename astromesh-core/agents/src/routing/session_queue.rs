//! A run waits for the earlier ones of its session at its first node. There it holds no slot that other sessions need, and the crash of
//! a worker does not affect it. The worker then orders the runs that have come through different nodes.

use crate::queues::Ticket;
use crate::run::error::RunError;
use crate::service::Agents;
use astromesh_core::http::Body;
use astromesh_core::http::response::Response;
use astromesh_core::identity::session_owner::SessionOwner;
use http_body_util::BodyExt;
use hyper::HeaderMap;
use maia::Label;
use tokio::time::timeout;

/// Later runs of a session wait at this node until it is dropped.
pub(crate) type SessionTicket = Ticket<(Label, String)>;

/// Marks a run that goes to its worker at once, because its first node is about to leave the mesh.
#[derive(Clone, Copy, Debug)]
pub(crate) struct WaitsAtWorker;

impl Agents {
    /// Waits for the runs of the `session` that have come to this node before. `None` if the runs of the agent do not wait for each other.
    pub(super) async fn wait_for_session(
        &self,
        agent: &Label,
        session: &str,
        headers: &HeaderMap,
    ) -> Result<Option<SessionTicket>, Response> {
        let Some(limit) = self.session_wait(agent) else {
            return Ok(None);
        };
        let key = (
            agent.clone(),
            SessionOwner::of_run(headers).session_key(session),
        );
        let ticket = self.session_queues.enqueue(key);
        match timeout(limit, ticket.wait()).await {
            Ok(()) => Ok(Some(ticket)),
            Err(_) => Err(RunError::session_busy(limit).into_response()),
        }
    }
}

/// Keeps the `ticket` until the body of the `response` is dropped.
pub(super) fn hold(ticket: SessionTicket, response: Response) -> Response {
    response.map(|body| {
        Body::new(body.map_err(move |error| {
            let _ = &ticket;
            error
        }))
    })
}
