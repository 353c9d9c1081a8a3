//! Requests from other members: the server, its concurrency limit, and its graceful shutdown.

pub(super) mod limited_service;
pub(super) mod server;
pub(super) mod server_runtimes;
pub(super) mod shared_listener;
pub(super) mod shutdown;
pub(super) mod signal;
