//! The lasting identity of this machine, and its memory.

use crate::app::App;
use astromesh_core::settings::Settings;
use astromesh_mesh::known_machines::{is_alive, machine_of};
use astromesh_mesh::{Membership, OwnFolder};
use maia::tokio::Tls;
use maia::view::View;
use std::sync::Arc;
use std::time::Duration;
use sysinfo::System;
use tokio::time::sleep;

/// The log target. Operators' filters name it, so it does not follow the module path.
const LOG: &str = "astromeshd::machine";

/// How often the node looks at the machines in the mesh.
const INTERVAL: Duration = Duration::from_secs(5);

/// How long another node may have the identity of this machine. After a restart, others still see the earlier process for a while.
const COPY_AFTER: Duration = Duration::from_secs(60);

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

/// Remembers the machines in the mesh. If the disk of this one was copied, it gets another identity. Runs until it is dropped.
pub(crate) async fn watch(app: Arc<App>) {
    let (Some(mesh), Some(tls)) = (&app.mesh, &app.router.node.tls) else {
        return;
    };
    let mut copied_for = Duration::ZERO;
    loop {
        sleep(INTERVAL).await;
        let view = mesh.view();
        mesh.announce_cards();
        remember(&app, mesh, &view);
        copied_for = match has_copy(&view) {
            true => copied_for + INTERVAL,
            false => Duration::ZERO,
        };
        if copied_for >= COPY_AFTER {
            copied_for = Duration::ZERO;
            replace_identity(&app.settings, mesh, tls);
        }
    }
}

/// Stores which machines are in the mesh, and what those have that fall asleep.
pub(crate) fn remember(app: &App, mesh: &Membership, view: &View) {
    let lists = app.router.inventory.others();
    mesh.machines.meet(view, |id| lists.get(id).cloned());
}

/// Whether another node has the identity of this machine. Of two, the one with the higher id says so.
fn has_copy(view: &View) -> bool {
    let Some(own) = view.me().and_then(|own| Some((own.id(), machine_of(own)?))) else {
        return false;
    };
    let mut others = view.members.iter().filter(|member| is_alive(member));
    others.any(|other| machine_of(other) == Some(own.1) && other.id() < own.0)
}

fn replace_identity(settings: &Settings, mesh: &Membership, tls: &Tls) {
    log::info!(target: LOG, "another machine has a copy of this one's identity: this one gets another");
    OwnFolder::remove_machine_key(settings);
    mesh.announce_machine(OwnFolder::identify(settings, tls));
}
