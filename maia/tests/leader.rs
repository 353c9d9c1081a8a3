//! Leader election, leases, and the task of the leader.

mod candidates;
mod election;
mod expected_nodes;
mod failover;
mod lead;
mod leases;
mod pauses;
mod rollouts;
mod small_networks;
mod sticky;
