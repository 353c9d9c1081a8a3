//! What a server says of its models, and when it is asked: its list, and which of them are in memory. Each product says
//! the latter in its own way, if at all.

use crate::server::catalog::Catalog;
use crate::server::catalog::model_list::{self, ListError};
use crate::server::endpoint::client::ProviderClient;
use crate::server::endpoint::{LIST_TIMEOUT, MAX_LIST_BYTES};
use crate::server::slots::report::SlotQuery;
use astromesh_core::api::Model;
use astromesh_core::http::read_bounded;
use astromesh_core::json_tree;
use astromesh_core::model_api::model_servers::{Memory, SlotSource};
use serde_json::Value;
use std::time::Duration;
use tokio::time::{Instant, timeout};

impl Catalog {
    /// Whether the provider's list is needed and no request for it has ended yet.
    pub(crate) fn is_new(&self) -> bool {
        self.endpoint.settings.models.is_empty() && self.known_models.is_new()
    }

    /// Whether a request has loaded a model since the last answer about the memory of the server.
    pub(crate) fn is_loading(&self) -> bool {
        self.states.is_loading()
    }

    /// Whether the provider's list is needed and older than `max_age`. With zero, any list is too old.
    pub(crate) fn is_stale(&self, max_age: Duration) -> bool {
        self.endpoint.settings.models.is_empty()
            && (max_age.is_zero() || self.known_models.is_stale(max_age, Instant::now()))
    }

    /// Requests the provider's list if it is older than `max_age`. If that is under way already, returns at once, or waits
    /// for the result if `wait` is set.
    pub(crate) async fn refresh(&self, client: &ProviderClient, max_age: Duration, wait: bool) {
        let _guard = match self.refreshing.try_lock() {
            Ok(guard) => guard,
            Err(_) if wait => self.refreshing.lock().await,
            Err(_) => return,
        };
        if self.is_stale(max_age) {
            self.update_list(client).await;
        }
    }

    /// Asks the server again for all that it says of its models, after a change.
    pub(crate) async fn refresh_all(&self, client: &ProviderClient) {
        self.refresh(client, Duration::ZERO, true).await;
        self.states.expire();
        self.request_loaded_models(client).await;
    }

    /// Requests the list and stores it.
    pub(crate) async fn update_list(&self, client: &ProviderClient) {
        // The first description already says which answers the server can continue, and that depends on its address.
        self.endpoint.resolve_is_private().await;
        let list = timeout(LIST_TIMEOUT, self.list(client)).await;
        self.store_list(list.unwrap_or_else(|_| Err(overdue(LIST_TIMEOUT))));
        self.update_state(client).await;
    }

    pub(crate) fn store_list(&self, list: Result<Vec<Model>, ListError>) {
        if let Err(ListError::Unavailable(reason) | ListError::Unreachable(reason)) = &list {
            log::debug!("provider {} {reason}", self.endpoint.name());
        }
        if list.is_ok() && !self.known_models.is_current() {
            // Questions about its models failed while it was away.
            self.states.expire();
        }
        self.known_models.store(list);
        self.update_description();
        self.known_models.finish(Instant::now());
    }

    pub(crate) async fn list(&self, client: &ProviderClient) -> Result<Vec<Model>, ListError> {
        let (unavailable, unreachable) = (ListError::Unavailable, ListError::Unreachable);
        let query = self.endpoint.settings.kind.list_query();
        let response = client
            .send(self.endpoint.question("/v1/models", query), true)
            .await;
        let response = response.map_err(|error| unreachable(error.reason))?;
        if let Some(node) = client.own_mesh.sender_of(response.headers()) {
            return Err(ListError::LeadsBack(format!(
                "is the node {node} of this mesh, and no model server: set its base_url to the port of the server itself; vLLM and a node both take 8000 by default"
            )));
        }
        let describe = |status| self.endpoint.describe_error(status, "");
        match response.status().as_u16() {
            200 => {}
            404 | 405 | 501 => return Err(ListError::Unsupported),
            // llama.cpp answers 503 while it loads its model, and proxies if the server behind them is down.
            502..=504 => return Err(unreachable(describe(response.status()))),
            _ => return Err(unavailable(describe(response.status()))),
        }
        let body = read_bounded(response.into_body(), MAX_LIST_BYTES).await;
        let body =
            body.map_err(|error| unavailable(format!("did not list its models: {error}")))?;
        let models = model_list::parse(self.endpoint.name(), &body)
            .map_err(|error| unavailable(format!("sent an invalid list of models: {error}")))?;
        Ok(model_list::running(models, |path| self.endpoint.get(client, path)).await)
    }

    /// Asks the server what its list does not say. Call this after the list has come.
    pub(crate) async fn update_state(&self, client: &ProviderClient) {
        let product = self.product();
        let loaded = match product.memory {
            Memory::List => self.loaded_by_list(),
            Memory::LmStudioApi => self.loaded_in_lm_studio(client).await,
            Memory::OllamaApi | Memory::Unknown => None,
        };
        if let Some(names) = &loaded {
            self.states.store_names(names.clone());
            self.update_description();
        }
        let loaded = loaded.as_deref();
        let query = SlotQuery {
            endpoint: &self.endpoint,
            client,
        };
        // llama.cpp says more than its slots, which the settings may name.
        let has_news = match product.slots {
            SlotSource::None => false,
            SlotSource::Props => true,
            SlotSource::LmStudioApi | SlotSource::ServerInfo => self.slots.parallel().is_none(),
        };
        if has_news
            && self.slots.begin_question(loaded.unwrap_or_default())
            && let Some(report) = query.report(product.slots, loaded).await
        {
            self.slots.store_contexts(report.contexts);
            self.slots.store(self.queue(), report.slots);
            if let Some(is_sleeping) = report.is_sleeping {
                self.states.store_sleep(is_sleeping);
                self.update_description();
            }
        }
    }

    /// The models in memory by the field `status` of the list. `None` if no model has it.
    fn loaded_by_list(&self) -> Option<Vec<String>> {
        let server = self.server.load();
        let status = |model: &Model| Some(model.more.get("status")?["value"] == "loaded");
        let models = server.models.iter();
        let known =
            models.filter_map(|model| Some((self.endpoint.own_name(&model.id), status(model)?)));
        let known: Vec<_> = known.collect();
        let loaded = known.iter().filter(|(_, is_loaded)| *is_loaded);
        (!known.is_empty()).then(|| loaded.map(|(name, _)| (*name).to_owned()).collect())
    }

    async fn loaded_in_lm_studio(&self, client: &ProviderClient) -> Option<Vec<String>> {
        let list = self.endpoint.get(client, "/api/v0/models").await?;
        let list: Value = json_tree::parse(&list).ok()?;
        let models = list["data"].as_array()?.iter();
        let loaded = models.filter(|model| model["state"] == "loaded");
        let names = loaded.filter_map(|model| Some(model["id"].as_str()?.to_owned()));
        Some(names.collect())
    }

    /// Whether the caller is to call [`Self::request_loaded_models`] now. `is_busy` says whether requests are in flight; `None`: one is to be
    /// sent now.
    pub(crate) fn begin_loaded_models(&self, is_busy: Option<bool>) -> bool {
        let has_api = self.product().memory == Memory::OllamaApi;
        has_api && self.states.begin_request(is_busy, Instant::now())
    }

    /// Asks Ollama which models it has in memory, and what else only its own API says.
    pub(crate) async fn request_loaded_models(&self, client: &ProviderClient) {
        let (states, get) = (&self.states, |path| self.endpoint.get(client, path));
        states.update_loaded(get("/api/ps")).await;
        if states.begin_description(Instant::now()) {
            tokio::join!(
                async { states.store_models(get("/api/tags").await.as_deref()) },
                async { states.store_version(get("/api/version").await.as_deref()) },
            );
        }
        self.update_description();
        self.loaded_changed.notify_waiters();
    }
}

pub(crate) fn overdue(limit: Duration) -> ListError {
    ListError::Unreachable(format!("did not list its models within {limit:?}"))
}
