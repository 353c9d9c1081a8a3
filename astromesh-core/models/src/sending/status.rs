//! What others see of a model server.

use crate::sending::Provider;
use crate::server::catalog::model_list::ListError;
use astromesh_core::api::{ModelServer, PauseScope, ProviderStatus};
use tokio::time::Instant;

impl Provider {
    /// Why the last request failed, unless such requests have worked since. With `is_recent`, an old failure does not count: requests
    /// may have avoided the server since.
    fn trouble(&self, is_recent: bool) -> Option<String> {
        let (models, error) = self.catalog.known_models.models();
        let list_error = match error {
            Some(ListError::LeadsBack(reason)) if self.catalog.server.load().models.is_empty() => {
                return Some(reason);
            }
            Some(ListError::Unavailable(reason) | ListError::Unreachable(reason)) => Some(reason),
            _ => None,
        };
        // Some keys permit requests and no list.
        let has_answered = || self.counters.snapshot().contains_key("answered");
        let is_needed =
            self.endpoint.settings.models.is_empty() && (models.is_some() || !has_answered());
        // Health checks renew this one.
        let is_checked =
            self.endpoint.is_private.get() == Some(&true) && self.health.is_unreachable();
        let failure = self
            .health
            .record
            .read(|it| it.failure(Instant::now(), is_recent && !is_checked));
        failure.or(list_error.filter(|_| is_needed))
    }

    /// The state of the provider, for `/v1/system/status`.
    pub(crate) fn status(&self) -> ProviderStatus {
        let trouble = self.trouble(false);
        ProviderStatus {
            name: self.name().to_owned(),
            kind: self.endpoint.settings.kind.as_str().to_owned(),
            url: self.endpoint.settings.base_url.clone(),
            found_on_port: self.endpoint.settings.found_on_port,
            models: self.catalog.server.load().models.len(),
            trouble_is_past: trouble.is_some() && self.trouble(true).is_none(),
            trouble,
            assumed_parallel: self.slots.assumed(self.catalog.queue()),
            requests: self.counters.snapshot(),
        }
    }

    /// The requests that other nodes should send elsewhere first.
    fn open_circuits(&self, now: Instant) -> Vec<PauseScope> {
        let mut scopes = self.health.record.read(|it| it.published(now));
        // A circuit has the server's own name of a model, and clients may use another.
        let for_alias = |(alias, name): (&String, &String)| {
            let is_named = |it: &&PauseScope| it.model.as_ref() == Some(name);
            let renamed = scopes.iter().filter(is_named).map(|scope| PauseScope {
                model: Some(alias.clone()),
                ..scope.clone()
            });
            renamed.collect::<Vec<_>>()
        };
        let for_aliases: Vec<_> = self
            .endpoint
            .settings
            .aliases
            .iter()
            .flat_map(for_alias)
            .collect();
        scopes.extend(for_aliases);
        scopes
    }

    /// The server as other nodes and people see it, with so many requests in flight.
    pub(crate) fn as_server(&self, active_requests: u32) -> ModelServer {
        let (server, now) = (self.catalog.server.load(), Instant::now());
        let names = server.models.iter().map(|model| &model.id);
        let is_excluded = |name: &&String| {
            self.health
                .record
                .read(|it| it.excludes_model(self.endpoint.own_name(name), now))
        };
        let (parallel, is_known) = self.slot_count();
        let trouble = self.trouble(true);
        ModelServer {
            trouble_is_partial: (trouble.as_ref())
                .is_some_and(|reason| self.health.record.read(|it| it.is_about_model(reason))),
            health: Some(self.health.logs.reports(&server)),
            paused: names.filter(is_excluded).cloned().collect(),
            pauses: Some(self.open_circuits(now)),
            trouble,
            active_requests,
            parallel,
            slots_known: Some(is_known),
            shares_context: self.slots.shares_context(),
            queued_requests: self.slots.queued() as u32,
            ..ModelServer::clone(&server)
        }
    }
}
