//! The Ollama servers of this node, for the package that changes which models they have.

use crate::Models;
use crate::sending::Provider;
use crate::server::endpoint::client::ProviderClient;
use astromesh_core::config::settings::ProviderKind;
use hyper::Request;
use std::sync::Arc;

/// An Ollama server of this node.
#[derive(Clone, Debug)]
pub struct ManagedServer {
    provider: Arc<Provider>,
    client: ProviderClient,
}

impl Models {
    /// The Ollama servers of this node, in the order of its settings. Those at public addresses or behind https belong to others and are
    /// left out.
    pub fn managed_servers(&self) -> Vec<ManagedServer> {
        let providers = self.providers_here();
        let is_managed = |provider: &&Arc<Provider>| {
            provider.endpoint.settings.kind == ProviderKind::Ollama
                && !provider.endpoint.uses_tls()
                && provider.endpoint.is_private.get() != Some(&false)
        };
        let managed = providers.providers.iter().filter(is_managed);
        let servers = managed.map(|provider| ManagedServer {
            provider: Arc::clone(provider),
            client: providers.client.clone(),
        });
        servers.collect()
    }
}

impl ManagedServer {
    /// Its name in the settings of the node.
    pub fn name(&self) -> &str {
        self.provider.name()
    }

    /// Addresses a request to this server, with its key. The URI of the request is a path before.
    pub fn address<B>(&self, request: &mut Request<B>) {
        let uri = self
            .provider
            .endpoint
            .uri(request.uri().path(), request.uri().query());
        *request.uri_mut() = uri;
        self.provider
            .endpoint
            .authorize(None, request.headers_mut());
    }

    /// Asks the server again what it has, after a change.
    pub async fn refresh(&self) {
        self.provider.catalog.refresh_all(&self.client).await;
    }
}
