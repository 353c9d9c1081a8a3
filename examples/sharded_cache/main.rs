//! A service for production: a sharded cache, whose leader runs a task.
//!
//! Each key is stored at its first two owners, so it survives a crash, and reads find it while it moves. Clients call `PUT` and
//! `GET /keys/KEY` at any instance. `/readyz` and `/metrics` are for the platform. The settings are variables:
//!
//! | variable | meaning |
//! | --- | --- |
//! | `CACHE_NAME` | a stable name for the instance, such as its pod name in a StatefulSet |
//! | `CACHE_ADDRESS` | where it listens, and the other instances call it, such as `10.0.0.7:9000` |
//! | `CACHE_KEY` | the key of the mesh |
//! | `CACHE_TIMEOUT_SECONDS` | how long a request waits for an owner; 1 by default |
//! | `CACHE_MAIA_SEEDS`, `CACHE_MAIA_MESH`, `CACHE_MAIA_EXPECTED_NODES`, … | the fields of `maia::Config` |

mod rates;
mod routes;
mod shards;
mod store;

use figment::{Figment, providers::Env};
use maia::tokio::shutdown_signal;
use maia::{Command, Config, Event, Mesh};
use shards::Shards;
use std::net::SocketAddr;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;
use tokio::{net::TcpListener, time::sleep};

/// The time in which a load balancer notices that this instance is no longer ready.
const STOP_DELAY: Duration = Duration::from_secs(2);

type Error = Box<dyn std::error::Error + Send + Sync>;

#[derive(serde::Deserialize)]
struct Settings {
    name: String,
    address: SocketAddr,
    key: String,
    timeout_seconds: Option<u64>,
}

#[tokio::main]
async fn main() -> ExitCode {
    tracing_subscriber::fmt().init();
    match run().await {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            tracing::error!("{error}");
            ExitCode::FAILURE
        }
    }
}

async fn run() -> Result<(), Error> {
    let settings: Settings = Figment::from(Env::prefixed("CACHE_")).extract()?;
    let config: Config = Figment::from(Env::prefixed("CACHE_MAIA_")).extract()?;
    let listener = TcpListener::bind(settings.address).await?;
    let mut me = maia::identity(&settings.name, listener.local_addr()?)?;
    // Keys follow the id, so they return to this instance after a restart.
    me.id = settings.name.parse()?;
    me.services.push(shards::SERVICE.parse()?);
    let builder = Mesh::builder(config, me).key(&settings.key.parse()?);
    let mesh = builder.join().await?;
    tokio::spawn(mesh.events().log_with(|event| log(&event)));

    let shards = Shards {
        mesh: mesh.clone(),
        store: Arc::default(),
        timeout: Duration::from_secs(settings.timeout_seconds.unwrap_or(1)),
    };
    tokio::spawn(shards.clone().keep_balanced());
    let cache = shards.clone();
    tokio::spawn(mesh.lead(move |term| rates::keep_fresh(cache.clone(), term)));

    let server = mesh.serve_until_signal(listener, routes::all(shards.clone()));
    server.signal(drain_at_signal(mesh)).await?;
    // The port is closed, so no write can arrive after this handover.
    shards.rebalance().await
}

fn log(event: &Event) {
    if event.is_problem() {
        tracing::warn!("{event}");
    } else {
        tracing::info!("{event}");
    }
}

/// An instance that drains is not ready, owns no keys and does not lead, but still answers.
async fn drain_at_signal(mesh: Mesh) {
    if let Err(error) = shutdown_signal().await {
        tracing::error!("cannot wait for a signal: {error}");
    }
    mesh.node().tell(Command::Drain);
    sleep(STOP_DELAY).await;
}
