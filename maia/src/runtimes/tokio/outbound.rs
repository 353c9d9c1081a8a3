//! Requests of the program to other members: the client, its connections, retries and health reports.

mod breaker;
pub(super) mod client;
pub(super) mod connection_pool;
pub(super) mod member_body;
pub(super) mod member_end;
pub(super) mod recipient;
pub(super) mod reserved_slot;
pub(super) mod response_report;
pub(super) mod retry_budget;
pub(super) mod send_error;
pub(super) mod sender;
pub(super) mod verdict;
mod window_counter;
