//! The addresses of the seeds. A seed can be a host name or a service, whose addresses can change while the node runs, so it
//! is resolved before the start and again from time to time.
//!
//! Each address of a name is a seed of its own, because the nodes behind it may not know each other yet. If a name cannot be
//! resolved, its last known addresses stay in use.

use crate::addresses::dns::{LookupError, NameServers};
use arc_swap::ArcSwap;
use astromesh_core::api::{SeedState, SeedStatus};
use astromesh_core::config::settings::{MeshSettings, Seed};
use maia::tokio::HttpTransport;
use maia::view::SeedView;
use maia::{Command, Handle, Host, NodeId, Url, may_be_called};
use parking_lot::Mutex;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

/// The most addresses used of one name. Each node chooses others, so that together they use all.
const MAX_ADDRESSES: usize = 16;

/// The most members with new addresses that are seeds, and for how long. One is enough to find all others.
const MAX_FOUND: usize = 8;
const FOUND_KEPT: Duration = Duration::from_secs(60);

/// A node that has joined resolves its seeds once in so many gossip rounds.
const ROUNDS: u32 = 10;

/// How long the start of a node waits for the names of its seeds.
const START_TIMEOUT: Duration = Duration::from_secs(2);

/// How long a new node waits for name servers that fail. A first node must start in the end.
const OUTAGE_TIMEOUT: Duration = Duration::from_secs(60);

/// Running lookups, each with the index of its seed.
type Lookups = JoinSet<(usize, Result<Vec<Url>, LookupError>)>;

/// The seeds of a node with their current addresses.
#[derive(Debug)]
pub struct Seeds {
    node: NodeId,
    name_servers: NameServers,
    resolved: ArcSwap<Vec<ResolvedSeed>>,
    /// Where members may be that had new addresses, and when they said so, the last one at the end.
    found: Mutex<Vec<(Url, Instant)>>,
    /// The addresses of the members from before the start.
    former: Vec<Url>,
    started: Instant,
}

/// One seed as configured, and its addresses.
#[derive(Clone, Debug, PartialEq)]
struct ResolvedSeed {
    seed: Seed,
    urls: Vec<Url>,
    /// Why the last lookup failed.
    error: Option<String>,
    /// Whether a name server has ever said who is there, or that nobody is.
    is_answered: bool,
}

impl Seeds {
    /// Resolves the seeds for the first time. Lookups that take long are left to [`watch`].
    pub(crate) async fn resolve(settings: &MeshSettings, node: NodeId, former: Vec<Url>) -> Self {
        let resolved = settings.configured_seeds().map(ResolvedSeed::new).collect();
        let seeds = Self {
            node,
            name_servers: NameServers::new(&settings.name_servers),
            resolved: ArcSwap::from_pointee(resolved),
            found: Mutex::default(),
            former,
            started: Instant::now(),
        };
        let mut lookups = Lookups::new();
        for (index, _) in seeds.names() {
            seeds.begin_lookup(&mut lookups, index, Duration::ZERO);
        }
        let all = async { while seeds.end_lookup(&mut lookups).await.is_some() {} };
        let _ = timeout(START_TIMEOUT, all).await;
        seeds
    }

    /// Returns the URLs of all seeds, and of the members from before the start.
    pub(crate) fn with_former(&self) -> Vec<Url> {
        [self.urls(), self.former.clone()].concat()
    }

    /// Returns whether the node still waits to hear if anybody is behind a name. Without former members, it knows nothing of a mesh
    /// that may be there, so it also waits while the name servers fail for a service. Host names do not count for that: Docker's name
    /// server fails for a container that is off.
    pub(crate) fn is_resolving(&self) -> bool {
        let resolved = self.resolved.load();
        let waits_for_servers = self.former.is_empty() && self.started.elapsed() < OUTAGE_TIMEOUT;
        resolved.iter().any(ResolvedSeed::is_resolving)
            || waits_for_servers && resolved.iter().any(ResolvedSeed::is_unanswered_service)
    }

    /// Returns the URLs of all seeds.
    pub(crate) fn urls(&self) -> Vec<Url> {
        let resolved = self.resolved.load();
        let configured = resolved.iter().flat_map(|one| one.urls.clone());
        let found = self.found.lock();
        let found = found.iter().map(|(url, _)| url.clone());
        configured.chain(found).collect()
    }

    /// Adds a place where a member may be, for a minute. Returns false if it is a seed already.
    pub(crate) fn add_found(&self, url: &Url) -> bool {
        let is_new = !self.urls().contains(url);
        if is_new {
            let mut found = self.found.lock();
            found.push((url.clone(), Instant::now()));
            if found.len() > MAX_FOUND {
                found.remove(0);
            }
        }
        is_new
    }

    /// Removes the places that were found some time ago. A member there has joined by now. Returns whether there were any.
    pub(crate) fn forget_found(&self) -> bool {
        let mut found = self.found.lock();
        let before = found.len();
        found.retain(|(_, at)| at.elapsed() < FOUND_KEPT);
        found.len() < before
    }

    /// Returns whether any seed is a name, whose addresses can change.
    pub(crate) fn may_change(&self) -> bool {
        self.resolved.load().iter().any(ResolvedSeed::is_name)
    }

    /// Returns the state of each seed and of each former member. `attempts` are the node's attempts to join through their addresses.
    pub fn status(&self, attempts: &[SeedView]) -> Vec<SeedStatus> {
        let (resolved, urls) = (self.resolved.load(), self.urls());
        let former = attempts
            .iter()
            .filter(|attempt| !urls.contains(&attempt.url));
        let former = former.map(|attempt| ResolvedSeed {
            seed: Seed::Place(attempt.url.clone()),
            urls: vec![attempt.url.clone()],
            error: None,
            is_answered: true,
        });
        let all = resolved.iter().cloned().chain(former);
        all.map(|one| one.status(attempts)).collect()
    }

    /// Returns the index of each seed that is a name, and whether it has never been resolved.
    fn names(&self) -> Vec<(usize, bool)> {
        let resolved = self.resolved.load();
        let names = resolved.iter().enumerate().filter(|(_, one)| one.is_name());
        names
            .map(|(index, one)| (index, one.is_resolving()))
            .collect()
    }

    /// Resolves the seed with this index after `pause`.
    fn begin_lookup(&self, lookups: &mut Lookups, index: usize, pause: Duration) {
        let seed = self.resolved.load()[index].seed.clone();
        let (servers, node) = (self.name_servers.clone(), self.node.clone());
        lookups.spawn(async move {
            sleep(pause).await;
            (index, lookup(&servers, &seed, &node).await)
        });
    }

    /// Waits for the next of `lookups`. Returns the index of its seed, and whether the addresses have changed.
    async fn end_lookup(&self, lookups: &mut Lookups) -> Option<(usize, bool)> {
        let (index, answer) = lookups.join_next().await?.ok()?;
        let before = self.resolved.load_full();
        let mut now = Vec::clone(&before);
        now[index].update(answer, &self.name_servers);
        let has_changed = now[index].urls != before[index].urls;
        self.resolved.store(Arc::new(now));
        Some((index, has_changed))
    }
}

impl ResolvedSeed {
    fn new(seed: &Seed) -> Self {
        Self {
            urls: match seed {
                Seed::Place(url) if is_address(url) => vec![url.clone()],
                _ => Vec::new(),
            },
            seed: seed.clone(),
            error: None,
            is_answered: false,
        }
    }

    fn is_resolving(&self) -> bool {
        self.urls.is_empty() && self.error.is_none()
    }

    fn is_unanswered_service(&self) -> bool {
        matches!(self.seed, Seed::Service(_)) && !self.is_answered
    }

    fn is_name(&self) -> bool {
        !matches!(&self.seed, Seed::Place(url) if is_address(url))
    }

    fn update(&mut self, answer: Result<Vec<Url>, LookupError>, servers: &NameServers) {
        let seed = &self.seed;
        self.is_answered |= !answer.as_ref().is_err_and(|error| error.is_outage);
        match answer.map_err(|error| error.reason) {
            Ok(urls) => {
                let is_as_configured =
                    matches!((seed, &urls[..]), (Seed::Place(seed), [url]) if seed == url);
                if urls != self.urls && !is_as_configured {
                    let listed: Vec<&str> = urls.iter().map(Url::as_str).collect();
                    log::info!("seed {seed} resolves to {}", listed.join(", "));
                }
                (self.urls, self.error) = (urls, None);
            }
            Err(why) => {
                if self.error.as_ref() != Some(&why) {
                    log::warn!("cannot resolve seed {seed}: {why}; trying again");
                }
                self.error = Some(why);
                // The transport resolves the name for each connection, and may succeed sooner.
                if let (Seed::Place(url), NameServers::System, []) = (seed, servers, &self.urls[..])
                {
                    self.urls = vec![url.clone()];
                }
            }
        }
    }

    fn status(&self, attempts: &[SeedView]) -> SeedStatus {
        // The node does not try to join through an address that is its own.
        let attempts = attempts
            .iter()
            .filter(|attempt| self.urls.contains(&attempt.url));
        let attempts: Vec<&SeedView> = attempts.collect();
        let is_as_configured = |url: &Url| matches!(&self.seed, Seed::Place(seed) if seed == url);
        let failures = attempts
            .iter()
            .filter_map(|attempt| match &attempt.outcome {
                Some(Err(why)) if is_as_configured(&attempt.url) => Some(why.clone()),
                Some(Err(why)) => Some(format!("{}: {why}", attempt.url)),
                _ => None,
            });
        let unresolved = self.error.iter().filter(|_| attempts.is_empty());
        let unresolved = unresolved.map(|why| format!("cannot be resolved: {why}"));
        let failures: Vec<String> = failures.chain(unresolved).collect();
        let has_joined = attempts
            .iter()
            .any(|attempt| attempt.outcome == Some(Ok(())));
        let status = if has_joined {
            SeedState::Joined
        } else if !self.urls.is_empty() && attempts.is_empty() {
            SeedState::Itself
        } else if !failures.is_empty() && failures.len() >= attempts.len() {
            SeedState::Failing
        } else {
            SeedState::Trying
        };
        let others = self.urls.iter().filter(|url| !is_as_configured(url));
        SeedStatus {
            url: self.seed.to_string(),
            reason: (status == SeedState::Failing).then(|| failures.join("; ")),
            status,
            addresses: others.map(ToString::to_string).collect(),
        }
    }
}

/// Resolves the seeds for as long as it is polled, and reports changes to the node and its transport.
pub(crate) async fn watch(
    seeds: Arc<Seeds>,
    round: Duration,
    transport: HttpTransport,
    node: Handle,
) {
    // Two attempts to join are at least half a round apart.
    let pause = || {
        if node.view().joined {
            round * ROUNDS
        } else {
            round / 2
        }
    };
    // A node is not ready before its first list, and a name may never get an address. `Seeds::is_resolving` covers the first lookups.
    node.tell(Command::Seeds(seeds.urls()));
    // Each name has its own rhythm, so that a slow one does not delay the others.
    let mut lookups = Lookups::new();
    for (index, is_resolving) in seeds.names() {
        let pause = if is_resolving {
            Duration::ZERO
        } else {
            pause()
        };
        seeds.begin_lookup(&mut lookups, index, pause);
    }
    while let Some((index, has_changed)) = seeds.end_lookup(&mut lookups).await {
        if has_changed {
            transport.set_seeds(seeds.with_former());
            node.tell(Command::Seeds(seeds.urls()));
        }
        seeds.begin_lookup(&mut lookups, index, pause());
    }
}

/// Returns the URLs of a seed, sorted, and at most [`MAX_ADDRESSES`].
async fn lookup(
    servers: &NameServers,
    seed: &Seed,
    node: &NodeId,
) -> Result<Vec<Url>, LookupError> {
    let found: Vec<SocketAddr> = match seed {
        Seed::Service(service) => {
            servers
                .service(service, |targets| choose(targets, node))
                .await?
        }
        Seed::Place(url) => {
            let ips = match url.host() {
                Host::Name(name) => servers.host(name).await?,
                Host::Ip(ip) => vec![*ip],
            };
            let with_port = |ip: IpAddr| SocketAddr::new(ip, url.port());
            ips.into_iter().map(with_port).collect()
        }
    };
    // The operator configured the name, not the addresses that a name server returns for it.
    let allowed = found
        .into_iter()
        .filter(|address| may_be_called(address.ip(), true));
    let urls = allowed.map(|at| Url::from_parts(Host::Ip(at.ip().to_canonical()), at.port()));
    let mut urls: Vec<Url> = urls.collect();
    match (seed, servers) {
        // The transport resolves the name again for each connection.
        (Seed::Place(url), NameServers::System) if urls.len() == 1 => return Ok(vec![url.clone()]),
        _ if urls.is_empty() => {
            return Err(LookupError::new("it has no address that may be called"));
        }
        _ => {}
    }
    choose(&mut urls, node);
    urls.sort();
    urls.dedup();
    Ok(urls)
}

/// Keeps at most [`MAX_ADDRESSES`] items, chosen at random but always the same for one node.
fn choose<T: Hash>(items: &mut Vec<T>, node: &NodeId) {
    if items.len() > MAX_ADDRESSES {
        items.sort_by_cached_key(|item| {
            let mut hasher = DefaultHasher::new();
            (node.as_str(), item).hash(&mut hasher);
            hasher.finish()
        });
        items.truncate(MAX_ADDRESSES);
    }
}

fn is_address(url: &Url) -> bool {
    matches!(url.host(), Host::Ip(_))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nodes_choose_different_addresses_of_many() {
        let chosen = |node: &str| {
            let mut items: Vec<u32> = (0..100).collect();
            choose(&mut items, &NodeId::new(node).expect("a plain id"));
            items
        };
        assert_eq!(chosen("ana").len(), MAX_ADDRESSES);
        assert_eq!(chosen("ana"), chosen("ana"));
        assert_ne!(chosen("ana"), chosen("bob"));
    }

    #[test]
    fn few_places_of_members_are_seeds_at_a_time() {
        let seeds = Seeds {
            node: NodeId::new("ana").expect("a plain id"),
            name_servers: NameServers::System,
            resolved: ArcSwap::default(),
            found: Mutex::default(),
            former: Vec::new(),
            started: Instant::now(),
        };
        let url = |n: usize| Url::new(&format!("http://192.168.178.{n}:8000")).expect("a URL");
        for n in 1..=100 {
            assert!(seeds.add_found(&url(n)));
            assert!(!seeds.add_found(&url(n)));
        }
        assert_eq!(seeds.urls().len(), MAX_FOUND);
        assert!(seeds.urls().contains(&url(100)) && !seeds.forget_found());
    }
}
