//! Waits until nothing is routed any more, so that a node can leave without losing a request.

use crate::{Router, json_post};
use astromesh_core::api::{DrainConfirmation, DrainQuestion};
use astromesh_core::http::{full, read_bounded};
use astromesh_core::text::excerpt;
use astromesh_mesh::Phase;
use futures_util::{StreamExt, stream};
use maia::NodeId;
use maia::view::{Member, Status};
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout, timeout_at};

/// Where a node that is about to leave asks a member whether requests may still come from it.
pub const CONFIRM_DRAIN_PATH: &str = "/v1/mesh/confirm-drain";

/// After this time a silent member is asked again. It is less than the connect timeout, so that silence does not become an error.
const QUESTION_TIMEOUT: Duration = Duration::from_secs(3);

const QUESTION_INTERVAL: Duration = Duration::from_millis(100);

const MEMBERS_AT_ONCE: usize = 64;

const MAX_ANSWER_BYTES: usize = 4_096;

impl Router {
    /// Waits until no request is in flight, `is_idle` returns true, and no other node has forwarded a request for `quiet`. Gives
    /// up after `limit`.
    pub async fn wait_until_idle(
        &self,
        quiet: Duration,
        limit: Duration,
        is_idle: impl Fn() -> bool,
    ) {
        let start = Instant::now();
        let is_quiet = || {
            start.elapsed() >= quiet
                && self.context.lifecycle.since_forwarded() >= quiet
                && is_idle()
        };
        let idle = async {
            while self.context.loads.total() > 0 || !is_quiet() {
                sleep(Duration::from_millis(10)).await;
            }
        };
        if timeout(limit, idle).await.is_err() {
            let left = self.context.loads.total();
            log::warn!("{left} requests did not finish within {limit:?}");
        }
    }

    /// Waits until each alive member has confirmed that no request comes from it any more. Silence does not show that: a request
    /// may be on a link that pauses. Gives up after `limit`, or after the mesh's `failure_timeout`.
    pub async fn wait_for_drain_confirmations(&self, limit: Duration) {
        let Some(mesh) = &self.context.mesh else {
            return;
        };
        let limit = limit.min(mesh.config.failure_timeout);
        if limit.is_zero() {
            return;
        }
        let view = mesh.view();
        let others = view.members.iter().filter(|member| !member.is_local);
        let mut awaited: BTreeSet<_> = others.map(|member| member.id().clone()).collect();
        let mut finished = stream::iter(awaited.clone())
            .map(|id| async move {
                self.wait_for_drain_confirmation(&id).await;
                id
            })
            .buffer_unordered(MEMBERS_AT_ONCE);
        let deadline = Instant::now() + limit;
        while let Ok(Some(id)) = timeout_at(deadline, finished.next()).await {
            awaited.remove(&id);
        }
        if !awaited.is_empty() {
            let members = awaited.iter().filter_map(|id| view.member(id));
            let names: Vec<_> = members.map(|member| member.name().to_string()).collect();
            log::warn!(
                "{} did not confirm within {limit:.1?} that no more requests will come; leaving anyway",
                excerpt(&names.join(", "))
            );
        }
    }

    async fn wait_for_drain_confirmation(&self, id: &NodeId) {
        while let Some(member) = self.member(id)
            && member.status == Status::Alive
        {
            match timeout(QUESTION_TIMEOUT, self.ask_to_confirm_drain(&member)).await {
                Ok(Some(true) | None) => return,
                Ok(Some(false)) | Err(_) => sleep(QUESTION_INTERVAL).await,
            }
        }
    }

    /// `None` if the member cannot say: its process has ended, or its release lacks the route.
    async fn ask_to_confirm_drain(&self, member: &Member) -> Option<bool> {
        let mesh = self.context.mesh.as_ref()?;
        if member.confirmed && !mesh.node.verify(member.id()).await {
            // A probe also fails on a link that pauses. Only a connection that fails shows that the process has ended.
            mesh.members.open_connection(member.url()).await.ok()?;
            return Some(false);
        }
        let question = DrainQuestion {
            node_id: self.context.node.id.to_string(),
        };
        let request = json_post(CONFIRM_DRAIN_PATH, &question).map(full);
        let response = self.send(member, request).await.ok()?;
        let body = read_bounded(response.into_body(), MAX_ANSWER_BYTES)
            .await
            .ok()?;
        let answer: DrainConfirmation = serde_json::from_slice(&body).ok()?;
        Some(answer.confirmed)
    }

    /// Answers a node that is about to leave.
    pub fn confirm_drain(&self, question: &DrainQuestion) -> DrainConfirmation {
        let id = question.node_id.parse().ok();
        let confirmed = match id.and_then(|id| self.member(&id)) {
            Some(member) => {
                let has_left = self.context.lifecycle.phase() == Phase::Left;
                let in_flight = self.context.loads.member(member.id()).from_here();
                // After leaving, this node forwards nothing new, and would never learn of the drain.
                in_flight == 0 && (member.is_draining() || has_left)
            }
            None => true,
        };
        DrainConfirmation { confirmed }
    }
}
