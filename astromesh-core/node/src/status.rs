//! What operators and other nodes can observe: health, metrics, events, servers, usage and the web page.

pub(crate) mod events;
pub(crate) mod health;
pub(crate) mod health_events;
pub(crate) mod metrics;
pub(crate) mod page;
pub(crate) mod recent_load;
pub(crate) mod requests;
pub(crate) mod servers;
pub(crate) mod services;
pub(crate) mod targets;
pub(crate) mod usage;
pub(crate) mod warnings;
