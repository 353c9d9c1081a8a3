//! The replicas of an agent's server: the containers or pods behind a host name with several private addresses, as a scaled service of
//! Compose or a headless Service of Kubernetes has.

use astromesh_core::http::allowed_hosts::is_public;
use astromesh_core::identity::session_id::hash;
use maia::{Host, Url};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;
use std::time::Duration;
use tokio::net::lookup_host;
use tokio::time::Instant;

/// The most replicas that a node checks.
const MAX_REPLICAS: usize = 256;

/// The healthy replicas, each with the time at which it last passed its check. If there are none, the server is called by its name.
#[derive(Debug, Default)]
pub(crate) struct Replicas(Mutex<BTreeMap<Url, Instant>>);

impl Replicas {
    pub(crate) fn addresses(&self) -> Vec<Url> {
        self.0.lock().keys().cloned().collect()
    }

    /// Replaces the replicas with those that have passed their check. A replica whose check says nothing, as that of a busy server does,
    /// stays for `max_silence` after the last check that it has passed.
    pub(crate) fn update(
        &self,
        checks: impl Iterator<Item = (Url, Option<bool>)>,
        max_silence: Duration,
    ) {
        let mut replicas = self.0.lock();
        let healthy = checks.filter_map(|(replica, has_passed)| {
            let passed_at = match has_passed {
                Some(true) => Instant::now(),
                Some(false) => return None,
                None => *replicas
                    .get(&replica)
                    .filter(|at| at.elapsed() < max_silence)?,
            };
            Some((replica, passed_at))
        });
        let healthy = healthy.collect();
        *replicas = healthy;
    }

    /// Takes the replicas of another agent with the same server and health check.
    pub(crate) fn copy_from(&self, other: &Self) {
        let replicas = other.0.lock().clone();
        *self.0.lock() = replicas;
    }

    /// Sends no more runs to `replica` until it passes a health check.
    pub(crate) fn remove(&self, replica: &Url) {
        self.0.lock().remove(replica);
    }

    /// The replica for a session, by rendezvous hashing. A server may keep the history in memory, so all nodes must choose the same one.
    pub(crate) fn choose(&self, session: &str) -> Option<Url> {
        let weight = |replica: &&Url| hash(replica.as_str(), hash(session, 0));
        self.0.lock().keys().max_by_key(weight).cloned()
    }
}

/// Looks up the replicas behind `server`. There are none if it is a single server.
pub(crate) async fn resolve(server: &Url) -> io::Result<Vec<Url>> {
    let Host::Name(name) = server.host() else {
        return Ok(Vec::new());
    };
    let found = lookup_host((&**name, 0)).await?;
    let addresses = replica_addresses(found.map(|address| address.ip()).collect());
    let url = |address| Url::from_parts(Host::Ip(address), server.port());
    Ok(addresses.into_iter().map(url).collect())
}

/// A server that has an address of each family, such as `localhost`, counts once. A public service balances its load itself.
fn replica_addresses(mut addresses: Vec<IpAddr>) -> Vec<IpAddr> {
    if addresses.iter().any(IpAddr::is_ipv4) {
        addresses.retain(IpAddr::is_ipv4);
    }
    addresses.sort_unstable();
    addresses.dedup();
    if addresses.len() < 2 || addresses.iter().copied().any(is_public) {
        return Vec::new();
    }
    addresses.truncate(MAX_REPLICAS);
    addresses
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_several_private_addresses_of_one_family_are_replicas() {
        let addresses = |text: &str| -> Vec<IpAddr> {
            let parse = |word: &str| word.parse().expect("an address");
            text.split_whitespace().map(parse).collect()
        };
        for (found, replicas) in [
            ("::1 127.0.0.1 127.0.0.1", ""),
            ("10.0.0.2", ""),
            ("104.18.0.1 104.18.0.2", ""),
            ("fd00::3 fd00::2 10.0.0.3 10.0.0.2", "10.0.0.2 10.0.0.3"),
            ("fd00::3 fd00::2", "fd00::2 fd00::3"),
        ] {
            assert_eq!(replica_addresses(addresses(found)), addresses(replicas));
        }
    }

    #[test]
    fn sessions_are_spread_evenly_and_move_only_from_a_removed_replica() {
        let urls =
            [2, 3, 4].map(|host| Url::new(&format!("http://10.0.0.{host}:9000")).expect("a URL"));
        let replicas = Replicas::default();
        replicas.update(
            urls.iter().map(|url| (url.clone(), Some(true))),
            Duration::ZERO,
        );
        let choices = || -> Vec<Url> {
            let choose = |session: u32| replicas.choose(&session.to_string()).expect("a replica");
            (0..900).map(choose).collect()
        };
        let before = choices();
        for url in &urls {
            let share = before.iter().filter(|chosen| *chosen == url).count();
            assert!((250..350).contains(&share), "{url}: {share} of 900");
        }
        replicas.remove(&urls[0]);
        for (before, after) in before.iter().zip(choices()) {
            assert_eq!(*before == after, *before != urls[0]);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_silent_replica_stays_only_for_a_while() {
        let url = Url::new("http://10.0.0.2:9000").expect("a URL");
        let (replicas, max_silence) = (Replicas::default(), Duration::from_secs(60));
        let stays = |has_passed| {
            replicas.update([(url.clone(), has_passed)].into_iter(), max_silence);
            replicas.choose("session").is_some()
        };
        assert!(!stays(None), "it has never passed");
        assert!(stays(Some(true)) && stays(None));
        tokio::time::advance(max_silence).await;
        assert!(!stays(None));
    }
}
