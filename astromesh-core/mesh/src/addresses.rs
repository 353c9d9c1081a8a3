//! The address of this node, those of its seeds, and whether they work.

pub(crate) mod advertised_url;
pub(crate) mod dns;
pub(crate) mod find_members;
pub(crate) mod newcomers;
pub(crate) mod own_networks;
pub(crate) mod reachability;
pub(crate) mod same_address;
pub(crate) mod seeds;
