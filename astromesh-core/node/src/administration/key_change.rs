//! Replaces the key of the mesh on this node, if the node keeps it itself.

use crate::api::call::{Call, HandlerResult, conflict};
use crate::app::App;
use crate::joining::leave_and_join::{self, DRAIN_TIMEOUT};
use astromesh_core::api::{Done, KeyChange};
use astromesh_core::http::response::json;
use astromesh_mesh::OwnFolder;
use hyper::StatusCode;
use maia::Invalid;
use maia::key::{Key, Keys};
use maia::tokio::Tls;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::task::spawn_blocking;
use tokio::time::Instant;

/// The log target. Operators' filters name it, so it does not follow the module path.
const LOG: &str = "astromeshd::key_change";

/// How often the node looks whether another one has found its key to be revoked.
const INTERVAL: Duration = Duration::from_secs(1);

/// `POST /v1/mesh/key`: another member replaces the key.
pub(crate) async fn change_keys(call: Call<'_>) -> HandlerResult {
    let app = call.app;
    let change = call.read_from_administrator().await?;
    apply(app, &change).await.map_err(conflict)?;
    Ok(json(StatusCode::OK, &Done::default()))
}

async fn apply(app: &Arc<App>, change: &KeyChange) -> Result<(), String> {
    let store = KeyStore::of(app)?;
    let parse = |text: &Option<String>| text.as_deref().map(str::parse).transpose();
    let invalid = |error: Invalid| error.to_string();
    let keys: Option<Keys> = parse(&change.keys).map_err(invalid)?;
    let revoked: Option<Keys> = parse(&change.revoked).map_err(invalid)?;
    if let Some(keys) = &keys {
        store.replace(keys).await?;
    }
    match &revoked {
        Some(revoked) => store.revoke(revoked).await,
        None => Ok(()),
    }
}

/// The keys of a node that keeps them itself.
#[derive(Clone)]
pub(crate) struct KeyStore {
    app: Arc<App>,
    tls: Tls,
    folder: OwnFolder,
}

impl KeyStore {
    /// # Errors
    /// Says where else the key is.
    pub(crate) fn of(app: &Arc<App>) -> Result<Self, String> {
        let tls = app.context.node.tls.clone().ok_or("it has no key")?;
        let folder = OwnFolder::of(&app.settings.environment).ok_or("it has no home folder")?;
        folder.check_key(&app.settings)?;
        let app = Arc::clone(app);
        Ok(Self { app, tls, folder })
    }

    /// Accepts these keys and no others from now on.
    pub(crate) async fn replace(&self, keys: &Keys) -> Result<(), String> {
        self.change(keys, Self::replace_locked).await
    }

    /// Has nodes with one of these keys learn that it is revoked for ever. This node uses them no more, if it has others.
    pub(crate) async fn revoke(&self, revoked: &Keys) -> Result<(), String> {
        self.change(revoked, Self::revoke_locked).await
    }

    /// A change writes files, so it runs on a thread for which no other request waits.
    async fn change(
        &self,
        keys: &Keys,
        change: fn(&Self, &Keys) -> Result<(), String>,
    ) -> Result<(), String> {
        let (store, keys) = (self.clone(), keys.clone());
        let changed = spawn_blocking(move || {
            let _guard = store.app.key_change.lock();
            change(&store, &keys)
        });
        changed.await.map_err(|error| error.to_string())?
    }

    fn replace_locked(&self, keys: &Keys) -> Result<(), String> {
        self.folder.write_keys(keys).map_err(not_written)?;
        // A removed machine may have a code.
        self.app.codes.end_all();
        self.app.server.end_invitations();
        self.tls.set_keys(keys);
        if let Some(mesh) = &self.app.mesh {
            mesh.announce_keys(keys);
        }
        log::info!(target: LOG, "this node has the keys {} now", keys.id_list());
        Ok(())
    }

    fn revoke_locked(&self, revoked: &Keys) -> Result<(), String> {
        let all = self.folder.revoke(revoked).map_err(not_written)?;
        log::info!(target: LOG, "revoked: {}", revoked.id_list());
        let keys = self.tls.keys();
        let is_valid = |key: &&Key| !all.iter().any(|revoked| revoked.id() == key.id());
        let valid: Vec<Key> = keys.iter().filter(is_valid).cloned().collect();
        let replaced = match Keys::new(valid) {
            Some(valid) if valid.ids().eq(keys.ids()) => Ok(()),
            Some(valid) => self.replace_locked(&valid),
            None => {
                log::warn!(target: LOG, "the key of this node is revoked: it is in no mesh any more");
                self.app.has_lost_mesh.store(true, Ordering::Relaxed);
                self.app.restart.notify_one();
                Ok(())
            }
        };
        // This comes last: while the node still has a revoked key, it accepts new connections with that key and refuses their requests.
        self.tls.set_revoked(&all);
        replaced
    }
}

#[expect(clippy::needless_pass_by_value, reason = "map_err passes a value")]
fn not_written(error: io::Error) -> String {
    format!("cannot write its key: {error}")
}

/// Stops using keys that other members have proved to be revoked. Runs until it is dropped.
pub(crate) async fn watch(app: Arc<App>) {
    let Some(tls) = &app.context.node.tls else {
        return;
    };
    let mut has_warned = false;
    while !app.has_lost_mesh.load(Ordering::Relaxed) {
        app.context.node.ticker.tick(INTERVAL).await;
        let Some(found) = tls.found_revoked() else {
            continue;
        };
        let store = KeyStore::of(&app);
        let can_stay = store.is_ok() && tls.keys().ids().any(|id| found.ids().all(|it| it != id));
        let Err(reason) = async { store?.revoke(&found).await }.await else {
            has_warned = false;
            continue;
        };
        if !can_stay {
            log::error!(
                target: LOG,
                "the key of this node is revoked, because a machine was removed from the mesh: replace it and restart the node ({reason})"
            );
            leave_and_join::leave(&app, Instant::now() + DRAIN_TIMEOUT).await;
            return;
        }
        if !has_warned {
            log::error!(target: LOG, "this node still accepts a revoked key: {reason}; repair its disk, or stop the node");
            has_warned = true;
        }
    }
}
