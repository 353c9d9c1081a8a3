//! Instances of one service find each other, and send each job to the least busy one: `service ADDRESS [SEED]...`
use axum::{Extension, Router, body::Body, http::StatusCode, response::Response, routing::post};
use maia::tokio::{Mesh, identity, shutdown_signal};
use std::time::Duration;
use tokio::{net::TcpListener, time::sleep, time::timeout};

#[tokio::main]
#[allow(clippy::print_stderr, reason = "events go to stderr")]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let mut args = std::env::args().skip(1);
    let own = args.next().ok_or("usage: service ADDRESS [SEED]...")?;
    let config = maia::Config::with_seeds(args)?;
    let listener = TcpListener::bind(own).await?;
    let mut me = identity("worker", listener.local_addr()?)?;
    me.services.push("jobs".parse()?);
    let mesh = Mesh::join(config, me).await?;
    tokio::spawn(mesh.events().log_with(|event| eprintln!("{event}")));
    let routes = Router::new()
        .route("/jobs", post(job))
        .route("/run", post(run));
    let routes = routes.layer(Extension(mesh.clone()));
    let serving = tokio::spawn(mesh.serve_with(listener, routes));
    shutdown_signal().await?; // Ctrl+C or SIGTERM
    mesh.leave().await;
    drop(timeout(Duration::from_secs(8), serving).await); // the last responses
    Ok(())
}

/// A client has a job: the least busy instance runs it. If that fails, another one runs it again.
async fn job(mesh: Extension<Mesh>, job: String) -> Result<Response, StatusCode> {
    let mut members = mesh.choose_service("jobs");
    while let Some(member) = members.next().await {
        let request = axum::http::Request::post("/run").body(job.clone().into());
        let response = mesh.send(member, request.expect("a valid path")).await;
        if let Some(response) = response.ok().filter(|it| it.status().is_success()) {
            return Ok(response.map(Body::new));
        }
    }
    Err(StatusCode::SERVICE_UNAVAILABLE)
}

/// An instance sends a job to this one.
async fn run(mesh: Extension<Mesh>, job: String) -> String {
    let _running = mesh.running(); // the others see how busy this instance is
    sleep(Duration::from_secs(1)).await;
    format!("{job}: done at {}\n", mesh.me().url())
}
