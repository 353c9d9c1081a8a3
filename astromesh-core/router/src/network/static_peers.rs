//! Static peers, for nodes without a mesh: listed in the settings, and tried from the fewest requests in flight. Which of them has
//! the target is known only when it answers.

use astromesh_core::config::settings::{Service, Settings, StaticPeer};
use astromesh_core::http::{Pool, PoolSettings, Reach};
use maia::selector::{Candidate, Candidates, LoadTracker, RequestInfo, RoutingTable, Selector};
use maia::tokio::Tls;
use maia::view::Capability;
use maia::{Identity, Membership, NodeId, Rng, StaticMembership, Url};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

/// The static peers that have each service.
#[derive(Debug)]
pub(crate) struct StaticPeers {
    by_service: BTreeMap<Service, Candidates>,
    connections: Pool,
    plain_connections: Pool,
    /// The peers that are called without TLS.
    plain: BTreeSet<Url>,
    requests: AtomicUsize,
}

impl StaticPeers {
    pub(crate) fn new(settings: &Settings, loads: &Arc<LoadTracker>, key: Option<Tls>) -> Self {
        let peers = &settings.peers;
        let identity = |(number, peer): (usize, &StaticPeer)| {
            let services = Service::ALL.into_iter();
            let services = services.filter(|service| peer.services.contains(service));
            // The settings give them no ids.
            let id = NodeId::new(&format!("static-peer-{number:05}"));
            let id = id.expect("it is short and plain");
            Identity {
                services: services.map(Service::label).collect(),
                ..Identity::new(id, peer.name.clone(), peer.url.clone())
            }
        };
        let table = RoutingTable::new(Arc::clone(loads));
        table.update(&StaticMembership::new(peers.iter().enumerate().map(identity)).view());
        let candidates = |service: Service| {
            let label = service.label();
            (service, table.candidates(Capability::Service(&label)))
        };
        // The operator configured the addresses.
        let pool = |key| {
            Pool::new(PoolSettings::for_nodes(
                Reach::Anywhere,
                key,
                settings.limits.idle_timeout,
            ))
        };
        let plain = peers.iter().filter(|peer| peer.plain);
        Self {
            by_service: Service::ALL.into_iter().map(candidates).collect(),
            connections: pool(key),
            plain_connections: pool(None),
            plain: plain.map(|peer| peer.url.clone()).collect(),
            requests: AtomicUsize::new(0),
        }
    }

    pub(crate) fn connections(&self, url: &Url) -> &Pool {
        match self.plain.contains(url) {
            true => &self.plain_connections,
            false => &self.connections,
        }
    }

    /// Returns the peers with this service.
    pub(crate) fn with(&self, service: Service) -> Candidates {
        let peers = self.by_service.get(&service);
        peers.cloned().unwrap_or_default()
    }

    /// Counts a request, so that the next one goes to the next peer.
    pub(crate) fn next_turn(&self) -> usize {
        self.requests.fetch_add(1, Ordering::Relaxed)
    }

    /// Returns all peers.
    pub(crate) fn all(&self) -> impl Iterator<Item = Candidate<'_>> {
        let peers = self.by_service.values().flat_map(Candidates::iter);
        let peers = peers.map(|peer| (peer.id().clone(), peer));
        peers.collect::<BTreeMap<_, _>>().into_values()
    }

    /// Returns the peer with this id.
    pub(crate) fn get(&self, id: &NodeId) -> Option<Candidate<'_>> {
        let mut peers = self.by_service.values().flat_map(Candidates::iter);
        peers.find(|peer| peer.id() == id)
    }
}

/// Chooses the peer with the fewest requests in flight. If there are several, they take turns. The [`Candidate::turn`] of a peer
/// comes before its load.
#[derive(Clone, Copy, Debug)]
pub(crate) struct TakeTurns(pub(crate) usize);

impl Selector for TakeTurns {
    fn select<'a>(
        &self,
        _: &RequestInfo<'_>,
        available: &[Candidate<'a>],
        _: &mut Rng,
    ) -> Option<Candidate<'a>> {
        // Other threads change the load meanwhile, so it is read once for each peer.
        let ranked = available
            .iter()
            .map(|peer| ((peer.turn(), peer.load.in_flight()), *peer));
        let ranked: Vec<_> = ranked.collect();
        let lowest = ranked.iter().map(|(rank, _)| *rank).min()?;
        let best = || ranked.iter().filter(|(rank, _)| *rank == lowest);
        best().nth(self.0 % best().count()).map(|(_, peer)| *peer)
    }

    fn follows_key(&self) -> bool {
        false
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use maia::view::{Member, View};
    use std::sync::atomic::AtomicBool;
    use std::thread;

    fn peers(names: &[&str]) -> Candidates {
        let member = |name: &&str| {
            let url = format!("http://{name}:8000").parse().expect("a URL");
            let id = name.parse().expect("a plain id");
            Member::new(Identity {
                services: vec![Service::Agents.label()],
                ..Identity::new(id, name.parse().expect("a plain name"), url)
            })
        };
        let table = RoutingTable::default();
        table.update(&Arc::new(View {
            members: names.iter().map(member).collect(),
            ..View::default()
        }));
        table.candidates(Capability::Service(&Service::Agents.label()))
    }

    fn next(peers: &Candidates, turn: usize) -> Option<String> {
        let (request, mut rng) = (RequestInfo::default(), Rng::from_seed(1));
        let chosen = TakeTurns(turn).select(&request, &peers.available(|_| true), &mut rng)?;
        Some(chosen.name().to_string())
    }

    #[test]
    fn a_peer_is_chosen_while_other_threads_change_the_loads() {
        let (peers, is_over) = (peers(&["ana", "bob"]), AtomicBool::new(false));
        thread::scope(|scope| {
            for peer in peers.iter() {
                let is_over = &is_over;
                scope.spawn(move || {
                    while !is_over.load(Ordering::Relaxed) {
                        drop([peer.load.begin(), peer.load.begin(), peer.load.begin()]);
                    }
                });
            }
            let choices = (0..100_000).filter_map(|turn| next(&peers, turn)).count();
            is_over.store(true, Ordering::Relaxed);
            assert_eq!(choices, 100_000);
        });
    }

    #[test]
    fn idle_peers_take_turns() {
        let peers = peers(&["ana", "bob", "eve"]);
        let chosen = |turn| next(&peers, turn).expect("there are three");
        assert_eq!([0, 1, 2, 3].map(chosen), ["ana", "bob", "eve", "ana"]);
        let _busy = peers.iter().next().expect("ana").load.begin();
        assert_eq!([0, 1, 2, 3].map(chosen), ["bob", "eve", "bob", "eve"]);
        assert!(next(&Candidates::default(), 0).is_none());
    }
}
