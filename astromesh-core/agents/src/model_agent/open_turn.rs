//! [`OpenTurn`]: a run that may have acted is in its session however it ends, so the model does not repeat its calls at the next question.

use crate::model_agent::tool_loop::ToolLoop;
use crate::run::error::RunError;
use crate::sessions::memory::{AgentMemory, StoredSession, removal};
use crate::sessions::turn_list::Turn;
use serde_json::Value;
use std::sync::Arc;
use tokio::runtime::Handle;

/// The loop of a run, and the session that gets its turn. Dropping it cancels the run.
pub(super) struct OpenTurn<'a> {
    pub(super) tool_loop: ToolLoop<'a>,
    pub(super) memory: &'a Arc<AgentMemory>,
    /// `None` for a chat, and when the turn is stored.
    pub(super) session: Option<StoredSession>,
}

impl OpenTurn<'_> {
    /// Stores the turn of an answered run. Returns a step for each thing that exceeds the limits of the session.
    pub(super) async fn finish(
        &mut self,
        turn: Turn,
        removed_turns: usize,
    ) -> Result<Vec<Value>, RunError> {
        if let Some(session) = &mut self.session {
            session.mark_incomplete(self.tool_loop.incomplete_reason);
        }
        self.store(turn, removed_turns).await
    }

    /// Ends a run without an answer.
    pub(super) async fn fail(&mut self, error: RunError) -> RunError {
        if let Some(turn) = self.failed_turn() {
            let stored = self.store(turn, 0).await;
            for step in stored.unwrap_or_else(|error| vec![removal(1, &error.detail)]) {
                self.tool_loop.add_step(step);
            }
        }
        self.tool_loop.fail(error)
    }

    /// The turn for the session, if the run may have acted.
    fn failed_turn(&mut self) -> Option<Turn> {
        let session = self
            .session
            .as_mut()
            .filter(|_| self.tool_loop.forbids_retry())?;
        session.mark_failed();
        Some(self.tool_loop.failed_turn())
    }

    async fn store(&mut self, turn: Turn, removed_turns: usize) -> Result<Vec<Value>, RunError> {
        let Some(session) = self.session.take() else {
            return Ok(Vec::new());
        };
        let memory = Arc::clone(self.memory);
        let stored = async move { memory.append(session, turn, removed_turns).await };
        if !self.tool_loop.forbids_retry() {
            return stored.await;
        }
        // The client may leave meanwhile.
        let stored = tokio::spawn(stored).await;
        stored.unwrap_or_else(|_| Err(RunError::bad_gateway("the node stops")))
    }
}

impl Drop for OpenTurn<'_> {
    fn drop(&mut self) {
        // A client that has left never learns the id of a new session.
        if !self.session.as_ref().is_some_and(StoredSession::is_named) {
            return;
        }
        self.tool_loop.end_calls();
        if let (Some(turn), Some(session), Ok(runtime)) = (
            self.failed_turn(),
            self.session.take(),
            Handle::try_current(),
        ) {
            let memory = Arc::clone(self.memory);
            runtime.spawn(async move { memory.append(session, turn, 0).await });
        }
    }
}
