//! Keys, forged messages, and limits on what other nodes can use.

mod bounds;
mod forged;
mod forged_leaves;
mod key;
mod shared_port;
mod stored_keys;
mod vouched;
