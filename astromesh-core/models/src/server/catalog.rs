//! What a model server has, by the settings and its own lists: its models, which of them are in memory, and which product it is.

pub(crate) mod model_list;
pub(crate) mod model_states;
pub(crate) mod published_fields;
pub(crate) mod refresh;

use crate::formats::names;
use crate::formats::software;
use crate::server::catalog::model_list::{KnownModels, LastNames, ListError};
use crate::server::catalog::model_states::ModelStates;
use crate::server::endpoint::Endpoint;
use crate::server::slots::Slots;
use arc_swap::ArcSwap;
use astromesh_core::api::{Model, ModelServer};
use astromesh_core::config::settings::ProviderKind;
use astromesh_core::model_api::ModelApi;
use astromesh_core::model_api::model_servers::{Product, Queue};
use parking_lot::Mutex;
use std::borrow::Cow;
use std::sync::Arc;
use tokio::sync::Notify;

/// The models of one provider.
#[derive(Debug)]
pub(crate) struct Catalog {
    endpoint: Arc<Endpoint>,
    /// A server is asked for these together with its models.
    slots: Arc<Slots>,
    /// What it has, by the settings and its last lists.
    pub(crate) server: ArcSwap<ModelServer>,
    pub(crate) known_models: KnownModels,
    pub(crate) states: ModelStates,
    /// Why the server gets no unknown names if it is a llama.cpp. [`any_name`](crate::service::any_name) decides that.
    any_name_refusal: Mutex<Option<String>>,
    /// Notified when an Ollama server has said which models are in its memory.
    pub(crate) loaded_changed: Notify,
    /// Held while its list is requested.
    pub(crate) refreshing: tokio::sync::Mutex<()>,
}

impl Catalog {
    pub(crate) fn new(endpoint: Arc<Endpoint>, slots: Arc<Slots>) -> Self {
        let catalog = Self {
            endpoint,
            slots,
            server: ArcSwap::default(),
            known_models: KnownModels::default(),
            states: ModelStates::default(),
            any_name_refusal: Mutex::default(),
            loaded_changed: Notify::new(),
            refreshing: tokio::sync::Mutex::default(),
        };
        catalog.update_description();
        catalog
    }

    /// Reads the settings and the last lists again. Call this when a list has changed.
    pub(crate) fn update_description(&self) {
        let (models, is_complete) = self.models();
        let apis = self.endpoint.settings.apis.iter();
        let continues = self.continues(&models);
        let mut server = ModelServer {
            name: self.endpoint.name().to_owned(),
            continues: continues.map(|api| api.name().to_owned()).collect(),
            apis: apis.map(|api| api.name().to_owned()).collect(),
            prefixes: self.prefixes(),
            incomplete: !is_complete,
            url: Some(self.endpoint.settings.base_url.clone()),
            pauses: Some(Vec::new()),
            models,
            ..ModelServer::default()
        };
        if !is_complete {
            server.last_models = self.known_models.last_names().names.to_vec();
        }
        self.describe_unknown_names(&mut server);
        if self.known_models.leads_back() {
            server
                .models
                .retain(|model| self.endpoint.own_name(&model.id) != model.id);
            server.prefixes.clear();
            (server.incomplete, server.only_listed) = (false, true);
            server.name_advice = None;
        }
        self.states
            .describe(&mut server, &self.endpoint.settings.aliases);
        self.server.store(Arc::new(server));
    }

    /// Adds to the description whether the server gets requests for names that it does not list.
    fn describe_unknown_names(&self, server: &mut ModelServer) {
        let (_, error) = self.known_models.models();
        server.awaits_list =
            server.incomplete && matches!(error, None | Some(ListError::Unreachable(_)));
        if self.endpoint.settings.found_on_port.is_some() {
            // Nobody has asked for this server.
            server.only_listed = true;
            return;
        }
        if server.incomplete && self.endpoint.uses_tls() {
            // A prompt for a model at home would go to a service that may not even have the model.
            let cause = match &error {
                None => "has not listed its models yet",
                Some(ListError::Unavailable(reason) | ListError::Unreachable(reason)) => reason,
                Some(ListError::Unsupported | ListError::LeadsBack(_)) => {
                    "offers no list of models"
                }
            };
            server.name_advice = Some(format!(
                "{cause}, and gets no unknown name without a list: if it has this model, add the exact name to its `models`"
            ));
        } else if names::takes_any_name(server) {
            server.name_advice.clone_from(&self.any_name_refusal.lock());
        }
        server.only_listed = server.name_advice.is_some();
    }

    /// With `advice` for its clients, a llama.cpp gets only the names that it lists. Returns whether that is news.
    pub(crate) fn refuse_other_names(&self, advice: Option<String>) -> bool {
        let is_configured = self.endpoint.settings.found_on_port.is_none();
        let is_news = is_configured && self.server.load().name_advice != advice;
        if is_news {
            *self.any_name_refusal.lock() = advice;
            self.update_description();
        }
        is_news
    }

    /// What it has, by the settings and its last lists.
    pub(crate) fn description(&self) -> Arc<ModelServer> {
        self.server.load_full()
    }

    /// Takes the names of an earlier list. They count until the server sends a list.
    pub(crate) fn restore(&self, last: LastNames) {
        self.known_models.restore(last);
        self.update_description();
    }

    /// The name under which the server lists a model. It differs if `name` is one of the model's aliases there.
    pub(crate) fn id_of<'a>(&self, name: &'a str) -> Cow<'a, str> {
        match names::find_same(&self.server.load().models, name) {
            Some(model) if !names::is_same(&model.id, name) => Cow::Owned(model.id.clone()),
            _ => Cow::Borrowed(name),
        }
    }

    /// Whether the server passes the requests for a model on to another one, as Ollama does to its cloud.
    pub(crate) fn is_remote(&self, model: &str) -> bool {
        let server = self.server.load();
        names::find_same(&server.models, model)
            .is_some_and(|it| it.more.contains_key("remote_host"))
    }

    /// The APIs by which the server continues an answer, if it gets the text so far as the last message of the model.
    fn continues(&self, models: &[Model]) -> impl Iterator<Item = ModelApi> {
        use ModelApi::{ChatCompletions, Completions, Messages, Responses};
        let able = self.product_of(models).continues;
        let all = [ChatCompletions, Completions, Messages, Responses];
        // Others may want money for the prompt, which they get once more.
        let is_free = self.endpoint.is_private.get() == Some(&true);
        let apis = match self.endpoint.settings.continues {
            Some(true) if able.len() == 1 => all.to_vec(),
            Some(false) => Vec::new(),
            None if !is_free => Vec::new(),
            _ => able.to_vec(),
        };
        apis.into_iter()
            .filter(|api| self.endpoint.settings.apis.contains(api))
    }

    /// The program that this server is. Its models name it, unless the settings do.
    pub(crate) fn product(&self) -> &'static Product {
        self.product_of(&self.server.load().models)
    }

    /// The same by the server's own list, which names the program also if the settings name models or aliases.
    pub(crate) fn listed_product(&self) -> &'static Product {
        let (listed, _) = self.known_models.models();
        self.product_of(&listed.unwrap_or_default())
    }

    /// Whether the server is an Ollama with the settings of another server.
    pub(crate) fn is_unnamed_ollama(&self) -> bool {
        self.endpoint.settings.kind != ProviderKind::Ollama && self.product() == Product::ollama()
    }

    fn product_of(&self, models: &[Model]) -> &'static Product {
        match self.endpoint.settings.kind {
            ProviderKind::Ollama => Product::ollama(),
            _ => software::product(models),
        }
    }

    /// Prefixes of the names of models that the provider has but does not list.
    fn prefixes(&self) -> Vec<String> {
        if self.endpoint.settings.models.is_empty() {
            let unlisted = self.endpoint.settings.kind.unlisted_prefix();
            return unlisted.into_iter().map(str::to_owned).collect();
        }
        let patterns = self.endpoint.settings.models.iter();
        patterns
            .filter_map(|pattern| pattern.strip_suffix('*'))
            .map(str::to_owned)
            .collect()
    }

    /// The known models, and whether these are all.
    fn models(&self) -> (Vec<Model>, bool) {
        let patterns = self.endpoint.settings.models.iter();
        let names = patterns.filter(|pattern| !pattern.ends_with('*'));
        let names = names.chain(self.endpoint.settings.aliases.keys());
        let (listed, _) = self.known_models.models();
        let with_limits = |id: &String| {
            let all = listed.as_deref().map_or(&[][..], Vec::as_slice);
            let entry = names::find_same(all, self.endpoint.own_name(id));
            Model {
                more: entry.map_or_default(|entry| published_fields::limits(&entry.more)),
                ..model_list::model(id, None, self.endpoint.name(), None)
            }
        };
        let mut models: Vec<_> = names.map(with_limits).collect();
        if !self.endpoint.settings.models.is_empty() {
            return (models, true);
        }
        models.extend(listed.iter().flat_map(|models| &***models).cloned());
        (models, listed.is_some())
    }

    /// What the server does with more requests than it can run.
    pub(crate) fn queue(&self) -> Queue {
        match self.endpoint.is_private.get() {
            Some(true) => self.product().queue,
            Some(false) | None => Queue::None,
        }
    }
}
