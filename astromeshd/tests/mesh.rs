//! Membership and keys, and the way of a request between nodes that fail.

mod calls;
mod crashes;
mod deaths;
mod ejections;
mod expected_nodes;
mod failure_detection;
mod former_members;
mod invitations;
pub(crate) mod key;
mod last_seen;
mod lost_nodes;
mod members;
mod membership;
mod older;
mod older_node;
mod outcomes;
mod own_mesh;
mod peers;
mod plain_proxy;
mod removal;
mod replica_health;
mod seeds;
mod seeds_file;
mod sleep;
mod slow_connections;
mod slow_networks;
