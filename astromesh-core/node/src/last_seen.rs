//! Keeps across a restart what may be missing: the dead members, and the names of the agents and
//! models of each member and of each own provider.
//!
//! Without the names, a restarted node would answer 404 for a model whose machine is only off, or
//! let a llama.cpp, which takes any name, answer with another model. A member that fails while this
//! node is off is not listed as dead, but its names are kept.

pub(crate) mod file;
mod format;

use crate::app::App;
use astromesh_core::clock;
use astromesh_models::LastNames;
use astromesh_router::{LastList, Need};
use file::State;
use format::{MeshIdentity, Stored, StoredMember, StoredProvider, end_of_hour, start_of_day};
use std::sync::Arc;
use std::time::Duration;

/// How often the node looks for changes.
const INTERVAL: Duration = Duration::from_secs(1);

/// Gives the parts of a node what the file has. Call this before the first request.
pub(crate) fn restore(app: &App) {
    let stored = &app.last_seen.state.lock().written;
    for provider in &stored.providers {
        let last = LastNames {
            names: Arc::new(provider.models.clone()),
            seen: provider.seen,
        };
        app.models
            .providers_here()
            .restore_names(&provider.base_url, &last);
    }
    if let Some(mesh) = &app.mesh
        && stored.mesh.is_same(&MeshIdentity::new(&app.settings))
    {
        mesh.restore_dead_members(&stored.dead);
        let lists: Vec<_> = stored.members.iter().map(StoredMember::to_list).collect();
        app.router.inventory.remember(&lists);
        app.router.inventory.review(mesh);
    }
}

/// Keeps the file up to date. Runs until it is dropped.
pub(crate) async fn keep(app: Arc<App>) {
    loop {
        if let Some(mesh) = &app.mesh {
            app.router.inventory.review(mesh);
        }
        if app.models.providers().takes_any_name() {
            // Also without clients, this node must know which names belong to other nodes.
            match app.mesh {
                Some(_) => app.router.inventory.need(),
                None => app.router.queries.request_servers(Need::Routing),
            }
        }
        store(&app);
        app.context.node.ticker.tick(INTERVAL).await;
    }
}

/// Has the file written if it is out of date.
pub(crate) fn store(app: &App) {
    if app.context.folder.path().is_none() {
        return;
    }
    let mut state = app.last_seen.state.lock();
    let mut next = Stored::default();
    for (base_url, last) in app.models.providers_here().last_names() {
        if !last.names.is_empty() {
            next.providers.push(StoredProvider {
                base_url: base_url.to_owned(),
                seen: start_of_day(last.seen),
                models: last.names.to_vec(),
            });
        }
    }
    let mut source = None;
    if let Some(mesh) = &app.mesh
        && !mesh.has_left_members_behind()
    {
        if mesh.view().left {
            // A node that shuts down no longer follows its members.
            return;
        }
        let others = app.router.inventory.others();
        let seen = end_of_hour(clock::unix_time().as_secs());
        source = Some((others.version(), seen));
        next.dead = mesh.dead_members();
        if source == state.source
            && next.dead == state.written.dead
            && next.providers == state.written.providers
        {
            return;
        }
        next.mesh = MeshIdentity::new(&app.settings);
        let present = others.present_lists().map(|list| LastList { seen, ..list });
        let lists = others.former_lists().cloned().chain(present);
        next.members = lists.map(StoredMember::from_list).collect();
    }
    if next != state.written {
        app.last_seen.file.set(&next);
    }
    *state = State {
        written: next,
        source,
    };
}
