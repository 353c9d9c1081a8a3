//! Which of this node's providers a client may use: the servers that the node has found by itself are for programs on its own machine,
//! until the mesh has a key. So nobody's models are visible to others before somebody asked for it.

use crate::Providers;
use crate::endpoint::own_mesh::OwnMesh;
use arc_swap::ArcSwap;
use astromesh_core::config::settings::{ProviderSettings, Settings};
use astromesh_core::report::mesh_summary::count;
use astromesh_mesh::NodeContext;
use hyper::Uri;
use parking_lot::Mutex;
use std::sync::Arc;

/// A model server that this node has found on its machine.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FoundServer {
    /// Its name for people, such as `LM Studio`.
    pub name: &'static str,
    /// Its port.
    pub port: u16,
    /// How many models it had then. `None` if it wants a key, so it cannot be used.
    pub models: Option<usize>,
}

impl FoundServer {
    /// Says what was found, on a line of its own.
    pub fn describe(&self) -> String {
        let Self { name, port, models } = self;
        match models {
            Some(models) => {
                let models = count(*models as u64, "model");
                format!("Found {name} on port {port}: {models}")
            }
            None => format!(
                "{name} on port {port} wants a key: set OPENAI_API_KEY to it, and OPENAI_BASE_URL to http://127.0.0.1:{port}/v1"
            ),
        }
    }
}

/// The providers for each kind of client.
#[derive(Debug)]
pub(crate) struct ProviderSets {
    settings: Arc<Settings>,
    /// The providers for all clients.
    pub(crate) for_all: ArcSwap<Providers>,
    /// The providers for programs on this machine, which may use all.
    pub(crate) here: ArcSwap<Providers>,
    sources: Mutex<ProviderSources>,
}

/// What the providers are made from.
#[derive(Debug)]
pub(crate) struct ProviderSources {
    /// Those in the settings.
    pub(crate) named: Vec<ProviderSettings>,
    pub(crate) found: Vec<ProviderSettings>,
}

impl ProviderSets {
    pub(crate) fn new(context: &Arc<NodeContext>) -> Self {
        let (settings, changes) = (&context.settings, context.loads.changes().clone());
        let providers = Arc::new(Providers::reporting_to(
            changes,
            OwnMesh::of(context),
            settings,
        ));
        Self {
            settings: Arc::clone(settings),
            for_all: ArcSwap::new(Arc::clone(&providers)),
            here: ArcSwap::new(providers),
            sources: Mutex::new(ProviderSources {
                named: settings.providers.clone(),
                found: Vec::new(),
            }),
        }
    }

    /// Changes what the providers are made from.
    pub(crate) fn replace(&self, change: impl FnOnce(&mut ProviderSources)) {
        let mut sources = self.sources.lock();
        change(&mut sources);
        let limits = &self.settings.limits;
        let here = Arc::new(self.here.load().replaced(&sources.all(), limits));
        let for_all = match sources.found.is_empty() || self.settings.requires_key() {
            true => Arc::clone(&here),
            false => Arc::new(here.replaced(&sources.named, limits)),
        };
        self.here.swap(here).retire();
        self.for_all.swap(for_all).retire();
    }
}

impl ProviderSources {
    /// All providers. One that is named and found counts once.
    fn all(&self) -> Vec<ProviderSettings> {
        let mut all = self.named.clone();
        for found in &self.found {
            let is_same = |named: &ProviderSettings| port(named) == port(found);
            if !self.named.iter().any(is_same) {
                let (mut found, port) = (found.clone(), port(found).unwrap_or_default());
                if all.iter().any(|other| other.name == found.name) {
                    let name = format!("{}-{port}", found.name);
                    found.name = name.parse().expect("letters, dashes and digits");
                }
                all.push(found);
            }
        }
        all
    }
}

/// The port of a provider on this machine.
fn port(provider: &ProviderSettings) -> Option<u16> {
    let uri: Uri = provider.base_url.parse().ok()?;
    let host = uri.host()?;
    let is_here = matches!(host, "localhost" | "[::1]") || host.starts_with("127.");
    is_here.then(|| uri.port_u16().unwrap_or(80))
}
