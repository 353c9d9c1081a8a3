//! Instances of one service find each other, and send each request to the least busy one: `service ADDRESS [SEED]...`
#![allow(clippy::print_stderr, reason = "events go to stderr")]
use axum::http::{Request, StatusCode};
use axum::{Router, extract::State, response::IntoResponse, routing::post};
use maia::{Config, Mesh};
use std::time::Duration;
use tokio::{net::TcpListener, time::sleep};

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let mut args = std::env::args().skip(1);
    let own = args.next().ok_or("usage: service ADDRESS [SEED]...")?;
    let listener = TcpListener::bind(own).await?;
    let mut me = maia::identity("worker", listener.local_addr()?)?;
    me.services.push("reports".parse()?);
    let mut config = Config::with_seeds(args)?;
    // Instances with different mesh names reject each other.
    if let Ok(name) = std::env::var("MESH") {
        config.mesh = name.parse()?;
    }
    // Without a key, the mesh stays on this machine.
    let mesh = match std::env::var("MESH_KEY") {
        Ok(key) => Mesh::builder(config, me).key(&key.parse()?).join().await?,
        Err(_) => Mesh::join(config, me).await?,
    };
    eprintln!("this instance has the id {}", mesh.me().id());
    tokio::spawn(mesh.events().log_with(|event| eprintln!("{event}")));
    let routes = Router::new()
        .route("/run", post(run))
        .fallback(post(forward))
        .with_state(mesh.clone());
    mesh.serve_until_signal(listener, routes).await?; // Ctrl+C or SIGTERM
    Ok(())
}

/// A client orders a report: the least busy instance runs it.
/// If that instance fails or hangs, another one runs it again.
async fn forward(mesh: State<Mesh>, name: String) -> impl IntoResponse {
    let request = Request::post("/run").body(name).expect("a valid path");
    let workers = mesh.client("reports").idempotent();
    let workers = workers.attempt_timeout(Duration::from_secs(5)); // more than a report takes
    let response = workers.send(request).await;
    response.map_err(|error| (StatusCode::SERVICE_UNAVAILABLE, error.to_string()))
}

/// An instance forwards an order to this one.
async fn run(mesh: State<Mesh>, name: String) -> String {
    let _running = mesh.running(); // the others see how busy this instance is
    sleep(Duration::from_secs(1)).await;
    format!("{name}: done at {}\n", mesh.me().url())
}
