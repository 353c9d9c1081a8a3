//! Chooses among the model servers of this node, and the built-in `echo`. `dispatch` is the loop that tries them.

pub(crate) mod alternatives;
pub(crate) mod dispatch;
pub(crate) mod echo;
pub(crate) mod failed_attempts;
pub(crate) mod offers;
pub(crate) mod selection;
pub(crate) mod sets;
mod slot_wait;

use crate::choosing_servers::selection::Servers;
use crate::formats::names::ECHO;
use crate::formats::names::{self, NameMatch};
use crate::formats::request::Wanted;
use crate::health::breaker::circuit::Availability;
use crate::health::breaker::event::Event;
use crate::ranking::vectors::VectorSources;
use crate::ranking::{NodeRank, ServerRank, SlotWeight, context_window, order};
use crate::sending::{Provider, trace_names};
use crate::server::catalog::model_list::{LastNames, RETRY_INTERVAL, TTL, model};
use crate::server::endpoint::client::ProviderClient;
use crate::server::endpoint::own_mesh::OwnMesh;
use crate::{Halt, ModelRequest};
use astromesh_core::api::{ModelServer, ProviderStatus, StoppedServer};
use astromesh_core::config::settings::{self, HttpLimits, Service, Settings};
use astromesh_core::identity::client_name::ClientName;
use astromesh_core::identity::session_id;
use astromesh_telemetry::replica_log::ReplicaLog;
use maia::NodeId;
use maia::selector::{Candidate, Changes};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::{Instant, timeout};

/// How long `GET /v1/models` waits for providers that have never listed their models.
const FIRST_LIST_TIMEOUT: Duration = Duration::from_secs(1);

/// More than all other reasons against a server together.
const WITHOUT_CONVERSATION: u8 = 16;

/// All providers of this node.
#[derive(Debug)]
pub struct Providers {
    pub(crate) providers: Vec<Arc<Provider>>,
    /// The same providers, with the requests in flight.
    pub(crate) servers: Servers,
    /// The found servers that have stopped, by their ports.
    pub(crate) stopped: BTreeMap<u16, StoppedServer>,
    /// The names of the providers that are left out, because only programs on this machine may use them.
    pub(crate) local_only: Vec<String>,
    pub(crate) has_echo: bool,
    pub(crate) echo_log: Arc<ReplicaLog>,
    pub(crate) client: ProviderClient,
    pub(crate) is_replaced: AtomicBool,
}

impl Providers {
    /// The providers in the settings; none without the service `inference`.
    pub fn new(settings: &Settings) -> Self {
        Self::reporting_to(Changes::default(), OwnMesh::default(), settings)
    }

    /// The same, with the `changes` that all waiting requests of this node follow.
    pub(crate) fn reporting_to(changes: Changes, own_mesh: OwnMesh, settings: &Settings) -> Self {
        let none = Self {
            is_replaced: AtomicBool::new(false),
            providers: Vec::new(),
            servers: Servers::default(),
            stopped: BTreeMap::new(),
            local_only: Vec::new(),
            has_echo: settings.services.contains(&Service::Inference) && settings.defaults.echo,
            echo_log: Arc::default(),
            client: ProviderClient::new(&settings.limits, false, Halt::default(), changes)
                .in_mesh(own_mesh),
        };
        none.replaced(&settings.providers, &settings.limits)
    }

    /// Returns the models of these `providers`. A provider with unchanged settings keeps its state.
    pub(crate) fn replaced(
        &self,
        providers: &[settings::ProviderSettings],
        limits: &HttpLimits,
    ) -> Self {
        let provider = |settings: &settings::ProviderSettings| {
            let mut present = self.providers.iter();
            match present.find(|provider| provider.endpoint.settings.name == settings.name) {
                Some(provider) => provider.reloaded(settings),
                None => Arc::new(Provider::new(settings.clone())),
            }
        };
        let names = providers.iter().map(|provider| &provider.name);
        let providers: Vec<_> = providers.iter().map(provider).collect();
        let with_tls = providers
            .iter()
            .any(|provider| provider.endpoint.uses_tls());
        Self {
            servers: self.servers.with(names),
            stopped: BTreeMap::new(),
            local_only: Vec::new(),
            has_echo: self.has_echo,
            echo_log: Arc::clone(&self.echo_log),
            client: ProviderClient::new(
                limits,
                with_tls,
                self.client.halt.clone(),
                self.client.changes.clone(),
            )
            .in_mesh(self.client.own_mesh.clone()),
            is_replaced: AtomicBool::new(false),
            providers,
        }
    }

    /// Other providers have taken the place of these. The requests that wait here are declined, so that they can use those.
    pub(crate) fn retire(&self) {
        self.is_replaced.store(true, Ordering::Release);
        self.client.changes.notify();
    }

    pub(crate) fn is_replaced(&self) -> bool {
        self.is_replaced.load(Ordering::Acquire)
    }

    /// Whether a provider listed the model before this node started, and none has listed it since.
    pub(crate) fn has_only_stored_name(&self, wanted: &Wanted) -> bool {
        let was_listed = |provider: &Arc<Provider>| {
            names::was_listed(&provider.catalog.server.load(), &wanted.model)
        };
        self.providers.iter().any(was_listed)
            && self
                .ranked(wanted, NameMatch::Listed)
                .all(|(provider, _)| was_listed(provider))
    }

    /// Requests the lists of providers that could answer, and returns how well they list the model. Waits for them only if no provider is
    /// known to have it.
    async fn refresh_lists(&self, wanted: &Wanted) -> Option<NameMatch> {
        let allowed = self.providers.iter();
        let allowed = allowed.filter(|provider| {
            let only = wanted.provider.as_deref();
            only.is_none_or(|only| only == provider.name())
        });
        let best_name = || self.rank(wanted).map(|rank| rank.best.name);
        let name = best_name();
        // The model may have moved to another server, so a stored name does not end the search.
        let confirmed = if self.has_only_stored_name(wanted) {
            Some(NameMatch::Unlisted)
        } else {
            name
        };
        let max_age = match confirmed {
            Some(NameMatch::Listed | NameMatch::Variant) => TTL,
            Some(NameMatch::Unlisted) | None => RETRY_INTERVAL,
        };
        if allowed.clone().count() > 1 {
            self.refresh_loaded_models();
        }
        if !allowed
            .clone()
            .any(|provider| provider.catalog.is_stale(max_age))
        {
            return name;
        }
        let mut allowed: Vec<_> = allowed.cloned().collect();
        let is_any_new = || allowed.iter().any(|provider| provider.catalog.is_new());
        // An idle server may have got the model since its last list, and llama.cpp answers for any name with its own.
        let can_say = || {
            allowed
                .iter()
                .any(|provider| provider.health.answers_lists())
        };
        let is_missing = match confirmed {
            Some(NameMatch::Listed | NameMatch::Variant) => false,
            Some(NameMatch::Unlisted) => is_any_new() || can_say(),
            None => true,
        };
        if name.is_some() && is_missing {
            allowed.retain(|provider| provider.catalog.is_new() || provider.health.answers_lists());
        }
        let refreshing = refresh(allowed, self.client.clone(), max_age, is_missing);
        match is_missing {
            true => refreshing.await,
            false => drop(tokio::spawn(refreshing)),
        }
        best_name()
    }

    /// Whether the server may get the request, and how soon it can answer.
    fn suits(
        &self,
        request: &ModelRequest,
        wanted: &Wanted,
        worst: NameMatch,
        is_away: bool,
        server: &mut Candidate<'_>,
    ) -> bool {
        let Some(provider) = self.provider(server.id()) else {
            return false;
        };
        let now = Instant::now();
        let rank = self.rank_of(provider, wanted, now);
        let Some(mut rank) = rank.filter(|rank| rank.name <= worst) else {
            return false;
        };
        let may_fail_again = provider.health.record.read(|breaker| {
            let may_be_own_error = rank.availability == Availability::Degraded
                && (request.is_failover() || breaker.would_fail(request));
            breaker.has_left(request, now) || may_be_own_error
        });
        if may_fail_again {
            rank.availability = Availability::CircuitOpen;
        }
        if self.would_cut(request, wanted, worst, &rank) {
            return false;
        }
        server.preference = order::among_servers(&rank);
        if is_away || self.servers.lacks_conversation(request, server) {
            server.preference += WITHOUT_CONVERSATION;
        }
        (server.warm_up, server.swap) = (rank.warm_up, rank.swap);
        server.servers = provider.slot_weight().count;
        server.slots = (!provider.health.is_open_or_half_open(wanted)).then_some(server.servers);
        true
    }

    /// The rank of a provider for a request, beside the others of this node.
    fn rank_of(&self, provider: &Provider, wanted: &Wanted, now: Instant) -> Option<ServerRank> {
        let mut rank = provider.rank(wanted, now)?;
        rank.is_fallback = self.is_fallback(provider, rank.name);
        Some(rank)
    }

    /// Whether a server with this `rank` would cut a prompt that another one holds.
    fn would_cut(
        &self,
        request: &ModelRequest,
        wanted: &Wanted,
        worst: NameMatch,
        rank: &ServerRank,
    ) -> bool {
        let holds = |window| context_window::holds(window, request);
        context_window::is_too_small(rank, request)
            && (self.windows(wanted, worst)).any(|(_, window)| window.is_some_and(holds))
    }

    /// The servers for a request, each with its context window in tokens if it is an own server and that is known.
    pub(crate) fn windows(
        &self,
        wanted: &Wanted,
        worst: NameMatch,
    ) -> impl Iterator<Item = (ServerRank, Option<u64>)> {
        self.ranked(wanted, worst).map(|(provider, rank)| {
            let server = provider.catalog.server.load();
            (
                rank,
                context_window::of_own_server(&server, &rank, &wanted.model),
            )
        })
    }

    /// Whether one of the providers may be a paid service.
    pub(crate) fn may_cost(&self) -> bool {
        self.providers.iter().any(|it| it.endpoint.uses_tls())
    }

    /// Paid services and local servers do not share the work. The kind of the first provider in the file gets it.
    ///
    /// If the file has only paid services, a found server comes first, but only for a `name` that is listed: a request without a model
    /// fits each server, and is meant for the named one.
    fn is_fallback(&self, provider: &Provider, name: NameMatch) -> bool {
        // Found servers follow the named ones.
        let first_local = self.providers.iter().find(|it| !it.endpoint.uses_tls());
        let is_found = first_local.is_some_and(|it| it.endpoint.settings.found_on_port.is_some());
        if is_found && name == NameMatch::Listed {
            return provider.endpoint.uses_tls();
        }
        let first = self.providers.first();
        first.is_some_and(|first| first.endpoint.uses_tls() != provider.endpoint.uses_tls())
    }

    /// The provider that speaks to this client with a voice: each server has its own sound for a name, and answers are read aloud sentence by
    /// sentence.
    fn home_of_voice(
        &self,
        request: &ModelRequest,
        wanted: &Wanted,
        worst: NameMatch,
        client: &ClientName,
    ) -> Option<&str> {
        let key = request.speaker(client)?;
        let names = self
            .first_choice(wanted, worst)
            .into_iter()
            .map(|(provider, _)| provider.name());
        names.max_by_key(|name| session_id::hash(name, key))
    }

    /// Whether a paid service comes after `provider` for the model of a request. It may get other clients' requests, also if it cannot
    /// get this one.
    fn has_paid_fallback(&self, provider: &Provider, wanted: &Wanted, worst: NameMatch) -> bool {
        if provider.endpoint.uses_tls() || !self.may_cost() {
            return false;
        }
        let chat = Wanted::chat(&wanted.model);
        self.ranked(&chat, worst)
            .any(|(_, rank)| rank.is_paid_fallback())
    }

    /// Tells each provider how such a request has ended elsewhere. That concerns those which have failed it.
    pub(crate) fn observe(&self, wanted: &Wanted, event: fn(&Wanted) -> Event<'_>) {
        for provider in &self.providers {
            let wanted = provider.endpoint.own_request(wanted);
            provider
                .health
                .observe(event(&wanted), &self.client.changes);
        }
    }

    /// The servers that are ready for a request.
    fn ready(
        &self,
        wanted: &Wanted,
        worst: NameMatch,
    ) -> impl Iterator<Item = (&Arc<Provider>, ServerRank)> {
        self.ranked(wanted, worst)
            .filter(|(_, rank)| rank.is_ready())
    }

    /// The servers that get a new request first. None if the circuits of all are open.
    fn first_choice(&self, wanted: &Wanted, worst: NameMatch) -> Vec<(&Arc<Provider>, ServerRank)> {
        let mut servers: Vec<_> = self.ranked(wanted, worst).collect();
        let best = servers
            .iter()
            .map(|(_, rank)| order::among_servers(rank))
            .min();
        servers.retain(|(_, rank)| {
            rank.availability < Availability::CircuitOpen
                && Some(order::among_servers(rank)) == best
        });
        servers
    }

    /// The servers that have the model of a request.
    pub(crate) fn ranked(
        &self,
        wanted: &Wanted,
        worst: NameMatch,
    ) -> impl Iterator<Item = (&Arc<Provider>, ServerRank)> {
        let now = Instant::now();
        let providers = self.providers.iter();
        let ranks = providers.filter_map(move |it| Some((it, self.rank_of(it, wanted, now)?)));
        ranks.filter(move |(_, rank)| rank.name <= worst)
    }

    fn provider(&self, server: &NodeId) -> Option<&Arc<Provider>> {
        let mut providers = self.providers.iter();
        providers.find(|provider| provider.name() == server.as_str())
    }

    /// The name for traces of the provider with this name.
    pub(crate) fn trace_name<'a>(&self, name: &'a str) -> &'a str {
        let mut providers = self.providers.iter();
        let provider = providers.find(|provider| provider.name() == name);
        let service = provider
            .and_then(|provider| trace_names::service_at(&provider.endpoint.settings.base_url));
        service.unwrap_or(name)
    }

    /// The rank of this node for a request. `None` if it lacks the model.
    pub(crate) fn rank(&self, wanted: &Wanted) -> Option<NodeRank> {
        let now = Instant::now();
        let providers = self.providers.iter();
        let ranks = providers.filter_map(|provider| {
            let rank = self.rank_of(provider, wanted, now)?;
            Some((rank, Some(provider.slot_weight())))
        });
        let echo = self.has_echo(wanted).then_some(ServerRank {
            name: NameMatch::Listed,
            availability: Availability::Ready,
            is_fallback: false,
            warm_up: 0,
            swap: 0,
            uses_tls: false,
            default_window: None,
        });
        NodeRank::of(ranks.chain(echo.map(|rank| (rank, Some(SlotWeight::new(None, true))))))
    }

    /// What the servers of this node have under the name in a request for vectors.
    pub(crate) fn vector_sources(&self, wanted: &Wanted) -> VectorSources {
        // The first list of a new server will say what it has.
        let servers = self
            .providers
            .iter()
            .filter(|provider| !provider.catalog.is_new());
        let servers: Vec<_> = servers
            .map(|provider| provider.catalog.description())
            .collect();
        VectorSources::of(servers.iter().map(|server| &**server), wanted)
    }

    /// Each provider, and whether it has requests in flight.
    pub(crate) fn checks(&self) -> impl Iterator<Item = (Arc<Provider>, bool)> {
        let loads = self.servers.loads();
        let providers = self.providers.iter().zip(loads);
        providers.map(|(provider, (_, requests))| (Arc::clone(provider), requests > 0))
    }

    /// Asks in the background which models are in memory.
    pub(crate) fn refresh_loaded_models(&self) {
        for provider in &self.providers {
            if provider.catalog.begin_loaded_models(None) {
                let (provider, client) = (Arc::clone(provider), self.client.clone());
                tokio::spawn(async move { provider.catalog.request_loaded_models(&client).await });
            }
        }
    }

    pub(crate) fn has_echo(&self, wanted: &Wanted) -> bool {
        let is_allowed = wanted.provider.as_deref().is_none_or(|only| only == ECHO);
        self.has_echo && wanted.model == ECHO && is_allowed
    }

    /// Requests lists that may have changed, in the background. Waits up to a second if a provider has no list yet, or has loaded a model
    /// since its last list.
    pub async fn refresh(&self) {
        let mut providers = self.providers.iter();
        let must_wait =
            providers.any(|provider| provider.catalog.is_new() || provider.catalog.is_loading());
        let providers = self.providers.clone();
        let refreshing = refresh(providers, self.client.clone(), RETRY_INTERVAL, must_wait);
        let refreshing = tokio::spawn(refreshing);
        if must_wait {
            drop(timeout(FIRST_LIST_TIMEOUT, refreshing).await);
        }
    }

    /// The model servers of this node, by the last list of each.
    pub fn servers(&self) -> Vec<ModelServer> {
        let providers = self.providers.iter().zip(self.servers.loads());
        let servers = providers.map(|(provider, (_, requests))| {
            let mut server = provider.as_server(requests);
            server.fallback = self.is_fallback(provider, NameMatch::Listed);
            server
        });
        let echo_report = self.echo_log.report().map(|it| (ECHO.to_owned(), it));
        let echo = self.has_echo.then(|| ModelServer {
            name: ECHO.to_owned(),
            apis: echo::APIS.map(|api| api.name().to_owned()).to_vec(),
            models: vec![model(ECHO, None, "astromesh", None)],
            slots_known: Some(true),
            health: Some(echo_report.into_iter().collect()),
            ..ModelServer::default()
        });
        servers.chain(echo).collect()
    }

    /// The servers that the node had found, and that have stopped since.
    pub fn stopped_servers(&self) -> Vec<StoppedServer> {
        self.stopped.values().cloned().collect()
    }

    /// The names of the providers that are left out, because they have a paid key from the shell.
    pub fn local_only(&self) -> Vec<String> {
        self.local_only.clone()
    }

    /// Requests the first lists of found servers. Until these arrive, a paid service gets the requests for their models.
    pub(crate) fn request_found_lists(&self) -> JoinHandle<()> {
        let mut found = self.providers.clone();
        found.retain(|it| it.endpoint.settings.found_on_port.is_some() && it.catalog.is_new());
        tokio::spawn(refresh(found, self.client.clone(), TTL, true))
    }

    /// The base URL of each provider, and the names on its last list.
    pub fn last_names(&self) -> impl Iterator<Item = (&str, LastNames)> {
        self.providers.iter().map(|provider| {
            (
                provider.endpoint.settings.base_url.as_str(),
                provider.catalog.known_models.last_names(),
            )
        })
    }

    /// Gives the providers at `base_url` the names that they listed before this node started.
    pub fn restore_names(&self, base_url: &str, last: &LastNames) {
        for provider in &self.providers {
            if provider.endpoint.settings.base_url == base_url {
                provider.catalog.restore(last.clone());
            }
        }
    }

    /// The state of each provider, for `/v1/system/status`.
    pub fn status(&self) -> Vec<ProviderStatus> {
        self.providers.iter().map(|it| it.status()).collect()
    }
}

/// Requests the lists of all `providers` at once, as [`crate::server::catalog::Catalog::refresh`] does.
async fn refresh(
    providers: Vec<Arc<Provider>>,
    client: ProviderClient,
    max_age: Duration,
    wait: bool,
) {
    let mut tasks = JoinSet::new();
    for provider in providers {
        let client = client.clone();
        tasks.spawn(async move {
            if provider.catalog.begin_loaded_models(None) {
                provider.catalog.request_loaded_models(&client).await;
            }
            provider.catalog.refresh(&client, max_age, wait).await;
        });
    }
    tasks.join_all().await;
}
