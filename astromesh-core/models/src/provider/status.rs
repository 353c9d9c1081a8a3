//! What others see of a model server.

use super::Provider;
use crate::catalog::model_list::{self, ListError};
use astromesh_core::api::{Model, ModelServer, PauseScope, ProviderStatus};
use astromesh_core::config::settings::ProviderKind;
use astromesh_core::model_api::ModelApi;
use astromesh_core::model_api::model_servers::Product;
use std::sync::Arc;
use tokio::time::Instant;

impl Provider {
    /// Reads the settings and the last lists again. Call this when a list has changed.
    pub(crate) fn update_description(&self) {
        let (models, is_complete) = self.models();
        let apis = self.settings.apis.iter();
        let continues = self.continues(&models);
        let mut server = ModelServer {
            name: self.name().to_owned(),
            continues: continues.map(|api| api.name().to_owned()).collect(),
            apis: apis.map(|api| api.name().to_owned()).collect(),
            prefixes: self.prefixes(),
            incomplete: !is_complete,
            only_listed: self.settings.found_on_port.is_some(),
            pauses: Some(Vec::new()),
            models,
            ..ModelServer::default()
        };
        self.states.describe(&mut server, &self.settings.aliases);
        self.server.store(Arc::new(server));
    }

    /// What it has, by the settings and its last lists.
    pub(crate) fn description(&self) -> Arc<ModelServer> {
        self.server.load_full()
    }

    /// The APIs by which the server continues an answer, if it gets the text so far as the last message of the model.
    fn continues(&self, models: &[Model]) -> impl Iterator<Item = ModelApi> {
        use ModelApi::{ChatCompletions, Completions, Messages, Responses};
        let able = self.product_of(models).continues;
        let all = [ChatCompletions, Completions, Messages, Responses];
        // Others may want money for the prompt, which they get once more.
        let is_free = self.is_private.get() == Some(&true);
        let apis = match self.settings.continues {
            Some(true) if able.len() == 1 => all.to_vec(),
            Some(false) => Vec::new(),
            None if !is_free => Vec::new(),
            _ => able.to_vec(),
        };
        apis.into_iter()
            .filter(|api| self.settings.apis.contains(api))
    }

    /// The program that this server is. Its models name it, unless the settings do.
    pub(crate) fn product(&self) -> &'static Product {
        self.product_of(&self.server.load().models)
    }

    /// Whether the server is an Ollama with the settings of another server.
    pub(crate) fn is_unnamed_ollama(&self) -> bool {
        self.settings.kind != ProviderKind::Ollama && self.product() == Product::ollama()
    }

    fn product_of(&self, models: &[Model]) -> &'static Product {
        match self.settings.kind {
            ProviderKind::Ollama => Product::ollama(),
            _ => model_list::product(models),
        }
    }

    /// Prefixes of the names of models that the provider has but does not list.
    fn prefixes(&self) -> Vec<String> {
        if self.settings.models.is_empty() {
            let unlisted = self.settings.kind.unlisted_prefix();
            return unlisted.into_iter().map(str::to_owned).collect();
        }
        let patterns = self.settings.models.iter();
        patterns
            .filter_map(|pattern| pattern.strip_suffix('*'))
            .map(str::to_owned)
            .collect()
    }

    /// The known models, and whether these are all.
    fn models(&self) -> (Vec<Model>, bool) {
        let patterns = self.settings.models.iter();
        let names = patterns.filter(|pattern| !pattern.ends_with('*'));
        let names = names.chain(self.settings.aliases.keys());
        let mut models: Vec<_> = names
            .map(|id| model_list::model(id, None, self.name(), None))
            .collect();
        if !self.settings.models.is_empty() {
            return (models, true);
        }
        let (listed, _) = self.known_models.models();
        models.extend(listed.iter().flat_map(|models| &***models).cloned());
        (models, listed.is_some())
    }

    /// Why the last request failed, unless such requests have worked since. With `is_recent`, an old failure does not count: requests
    /// may have avoided the server since.
    fn trouble(&self, is_recent: bool) -> Option<String> {
        let (models, error) = self.known_models.models();
        let list_error = match error {
            Some(ListError::Unavailable(reason) | ListError::Unreachable(reason)) => Some(reason),
            _ => None,
        };
        // Some keys permit requests and no list.
        let has_answered = || self.counters.snapshot().contains_key("answered");
        let is_needed = self.settings.models.is_empty() && (models.is_some() || !has_answered());
        // Health checks renew this one.
        let is_checked = self.is_private.get() == Some(&true) && self.history.is_unreachable();
        let failure = self
            .history
            .failure(Instant::now(), is_recent && !is_checked);
        failure.or(list_error.filter(|_| is_needed))
    }

    /// The state of the provider, for `/v1/system/status`.
    pub(crate) fn status(&self) -> ProviderStatus {
        ProviderStatus {
            name: self.name().to_owned(),
            kind: self.settings.kind.as_str().to_owned(),
            url: self.settings.base_url.clone(),
            found_on_port: self.settings.found_on_port,
            models: self.server.load().models.len(),
            trouble: self.trouble(false),
            assumed_parallel: self.slots.assumed(self.queue()),
            requests: self.counters.snapshot(),
        }
    }

    /// The requests that other nodes should send elsewhere first.
    fn published_pauses(&self, now: Instant) -> Vec<PauseScope> {
        let mut pauses = self.history.published(now);
        // A pause has the server's own name of a model, and clients may use another.
        let for_alias = |(alias, name): (&String, &String)| {
            let is_named = |it: &&PauseScope| it.model.as_ref() == Some(name);
            let renamed = pauses.iter().filter(is_named).map(|pause| PauseScope {
                model: Some(alias.clone()),
                ..pause.clone()
            });
            renamed.collect::<Vec<_>>()
        };
        let for_aliases: Vec<_> = self.settings.aliases.iter().flat_map(for_alias).collect();
        pauses.extend(for_aliases);
        pauses
    }

    /// The server as other nodes and people see it, with so many requests in flight.
    pub(crate) fn as_server(&self, active_requests: u32) -> ModelServer {
        let (server, now) = (self.server.load(), Instant::now());
        let names = server.models.iter().map(|model| &model.id);
        let is_paused = |name: &&String| self.history.excludes_model(self.own_name(name), now);
        let refused = |name: &String| {
            let refused = self.history.refused(self.own_name(name));
            (!refused.is_empty()).then(|| (name.clone(), refused))
        };
        let (parallel, is_known) = self.slot_count();
        let trouble = self.trouble(true);
        ModelServer {
            trouble_is_partial: (trouble.as_ref())
                .is_some_and(|it| self.history.is_about_model(it)),
            health: Some(self.logs.reports(&server)),
            refused: names.clone().filter_map(refused).collect(),
            paused: names.filter(is_paused).cloned().collect(),
            pauses: Some(self.published_pauses(now)),
            trouble,
            active_requests,
            parallel,
            slots_known: Some(is_known),
            queued_requests: self.slots.queued() as u32,
            ..ModelServer::clone(&server)
        }
    }
}
