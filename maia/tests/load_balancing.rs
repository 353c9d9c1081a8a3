//! The choice of a member for a request, and the client that sends it.

mod balancer;
pub(crate) mod client;
mod fair_queueing;
mod faulty_replica;
mod own_gateway;
mod own_sender;
mod owners;
mod replicas;
mod scheduling;
mod selection;
mod shards;
