//! Host names for tests with real sockets. They hold for the whole process, and no name server is asked for them.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Mutex, PoisonError};

static HOSTS: Mutex<BTreeMap<String, Vec<IpAddr>>> = Mutex::new(BTreeMap::new());

/// Lets `name` resolve to `addresses` from now on.
pub fn set(name: &str, addresses: Vec<IpAddr>) {
    let mut hosts = HOSTS.lock().unwrap_or_else(PoisonError::into_inner);
    hosts.insert(name.to_owned(), addresses);
}

pub(crate) fn get(name: &str) -> Option<Vec<IpAddr>> {
    let hosts = HOSTS.lock().unwrap_or_else(PoisonError::into_inner);
    hosts.get(name).cloned()
}
