//! Whom a request belongs to: its client, its session, and the owner of that session.

pub mod client_name;
pub mod machine;
pub mod session_id;
pub mod session_owner;
