//! Agents, their servers, their sessions and their tools.

mod acting_once;
mod answers;
pub(crate) mod channels;
mod chat_history;
mod conversations;
mod health_checks;
mod https;
mod key_order;
mod llm;
mod long_questions;
mod mcp;
mod mcp_keep_alive;
mod message_order;
mod message_recovery;
mod model_runs;
mod offer;
mod outcomes;
mod pictures;
mod protocol;
mod run_order;
mod running;
mod session_stores;
mod sessions;
mod shared_sessions;
mod slow_agents;
mod tool_servers;
mod waiting_answers;
