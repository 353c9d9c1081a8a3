//! The part of the daemon in `astromeshctl service install`, which moves the folder of a node to the system service.

use astromesh_core::config::settings::{ServiceRecord, Settings, service_folder};
use astromesh_core::storage::STOP_REQUEST;
use astromesh_core::ticker::Ticker;
use std::fs;
use std::future::pending;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::sync::mpsc::UnboundedSender;
use tokio::sync::oneshot::Receiver;
use tokio::task::spawn_blocking;

/// The log target of the start and the end of the program.
const LOG: &str = "astromeshd";

const INTERVAL: Duration = Duration::from_secs(1);

/// Sends to `stop` when the command asks this node to shut down. `started` gets the folder of the node, if it has one.
pub(crate) async fn forward_stop_request(
    started: Receiver<(PathBuf, Ticker)>,
    stop: &UnboundedSender<&'static str>,
) -> ! {
    let Ok((folder, ticker)) = started.await else {
        pending::<!>().await
    };
    let request = folder.join(STOP_REQUEST);
    loop {
        ticker.tick(INTERVAL).await;
        let request = request.clone();
        // It may be on a slow network drive.
        if let Ok(Ok(())) = spawn_blocking(move || fs::remove_file(request)).await {
            break;
        }
    }
    log::warn!(target: LOG, "this node shuts down, because the system service takes its place");
    stop.send("service install")
        .expect("the supervisor outlives this");
    pending().await
}

/// Warns if this node starts in the folder from which it was moved.
pub(crate) fn warn_if_moved(settings: &Settings) {
    let folder = service_folder();
    if let Some(record) = ServiceRecord::read(&folder)
        && own_folder(settings) == Some(&record.moved_from)
        && record.node == settings.node_name.as_str()
    {
        log::warn!(target: LOG,
            "this node starts without the data and the settings that were moved to {}: sudo astromeshctl service install starts the node that has them",
            folder.display()
        );
    }
}

fn own_folder(settings: &Settings) -> Option<&Path> {
    settings.environment.own_file()?.parent()
}
