//! The routes for clients, for the platform, and for the other instances.

use crate::Error;
use crate::shards::Shards;
use crate::store::{Batch, Entry};
use axum::extract::{DefaultBodyLimit, Path, Request, State};
use axum::http::StatusCode;
use axum::middleware::map_request;
use axum::routing::{get, post};
use axum::{Extension, Json, Router};
use maia::wire::Peer;

/// A batch of such values must reach an owner within the timeout.
const MAX_VALUE_BYTES: usize = 64 << 10;

type Reply<T> = Result<T, (StatusCode, String)>;

pub(crate) fn all(shards: Shards) -> Router {
    let internal = Router::new()
        .route("/internal/get", post(get_here))
        .route("/internal/merge", post(merge_here))
        .route_layer(DefaultBodyLimit::disable())
        .route_layer(map_request(members_only));
    Router::new()
        .route("/keys/{key}", get(read).put(write))
        .route_layer(DefaultBodyLimit::max(MAX_VALUE_BYTES))
        .route("/readyz", get(ready))
        .route("/metrics", get(metrics))
        .merge(internal)
        .with_state(shards)
}

async fn read(shards: State<Shards>, key: Path<String>) -> Reply<String> {
    let value = shards
        .get(&key)
        .await
        .map_err(|error| unavailable(&error))?;
    value.ok_or((StatusCode::NOT_FOUND, "no such key\n".to_owned()))
}

async fn write(shards: State<Shards>, Path(key): Path<String>, value: String) -> Reply<()> {
    let stored = shards.put(key, value).await;
    stored.map_err(|error| unavailable(&error))
}

fn unavailable(error: &Error) -> (StatusCode, String) {
    (StatusCode::SERVICE_UNAVAILABLE, format!("{error}\n"))
}

async fn ready(shards: State<Shards>) -> StatusCode {
    if shards.mesh.node().view().is_ready() {
        StatusCode::OK
    } else {
        StatusCode::SERVICE_UNAVAILABLE
    }
}

/// In the text format of Prometheus.
async fn metrics(shards: State<Shards>) -> String {
    let view = shards.mesh.node().view();
    let metrics = [
        ("cache_entries", shards.store.len() as u64),
        ("mesh_members", shards.mesh.members().len() as u64),
        ("mesh_leader", u64::from(shards.mesh.is_leader())),
        ("mesh_quorum_problems", view.quorum_problems().len() as u64),
        ("mesh_failures_total", view.counters.failed_exchanges),
    ];
    let lines = metrics.map(|(name, value)| format!("{name} {value}\n"));
    lines.concat()
}

/// The port is open to clients too, and only members have the key of the mesh.
async fn members_only(peer: Extension<Peer>, request: Request) -> Result<Request, StatusCode> {
    if peer.is_verified {
        Ok(request)
    } else {
        Err(StatusCode::FORBIDDEN)
    }
}

async fn get_here(shards: State<Shards>, key: Json<String>) -> Json<Option<Entry>> {
    Json(shards.store.get(&key))
}

async fn merge_here(shards: State<Shards>, Json(batch): Json<Batch>) -> Json<()> {
    shards.store.merge(batch);
    Json(())
}
