//! The lasting identity of this machine, and its memory.

use crate::app::App;
use astromesh_batches::REPLICA_ID;
use astromesh_core::identity::client_name::MachineClient;
use astromesh_mesh::Membership;
use astromesh_mesh::sleep::known_machines::is_alive;
use maia::view::{Member, View};
use std::sync::Arc;
use std::time::Duration;
use sysinfo::System;

/// The log target. Operators' filters name it, so it does not follow the module path.
const LOG: &str = "astromeshd::machine";

/// How often the node looks at the machines in the mesh.
const INTERVAL: Duration = Duration::from_secs(5);

/// The memory of this machine or its container in bytes. `None` if the system does not say it.
pub(crate) fn memory_bytes() -> Option<u64> {
    let mut system = System::new().ok()?;
    system.refresh_memory();
    let container = system.cgroup_limits().map(|limits| limits.total_memory);
    let known = [container, Some(system.total_memory())]
        .into_iter()
        .flatten();
    known.filter(|bytes| *bytes > 0).min()
}

/// Remembers the machines in the mesh. Runs until it is dropped.
pub(crate) async fn watch(app: Arc<App>) {
    let (Some(mesh), Some(_)) = (&app.mesh, &app.context.node.tls) else {
        return;
    };
    loop {
        app.context.node.ticker.tick(INTERVAL).await;
        mesh.announce_cards();
        remember(&app, mesh, &mesh.view());
    }
}

/// Stores which machines are in the mesh, and what those have that fall asleep.
pub(crate) fn remember(app: &App, mesh: &Membership, view: &View) {
    let lists = app.router.inventory.others();
    mesh.meet_machines(view, |id| lists.get(id).cloned());
}

/// Gives this machine another key if it has a copy of another one's disk, and another client name if it has another one's host name. Runs
/// until it is dropped.
pub(crate) async fn resolve_duplicates(app: Arc<App>) {
    let Some(mesh) = &app.mesh else {
        return;
    };
    let mut updates = mesh.updates();
    loop {
        let (view, own) = (mesh.view(), app.own_client.get());
        if let Some(me) = view
            .me()
            .filter(|me| MachineClient::of_member(me).as_ref() == Some(&own))
        {
            if any_answers(mesh, &view, |other| keeps_key(other, me, &own)).await {
                replace_key(&app, mesh);
            } else if any_answers(mesh, &view, |other| keeps_name(other, me, &own)).await {
                add_tag(&app);
            }
        }
        if updates.changed().await.is_err() {
            return;
        }
    }
}

/// Whether one of the wanted members answers. The member list also has the node that this one replaces for a while.
async fn any_answers(mesh: &Membership, view: &View, is_wanted: impl Fn(&Member) -> bool) -> bool {
    for member in &view.members {
        if is_alive(member) && is_wanted(member) && mesh.node.verify(member.id()).await {
            return true;
        }
    }
    false
}

/// Whether `other` has the key of this machine, and has started earlier. Only the node that has locked a folder has a replica id, so nodes
/// that share a folder are no copies.
fn keeps_key(other: &Member, me: &Member, own: &MachineClient) -> bool {
    let id = me.metadata().get(REPLICA_ID);
    let started = || MachineClient::of_member(other).map(|it| it.started);
    id.is_some()
        && other.metadata().get(REPLICA_ID) == id
        && (started(), other.id()) < (Some(own.started), me.id())
}

/// Whether `other` has the host name of this machine, and the better claim to it.
fn keeps_name(other: &Member, me: &Member, own: &MachineClient) -> bool {
    let client = MachineClient::of_member(other);
    let name = (client.as_ref()).map_or(other.name(), |it| it.host_name(other.name()));
    name == own.host_name(me.name()) && other.release().is_some() && own.yields_to(client.as_ref())
}

fn replace_key(app: &App, mesh: &Membership) {
    log::info!(target: LOG, "another machine has a copy of this one's identity: this one gets another");
    let key = app.context.node.machine_key.replace();
    if let Some(tls) = &app.context.node.tls {
        tls.set_machine_key(&key);
        mesh.announce_machine(key.machine_id());
    }
    if let Some(batches) = &app.batches {
        batches.announce(key.machine_id());
    }
    app.own_client.replace_key(key.machine_id());
}

fn add_tag(app: &App) {
    let (name, earlier) = app.own_client.add_tag();
    log::info!(target: LOG, "another machine has the name of this one: programs here are the client {name}");
    // Until the two machines met, this node has counted only the programs here under that name.
    if let Some(earlier) = earlier {
        app.models.usage.rename(&earlier, &name);
        app.models
            .usage
            .rename(&earlier.of_batches(), &name.of_batches());
    }
}
