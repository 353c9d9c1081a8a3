//! The background tasks of a node. Each runs until it is dropped.

use crate::administration::{deletion, key_change, reload};
use crate::api::batches;
use crate::app::App;
use crate::joining::machine;
use crate::power::{sleep, sleep_after};
use crate::status::{servers, usage};
use astromesh_core::agent::folder::Folder;
use astromesh_core::model_servers::usual_places;
use astromesh_core::settings::Service;
use std::sync::Arc;
use tokio::task::JoinSet;

/// Starts all tasks. The order does not matter.
pub(crate) fn start(app: &Arc<App>, agents_folder: Option<Folder>) -> JoinSet<()> {
    let mut tasks = JoinSet::new();
    tasks.spawn(reload::watch(Arc::clone(app), agents_folder));
    tasks.spawn(machine::watch(Arc::clone(app)));
    tasks.spawn(machine::resolve_duplicates(Arc::clone(app)));
    tasks.spawn(sleep::watch(Arc::clone(app)));
    tasks.spawn(sleep_after::watch(Arc::clone(app)));
    tasks.spawn(key_change::watch(Arc::clone(app)));
    tasks.spawn(servers::publish(Arc::clone(app)));
    tasks.spawn(servers::sample_load(Arc::clone(app)));
    tasks.spawn(usage::keep(Arc::clone(app)));
    tasks.spawn(deletion::follow(Arc::clone(app)));
    tasks.spawn(Arc::clone(&app.agents).check_health());
    tasks.spawn(Arc::clone(&app.agents).keep_sessions());
    tasks.spawn(Arc::clone(&app.copies).watch_servers());
    tasks.spawn(Arc::clone(&app.copies).keep_warm());
    if let Some(batches) = app.batches.clone() {
        tasks.spawn(batches.work(batches::runner(app)));
    }
    if app.has(Service::Inference) {
        tasks.spawn(Arc::clone(&app.models).check_health());
    }
    if app.settings.find_servers {
        tasks.spawn(Arc::clone(&app.models).find_servers(usual_places()));
    }
    tasks.spawn(Arc::clone(&app.router).check_health());
    tasks.spawn(Arc::clone(&app.router).follow_servers(app.has(Service::Api)));
    tasks.spawn(Arc::clone(&app.router).report_load());
    if let (Some(mesh), Some(settings)) = (&app.mesh, &app.settings.mesh) {
        tasks.spawn(Arc::clone(mesh).keep_former_members());
        let tls = app.router.node.tls.clone();
        if let Some(tls) = tls.filter(|_| settings.find_members) {
            tasks.spawn(Arc::clone(mesh).find_members(tls));
        }
        tasks.spawn(Arc::clone(mesh).check_reachability());
    }
    tasks
}
