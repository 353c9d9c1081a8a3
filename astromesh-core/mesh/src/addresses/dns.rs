//! Resolves host names and services (SRV records) to addresses. Nothing is cached: the caller wants the current answer.

use astromesh_core::config::settings::ServiceName;
use hickory_resolver::config::{ConnectionConfig, NameServerConfig, ResolverConfig};
use hickory_resolver::net::NetError;
use hickory_resolver::net::runtime::TokioRuntimeProvider;
use hickory_resolver::proto::rr::{RData, RecordType};
use hickory_resolver::{Resolver, TokioResolver};
use maia::tokio::dns;
use std::fmt::Display;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};

/// How long a lookup may take.
#[derive(Clone, Copy, Debug)]
struct Timeouts {
    /// For one name server, before the next is asked.
    server: Duration,
    /// With all servers and retries.
    all: Duration,
}

/// The first attempt soon skips a name server that is off. The second one waits for a server that is slow.
const FIRST: Timeouts = Timeouts {
    server: Duration::from_millis(900),
    all: Duration::from_secs(2),
};
const SECOND: Timeouts = Timeouts {
    server: Duration::from_secs(10),
    all: Duration::from_secs(12),
};

/// Why a name has no addresses.
#[derive(Debug)]
pub(crate) struct LookupError {
    pub(crate) reason: String,
    /// Whether the name servers have failed, so that the name may well exist.
    pub(crate) is_outage: bool,
}

impl LookupError {
    /// An error that does not come from failing name servers, as far as is known.
    pub(crate) fn new(reason: impl Display) -> Self {
        Self {
            reason: reason.to_string(),
            is_outage: false,
        }
    }

    fn outage(reason: impl Display) -> Self {
        Self {
            is_outage: true,
            ..Self::new(reason)
        }
    }
}

impl From<NetError> for LookupError {
    fn from(error: NetError) -> Self {
        if error.is_nx_domain() {
            Self::new("there is no such name")
        } else if error.is_no_records_found() {
            Self::new("the name has no such records")
        } else {
            Self::outage(error)
        }
    }
}

/// Which name servers to ask.
#[derive(Clone, Debug)]
pub(crate) enum NameServers {
    /// Host names are resolved by the system, which also reads `/etc/hosts`; services by the servers of `resolv.conf`.
    System,
    /// These servers resolve everything.
    Listed(Vec<SocketAddr>),
}

impl NameServers {
    pub(crate) fn new(servers: &[SocketAddr]) -> Self {
        match servers {
            [] => Self::System,
            some => Self::Listed(some.to_vec()),
        }
    }

    /// Returns the addresses of a host: at least one.
    pub(crate) async fn host(&self, name: &str) -> Result<Vec<IpAddr>, LookupError> {
        match self {
            Self::System => dns::refresh(name).await.map_err(LookupError::new),
            Self::Listed(_) => self.lookup_ip(name).await,
        }
    }

    /// Returns the addresses of a service: at least one. Priorities and weights are ignored, because a node wants to find all
    /// others. `choose` reduces the targets, which can be many, before their hosts are resolved. A host that cannot be
    /// resolved is skipped.
    pub(crate) async fn service(
        &self,
        service: &ServiceName,
        choose: impl FnOnce(&mut Vec<(String, u16)>),
    ) -> Result<Vec<SocketAddr>, LookupError> {
        let lookup = |resolver: TokioResolver| async move {
            resolver.lookup(service.as_str(), RecordType::SRV).await
        };
        let found = self.ask(lookup).await?;
        let targets = found
            .answers()
            .iter()
            .filter_map(|record| match &record.data {
                RData::SRV(srv) if srv.port > 0 && !srv.target.is_root() => {
                    Some((srv.target.to_ascii(), srv.port))
                }
                _ => None,
            });
        let mut targets = targets.collect();
        choose(&mut targets);
        let mut lookups = JoinSet::new();
        for (host, port) in targets {
            let servers = self.clone();
            lookups.spawn(async move {
                let found = servers.lookup_ip(&host).await;
                let found = found.map_err(|error| LookupError {
                    reason: format!("{host}: {}", error.reason),
                    ..error
                })?;
                Ok(found
                    .into_iter()
                    .map(|ip| SocketAddr::new(ip, port))
                    .collect::<Vec<_>>())
            });
        }
        let mut addresses = Vec::new();
        let mut failure = LookupError::new("its records name no host and port");
        for found in lookups.join_all().await {
            match found {
                Ok(found) => addresses.extend(found),
                Err(why) => failure = why,
            }
        }
        if addresses.is_empty() {
            Err(failure)
        } else {
            Ok(addresses)
        }
    }

    async fn lookup_ip(&self, host: &str) -> Result<Vec<IpAddr>, LookupError> {
        let lookup = |resolver: TokioResolver| async move { resolver.lookup_ip(host).await };
        Ok(self.ask(lookup).await?.iter().collect())
    }

    /// Runs `lookup`, and once more with longer timeouts if it has failed after a server was late.
    async fn ask<T, F>(&self, lookup: impl Fn(TokioResolver) -> F) -> Result<T, LookupError>
    where
        F: Future<Output = Result<T, NetError>>,
    {
        let begun = Instant::now();
        match timeout(FIRST.all, lookup(self.resolver(FIRST.server)?)).await {
            Ok(Ok(found)) => return Ok(found),
            Ok(Err(error)) if error.is_no_records_found() || begun.elapsed() < FIRST.server => {
                return Err(error.into());
            }
            Ok(Err(_)) | Err(_) => {}
        }
        match timeout(SECOND.all, lookup(self.resolver(SECOND.server)?)).await {
            Ok(found) => Ok(found?),
            Err(_) => Err(LookupError::outage(format!(
                "no answer within {:?}",
                SECOND.all
            ))),
        }
    }

    fn resolver(&self, server_timeout: Duration) -> Result<TokioResolver, LookupError> {
        let builder = match self {
            Self::System => Resolver::builder_tokio(),
            Self::Listed(servers) => {
                let servers = servers.iter().map(|address| server(*address)).collect();
                let config = ResolverConfig::from_name_servers(servers);
                Ok(Resolver::builder_with_config(
                    config,
                    TokioRuntimeProvider::default(),
                ))
            }
        };
        let mut builder = builder
            .map_err(|error| LookupError::new(format!("no name server is known: {error}")))?;
        let options = builder.options_mut();
        options.cache_size = 0;
        options.timeout = server_timeout;
        builder.build().map_err(LookupError::new)
    }
}

fn server(address: SocketAddr) -> NameServerConfig {
    let connections = [ConnectionConfig::udp(), ConnectionConfig::tcp()];
    let connections = connections.map(|mut connection| {
        connection.port = address.port();
        connection
    });
    NameServerConfig::new(address.ip(), true, connections.into())
}
