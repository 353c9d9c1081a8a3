//! Reads again what this node has read from files, and applies what has changed: the configuration, keys, secrets and agents.
//!
//! Each second the contents are compared, because notifications of the system do not reach into every mounted volume. A file with an
//! error changes nothing, and does not keep a new key from being used. Some settings need a restart. The log and the status of the node
//! name both.

use crate::app::App;
use astromesh_core::config::agent::folder::{Changes, Folder};
use astromesh_core::config::error::ConfigError;
use astromesh_core::config::settings::Settings;
use astromesh_core::http::chain;
use astromesh_telemetry::logging;
use maia::key::Keys;
use maia::tokio::Tls;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::spawn_blocking;

/// The log target. Operators' filters name it, so it does not follow the module path.
const LOG: &str = "astromeshd::reload";

const INTERVAL: Duration = Duration::from_secs(1);

/// The keys whose changes need no restart, and the sections.
const APPLIED: [&str; 6] = [
    "spec.log.level",
    "spec.api.revoked",
    "spec.api.tls.",
    "spec.providers",
    "spec.models.",
    "spec.channels.",
];

/// What has been read.
struct Files {
    settings: Arc<Settings>,
    /// `None` on a node without agents.
    agents: Option<Folder>,
}

/// What is new.
#[derive(Default)]
struct News {
    /// If the configuration or a secret has changed.
    settings: Option<Settings>,
    error: Option<ConfigError>,
    agents: Changes,
}

impl Files {
    fn look(&mut self) -> News {
        let mut news = News::default();
        if self.settings.have_files_changed() {
            match self.settings.reload() {
                Ok(settings) => news.settings = Some(settings),
                Err(error) => {
                    news.error = Some(error);
                    news.settings = self.settings.reload_secrets().ok();
                }
            }
        }
        if let Some(folder) = &mut self.agents {
            news.agents = folder.poll();
        }
        news
    }
}

/// Looks at the files again and again. Runs until it is dropped.
pub(crate) async fn watch(app: Arc<App>, agents: Option<Folder>) {
    let settings = Arc::clone(&app.settings);
    let mut key = KeyFile::new(&settings);
    let mut files = Files { settings, agents };
    let mut last_error = None;
    loop {
        app.context.node.ticker.tick(INTERVAL).await;
        // They may be on a slow network drive.
        let look = spawn_blocking(move || {
            let news = files.look();
            (files, news)
        });
        let news;
        (files, news) = match look.await {
            Ok(looked) => looked,
            Err(error) => {
                log::error!(target: LOG, "files are no longer read again; restart the node: {error}");
                return;
            }
        };
        if let Some(error) = &news.error {
            let error = chain(error);
            log::warn!(target: LOG, "the settings stay as they are: {error}");
            last_error = Some(error);
        } else if news.settings.is_some() {
            last_error = None;
        }
        if news.error.is_some() || news.settings.is_some() {
            app.context
                .metrics
                .count_configuration_load(news.error.is_none());
        }
        let has_secrets = news.settings.is_some();
        if let Some(settings) = news.settings {
            apply(&app, &files.settings, &settings);
            files.settings = Arc::new(settings);
        }
        // A key that no other node has today may be right tomorrow.
        key.apply(&app, &files.settings);
        let rejected = last_error.iter().chain(&key.problem).cloned().collect();
        app.rejected_settings.store(Arc::new(rejected));
        if let Some(folder) = &files.agents {
            if news.agents.files {
                app.agents.report_rejected(folder);
            }
            if news.agents.files || has_secrets {
                app.agents.reload(folder).await;
            }
        }
    }
}

/// Applies what has changed since `before`, except the key.
fn apply(app: &App, before: &Settings, settings: &Settings) {
    let origin = &settings.origin;
    let (providers, revoked) = (&settings.providers, &settings.api.revoked);
    if *providers != before.providers {
        app.models.replace_providers(providers);
        let names = list(providers.iter().map(|provider| provider.name.as_str()));
        log::info!(target: LOG, "{origin}: the model providers are now: {names}");
    }
    if *revoked != before.api.revoked {
        app.access.revoke(revoked.clone());
        let names = list(revoked.iter().map(String::as_str));
        log::info!(target: LOG, "{origin}: the revoked clients are now: {names}");
    }
    let levels = settings.log.levels();
    if levels != before.log.levels() {
        match logging::set_levels(&levels) {
            Ok(_) => log::info!(target: LOG, "{origin}: the log level is now {levels}"),
            Err(error) => log::warn!(target: LOG, "{origin}: the log level stays: {error}"),
        }
    }
    if settings.certificate != before.certificate {
        app.server.set_certificate(settings.certificate.as_ref());
        log::info!(target: LOG, "{origin}: new connections get another certificate");
    }
    app.copies.permit(settings.models);
    app.agents.channels.replace(&settings.channels);
    let store = settings.session_store.as_ref();
    let password = store.and_then(|store| store.password.as_ref());
    app.agents.hosted.set_store_password(password);

    let mut keys = app.settings.changed_keys(settings);
    keys.retain(|key| !APPLIED.iter().any(|applied| key.starts_with(applied)));
    let waiting = app.needs_restart.swap(Arc::new(keys.clone()));
    if !keys.is_empty() && keys != *waiting {
        let keys = keys.join(", ");
        log::info!(target: LOG, "{origin}: these changes take effect after a restart: {keys}");
    }
    let known = app.warnings.swap(Arc::new(settings.warnings.clone()));
    for warning in &settings.warnings {
        if !known.contains(warning) {
            log::warn!(target: LOG, "{warning}");
        }
    }
}

/// The keys in the settings.
struct KeyFile {
    /// The ids of the keys in use.
    applied: Option<String>,
    /// Why the present ones were not.
    problem: Option<String>,
}

impl KeyFile {
    fn new(settings: &Settings) -> Self {
        Self {
            applied: settings.key.as_ref().map(|key| key.keys.id_list()),
            problem: None,
        }
    }

    /// Uses new keys in the settings, unless no other node has one of them: a mistake must not end a mesh. The node itself may have other
    /// keys for a moment, before its file is read again.
    fn apply(&mut self, app: &App, settings: &Settings) {
        let (Some(tls), Some(key)) = (&app.context.node.tls, &settings.key) else {
            return;
        };
        let ids = Some(key.keys.id_list());
        if ids == self.applied {
            self.problem = None;
            return;
        }
        let problem = match key.keys.ids().eq(tls.keys().ids()) {
            true => None,
            false => replace_key(app, tls, &key.keys).err(),
        };
        match &problem {
            None => self.applied = ids,
            Some(reason) if problem != self.problem => {
                let current = tls.keys().id_list();
                log::warn!(target: LOG, "the key of this node stays {current}: {reason}");
            }
            Some(_) => {}
        }
        self.problem = problem;
    }
}

fn replace_key(app: &App, tls: &Tls, keys: &Keys) -> Result<(), String> {
    // The file may have been read between the two calls of a removal.
    if let Some(id) = keys.ids().find(|id| tls.is_revoked(*id)) {
        return Err(format!("the key {id} is revoked; remove it from the file"));
    }
    let ids = keys.id_list();
    if let Some(mesh) = &app.mesh
        && app.settings.requires_key()
        // A node that has left does not know what the others do.
        && !mesh.view().left
    {
        let (with, without) = mesh.members_by_key(keys);
        if with == 0 && !without.is_empty() {
            return Err(format!(
                "no other node has {ids}; give each node the old key and the new one first"
            ));
        }
        if !without.is_empty() {
            let names = without.join(", ");
            log::warn!(target: LOG, "these nodes have none of the keys {ids}, and are lost: {names}");
        }
    }
    if let Some(mesh) = &app.mesh {
        mesh.follow_rotation(keys)?;
    }
    tls.set_keys(keys);
    if let Some(mesh) = &app.mesh {
        mesh.announce_keys(keys);
    }
    log::info!(target: LOG, "this node has the keys {ids} now");
    Ok(())
}

fn list<'a>(names: impl Iterator<Item = &'a str>) -> String {
    let names: Vec<&str> = names.collect();
    match names.is_empty() {
        true => "none".to_owned(),
        false => names.join(", "),
    }
}
