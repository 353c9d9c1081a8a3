//! The model servers of one node, and the built-in `echo`.

pub(crate) mod echo;
pub(crate) mod find;
pub(crate) mod no_answer;
pub(crate) mod offers;
pub(crate) mod selection;
pub(crate) mod sets;
mod slot_wait;

use crate::answer::open_request::Claim;
use crate::answer::response_id;
use crate::catalog::model_list::{RETRY_INTERVAL, TTL, model};
use crate::catalog::names::NameMatch;
use crate::health::give_up::HasOtherServer;
use crate::health::record::PauseState;
use crate::provider::Provider;
use crate::provider::client::ProviderClient;
use crate::provider::trace_names;
use crate::request::Wanted;
use crate::routing::fit::vectors::VectorSources;
use crate::routing::fit::{NodeFit, ServerFit, SlotWeight};
use crate::routing::providers::echo::ECHO;
use crate::routing::providers::no_answer::{Obstacles, with_provider};
use crate::routing::providers::selection::Servers;
use crate::routing::providers::slot_wait::{Offer, SlotWait};
use crate::slots::Slot;
use crate::{ApiFormat, Halt, ModelRequest};
use astromesh_core::api::{ModelServer, ProviderStatus};
use astromesh_core::config::settings::{self, HttpLimits, Service, Settings};
use astromesh_core::http::response::{Response, retry_after};
use astromesh_core::identity::client_name::ClientName;
use astromesh_core::identity::session_id;
use astromesh_mesh::{Lifecycle, QUEUES_CLOSED};
use astromesh_router::{Admission, add_queue_time, declined, log_decision};
use astromesh_telemetry::replica_log::ReplicaLog;
use astromesh_telemetry::usage::ModelUse;
use hyper::StatusCode;
use hyper::header::HeaderMap;
use maia::selector::{Candidate, Changes, Selector};
use maia::{NodeId, Rng};
use std::collections::BTreeSet;
use std::future::pending;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

/// How long `GET /v1/models` waits for providers that have never listed their models.
const FIRST_LIST_TIMEOUT: Duration = Duration::from_secs(1);

/// After so many refusals in a row, a second server gets the request too.
const DOUBTFUL_REFUSALS: u32 = 5;

/// The `Retry-After` of a node that stops: by then its gateways or its load balancer know that.
const RETRY_AFTER_STOP: Duration = Duration::from_secs(2);

/// All providers of this node.
#[derive(Debug)]
pub struct Providers {
    pub(crate) providers: Vec<Arc<Provider>>,
    /// The same providers, with the requests in flight.
    pub(crate) servers: Servers,
    pub(crate) has_echo: bool,
    pub(crate) echo_log: Arc<ReplicaLog>,
    pub(crate) client: ProviderClient,
    pub(crate) is_replaced: AtomicBool,
}

/// What the node that has chosen this one allows a request.
pub(crate) struct Terms<'a> {
    /// Servers that list the model worse would answer with another one.
    pub(crate) worst: NameMatch,
    pub(crate) admission: Admission,
    /// How long it has waited for providers that were replaced since.
    pub(crate) queued: Duration,
    /// Says when no request may wait any longer.
    pub(crate) lifecycle: &'a Lifecycle,
    /// Whether other nodes may ask for quotes.
    pub(crate) is_in_mesh: bool,
    pub(crate) has_other_server: HasOtherServer,
}

impl Providers {
    /// The providers in the settings; none without the service `inference`.
    pub fn new(settings: &Settings) -> Self {
        Self::reporting_to(Changes::default(), settings)
    }

    /// The same, with the `changes` that all waiting requests of this node follow.
    pub(crate) fn reporting_to(changes: Changes, settings: &Settings) -> Self {
        let none = Self {
            is_replaced: AtomicBool::new(false),
            providers: Vec::new(),
            servers: Servers::default(),
            has_echo: settings.services.contains(&Service::Inference) && settings.defaults.echo,
            echo_log: Arc::default(),
            client: ProviderClient::new(&settings.limits, false, Halt::default(), changes),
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
            match present.find(|provider| provider.settings.name == settings.name) {
                Some(provider) => provider.reloaded(settings),
                None => Arc::new(Provider::new(settings.clone())),
            }
        };
        let names = providers.iter().map(|provider| &provider.name);
        let providers: Vec<_> = providers.iter().map(provider).collect();
        let with_tls = providers.iter().any(|provider| provider.uses_tls());
        Self {
            servers: self.servers.with(names),
            has_echo: self.has_echo,
            echo_log: Arc::clone(&self.echo_log),
            client: ProviderClient::new(
                limits,
                with_tls,
                self.client.halt.clone(),
                self.client.changes.clone(),
            ),
            is_replaced: AtomicBool::new(false),
            providers,
        }
    }

    /// Other providers have taken the place of these. The requests that wait here are [`declined`], so that they can use those.
    pub(crate) fn retire(&self) {
        self.is_replaced.store(true, Ordering::Release);
        self.client.changes.notify();
    }

    pub(crate) fn is_replaced(&self) -> bool {
        self.is_replaced.load(Ordering::Acquire)
    }

    /// Forwards a request with these headers to a provider that meets the `terms`: the best one by its load and its
    /// cache, and the next one if that one fails, has reached its rate limit, or does not offer the API. `model_use` is told
    /// when a server gets it. `rng` decides among equals. `known` has the names of all models in the mesh, to suggest one of them.
    ///
    /// # Errors
    /// If no provider ran it: another node may have one that does. The response says why.
    pub(crate) async fn forward(
        &self,
        request: &ModelRequest,
        terms: Terms<'_>,
        headers: &HeaderMap,
        model_use: &mut ModelUse,
        mut rng: Rng,
        known: impl Fn() -> BTreeSet<String> + Send,
    ) -> Result<Response, Response> {
        let Terms {
            worst,
            admission,
            mut queued,
            lifecycle,
            is_in_mesh,
            has_other_server,
        } = terms;
        let wanted = request.wanted();
        let listed = self.refresh_lists(&wanted).await;
        let worst = listed.map_or(worst, |name| name.min(worst));
        let mut obstacles = Obstacles::new(headers);
        let candidates = &self.servers.all;
        let (mut may_decline, mut reserved) = match admission {
            Admission::Queue => (false, None),
            Admission::IfFree => (true, None),
            Admission::Reserved(permit) => (false, Some(permit)),
        };
        let client = model_use.client.clone();
        let available = || candidates.suitable(|it| self.suits(request, &wanted, worst, false, it));
        let cost = self.lowest_cost(request, available);
        // A request runs in its reserved slot, unless another server has its conversation.
        let is_bound = request.conversation.stored.is_some()
            || cost.as_ref().is_some_and(Selector::follows_key);
        let home = self
            .home_of_voice(request, &wanted, worst, &client)
            .or_else(|| {
                let permit = reserved.as_ref().filter(|_| !is_bound)?;
                let mut ready = self.ready(&wanted, worst).map(|(provider, _)| provider);
                Some(ready.find(|provider| provider.slots.has(permit))?.name())
            });
        let suits = |server: &mut Candidate<'_>| {
            let is_away = home.is_some_and(|home| home != server.id().as_str());
            self.suits(request, &wanted, worst, is_away, server)
        };
        let selector = request.selector(cost, &self.servers.conversations);
        let mut tried = Vec::new();
        let mut may_await_lists = true;
        loop {
            let available = || candidates.suitable(|it| !tried.contains(it.id()) && suits(it));
            let servers = available();
            let Some(mut server) = selector.select(&request.info(), &servers, &mut rng) else {
                // Just after a start or a reload, a server may have the model without having said so.
                if may_await_lists
                    && !tried.is_empty()
                    && self.providers.iter().any(|provider| provider.is_new())
                {
                    may_await_lists = false;
                    Box::pin(self.refresh()).await;
                    continue;
                }
                break;
            };
            let Some(mut provider) = self.provider(server.id()) else {
                break;
            };
            if request.continues.is_some() && provider.history.is_unreachable() {
                // The server that broke off may accept the request and send no answer.
                obstacles.add_failure(format!("{} no longer responds", provider.name()));
                tried.push(server.id().clone());
                continue;
            }
            let (granted, mut slot) = (reserved.take(), None);
            let queue_timeout = self.client.queue_timeout(&client, queued);
            let mut pause = provider.short_exclusion(&wanted, queue_timeout);
            // After an error, its gateway sends the request to that other server.
            pause.take_if(|_| !may_decline && has_other_server(provider.name(), &wanted));
            if let Some(places) =
                provider.places(request.api, &request.model, request.is_batch, &client)
            {
                let granted = granted.filter(|permit| permit.is_of(&places.limit));
                let permit = granted.or_else(|| places.limit.try_acquire(client.as_str()));
                if let Some(permit) = permit.filter(|_| pause.is_none()) {
                    slot = Some(Slot { places, permit });
                } else {
                    let wait = SlotWait {
                        providers: &self.providers,
                        shared: &self.client,
                        request,
                        wanted: &wanted,
                        client: &client,
                        selector: &selector,
                        chosen: server,
                        age: queued,
                    };
                    let offers = wait.offers(&servers);
                    if may_decline && !offers.iter().any(Offer::has_free_slot) {
                        return Err(declined());
                    }
                    let available = || {
                        if self.is_replaced() {
                            return Vec::new();
                        }
                        available()
                    };
                    let start = Instant::now();
                    let _counted = (provider.slots.count_waiting(), server.load.begin());
                    let first = tokio::select! {
                        biased;
                        () = lifecycle.queues_closed() => return Err(stopped(request)),
                        // Few requests wait, and the others need no memory for this.
                        first = Box::pin(wait.acquire(offers, available)) => first,
                        () = sleep(queue_timeout) => {
                            let reason = provider.too_busy(request.api, places.limit.retry_after());
                            obstacles.add(request, provider, reason);
                            break;
                        }
                    };
                    (may_decline, queued) = (false, queued + start.elapsed());
                    let Some((offer, first)) = first else {
                        log_decision(
                            headers,
                            format_args!("chooses again: its servers have changed"),
                        );
                        if self.is_replaced() {
                            return Err(declined());
                        }
                        continue;
                    };
                    (server, provider, slot) = (offer.server, offer.provider, Some(first));
                }
            } else if let Some(pause) = pause
                && !has_other_server(provider.name(), &wanted)
            {
                sleep(pause).await;
                queued += pause;
            }
            tried.push(server.id().clone());
            // The gateway would not learn which servers have failed.
            may_decline = false;
            let (name, must_load) = (provider.name(), server.warm_up > 0);
            let has_others = self.providers.len() > 1;
            let claim = Claim {
                slot,
                queued,
                // With one server and no mesh, nothing depends on the cache.
                remembers_prompt: is_in_mesh || has_others,
                in_flight: server.load.begin(),
                has_other_server: Arc::clone(&has_other_server),
            };
            let sent = provider.send(&self.client, request, headers, model_use, claim);
            let can_move = || {
                self.ready(&wanted, worst)
                    .any(|(other, _)| other.name() != name)
            };
            let answer = tokio::select! {
                answer = sent => answer,
                () = self.wait_for_warm_server(provider, &wanted, worst), if has_others && !must_load => {
                    obstacles.add_failure(format!("{name} has to load the model again"));
                    continue;
                }
                () = provider.wait_until_lost(&wanted, can_move), if has_others && !request.has_acting_tools => {
                    obstacles.add_failure(format!("{name} no longer responds"));
                    continue;
                }
            };
            let mut response = match answer {
                Ok(response) => response,
                Err(reason) => {
                    log_decision(headers, format_args!("gets no answer from provider {name}"));
                    match obstacles.add(request, provider, reason) {
                        Some(last) => return Ok(last),
                        None => continue,
                    }
                }
            };
            if response.status().is_client_error()
                && provider.count_refusal(&wanted) >= DOUBTFUL_REFUSALS
                && !obstacles.has_doubted_refusal()
                && self.has_equal(provider, &wanted, worst)
            {
                obstacles.doubt_refusal(provider, response);
                continue;
            }
            if response.status().is_success() {
                let (last, server) = (&self.servers.conversations, server.id().clone());
                response = response_id::remember(last, request, server, response);
                obstacles.answered_by(name, request, &wanted);
            }
            let mut response = with_provider(name, response);
            add_queue_time(response.headers_mut(), queued);
            obstacles.add_causes(&mut response);
            return Ok(response);
        }
        if let Some(refusal) = obstacles.take_doubted_refusal() {
            return Ok(refusal);
        }
        if self.has_echo(&wanted) {
            match echo::answer(request) {
                Some(response) => {
                    return Ok(with_provider(ECHO, self.echo_log.begin().attach(response)));
                }
                None => obstacles.lacks_api(ECHO),
            }
        }
        Err(obstacles.into_response(request, known))
    }

    /// Requests the lists of providers that could answer, and returns how well they list the model. Waits for them only if no provider is
    /// known to have it.
    async fn refresh_lists(&self, wanted: &Wanted) -> Option<NameMatch> {
        let allowed = self.providers.iter();
        let allowed = allowed.filter(|provider| {
            let only = wanted.provider.as_deref();
            only.is_none_or(|only| only == provider.name())
        });
        let best_name = || self.fit(wanted).map(|fit| fit.best.name);
        let name = best_name();
        let max_age = match name {
            Some(NameMatch::Listed | NameMatch::Variant) => TTL,
            Some(NameMatch::Unlisted) | None => RETRY_INTERVAL,
        };
        if allowed.clone().count() > 1 {
            self.refresh_loaded_models();
        }
        if !allowed.clone().any(|provider| provider.is_stale(max_age)) {
            return name;
        }
        let mut allowed: Vec<_> = allowed.cloned().collect();
        let is_any_new = || allowed.iter().any(|provider| provider.is_new());
        // An idle server may have got the model since its last list, and llama.cpp answers for any name with its own.
        let can_say = || allowed.iter().any(|provider| provider.answers_lists());
        let is_missing = match name {
            Some(NameMatch::Listed | NameMatch::Variant) => false,
            Some(NameMatch::Unlisted) => is_any_new() || can_say(),
            None => true,
        };
        if name.is_some() && is_missing {
            allowed.retain(|provider| provider.is_new() || provider.answers_lists());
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
        let fit = provider.fit(wanted, now);
        let Some(fit) = fit.filter(|fit| fit.name <= worst) else {
            return false;
        };
        let lacks_conversation = is_away || self.servers.lacks_conversation(request, server);
        let is_ready = fit.is_ready() && !provider.history.has_left(request, now);
        server.preference = 4 * u8::from(lacks_conversation)
            + 2 * u8::from(!is_ready)
            + u8::from(self.is_fallback(provider));
        (server.warm_up, server.swap) = (fit.warm_up, fit.swap);
        server.servers = provider.slot_weight().count;
        server.slots = Some(server.servers).filter(|_| !provider.is_in_doubt(wanted));
        true
    }

    /// Paid services and local servers do not share the work. The kind of the first provider in the file gets it.
    fn is_fallback(&self, provider: &Provider) -> bool {
        let first = self.providers.first();
        first.is_some_and(|first| first.uses_tls() != provider.uses_tls())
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
            .ready(wanted, worst)
            .map(|(provider, _)| provider.name());
        names.max_by_key(|name| session_id::hash(name, key))
    }

    /// Waits until the server has removed the model of a request from its memory, while another server still has it. One of the
    /// waiting requests stays, and makes the server load the model again: for that one, this never ends.
    async fn wait_for_warm_server(&self, provider: &Provider, wanted: &Wanted, worst: NameMatch) {
        loop {
            provider.wait_until_unloaded(wanted).await;
            // Whether another one can answer at once.
            if self.ready(wanted, worst).any(|(_, fit)| fit.warm_up == 0) {
                match provider.begin_alone(wanted) {
                    true => pending().await,
                    false => return,
                }
            }
        }
    }

    /// Whether another server of the same kind as `provider` is ready for a request. A paid service gets none that a local server refuses.
    fn has_equal(&self, provider: &Provider, wanted: &Wanted, worst: NameMatch) -> bool {
        let mut ready = self.ready(wanted, worst).map(|(other, _)| other);
        ready
            .any(|other| other.name() != provider.name() && other.uses_tls() == provider.uses_tls())
    }

    /// Whether another server than the provider `name` lists the model of a request, and is ready for it.
    pub(crate) fn has_other_server(&self, name: &str, wanted: &Wanted) -> bool {
        let mut ready = self.ready(wanted, NameMatch::Variant);
        ready.any(|(other, _)| other.name() != name)
    }

    /// The servers that are ready for a request.
    fn ready(
        &self,
        wanted: &Wanted,
        worst: NameMatch,
    ) -> impl Iterator<Item = (&Arc<Provider>, ServerFit)> {
        self.fitting(wanted, worst)
            .filter(|(_, fit)| fit.is_ready())
    }

    /// The servers that have the model of a request.
    fn fitting(
        &self,
        wanted: &Wanted,
        worst: NameMatch,
    ) -> impl Iterator<Item = (&Arc<Provider>, ServerFit)> {
        let now = Instant::now();
        let providers = self.providers.iter();
        let fits = providers.filter_map(move |it| Some((it, it.fit(wanted, now)?)));
        fits.filter(move |(_, fit)| fit.name <= worst)
    }

    fn provider(&self, server: &NodeId) -> Option<&Arc<Provider>> {
        let mut providers = self.providers.iter();
        providers.find(|provider| provider.name() == server.as_str())
    }

    /// The name for traces of the provider with this name.
    pub(crate) fn trace_name<'a>(&self, name: &'a str) -> &'a str {
        let mut providers = self.providers.iter();
        let provider = providers.find(|provider| provider.name() == name);
        let service =
            provider.and_then(|provider| trace_names::service_at(&provider.settings.base_url));
        service.unwrap_or(name)
    }

    /// How well this node fits a request. `None` if it lacks the model.
    pub(crate) fn fit(&self, wanted: &Wanted) -> Option<NodeFit> {
        let now = Instant::now();
        let providers = self.providers.iter();
        let fits = providers.filter_map(|provider| {
            let fit = ServerFit {
                is_fallback: self.is_fallback(provider),
                ..provider.fit(wanted, now)?
            };
            Some((fit, Some(provider.slot_weight())))
        });
        let echo = self.has_echo(wanted).then_some(ServerFit {
            name: NameMatch::Listed,
            pause: PauseState::Ready,
            is_fallback: false,
            warm_up: 0,
            swap: 0,
        });
        NodeFit::of(fits.chain(echo.map(|fit| (fit, Some(SlotWeight::new(None, true))))))
    }

    /// What the servers of this node have under the name in a request for vectors.
    pub(crate) fn vector_sources(&self, wanted: &Wanted) -> VectorSources {
        // The first list of a new server will say what it has.
        let servers = self.providers.iter().filter(|provider| !provider.is_new());
        let servers: Vec<_> = servers.map(|provider| provider.description()).collect();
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
            if provider.begin_loaded_models(None) {
                let (provider, client) = (Arc::clone(provider), self.client.clone());
                tokio::spawn(async move { provider.request_loaded_models(&client).await });
            }
        }
    }

    fn has_echo(&self, wanted: &Wanted) -> bool {
        let is_allowed = wanted.provider.as_deref().is_none_or(|only| only == ECHO);
        self.has_echo && wanted.model == ECHO && is_allowed
    }

    /// Requests lists that may have changed, in the background. Waits up to a second if a provider has no list yet, or has loaded a model
    /// since its last list.
    pub async fn refresh(&self) {
        let mut providers = self.providers.iter();
        let must_wait = providers.any(|provider| provider.is_new() || provider.is_loading());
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
            server.fallback = self.is_fallback(provider);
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

    /// The state of each provider, for `/v1/system/status`.
    pub fn status(&self) -> Vec<ProviderStatus> {
        self.providers.iter().map(|it| it.status()).collect()
    }
}

/// The response to a request that still waits when this node stops.
fn stopped(request: &ModelRequest) -> Response {
    let mut response =
        ApiFormat::of(request.api).error(StatusCode::SERVICE_UNAVAILABLE, QUEUES_CLOSED);
    retry_after(&mut response, RETRY_AFTER_STOP);
    response
}

/// Requests the lists of all `providers` at once, as [`Provider::refresh`] does.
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
            if provider.begin_loaded_models(None) {
                provider.request_loaded_models(&client).await;
            }
            provider.refresh(&client, max_age, wait).await;
        });
    }
    tasks.join_all().await;
}
