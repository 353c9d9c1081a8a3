//! Instances of one service do each other's jobs, also if some of them die: `jobs ADDRESS FOLDER [SEED]...`
use axum::{Extension, Router, extract::Path, http::StatusCode, routing};
use maia::tokio::{Jobs, Mesh, identity};
use std::{io, io::ErrorKind, time::Duration};
use tokio::{net::TcpListener, time::sleep};

#[tokio::main]
#[allow(clippy::print_stderr, reason = "events go to stderr")]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let mut args = std::env::args().skip(1);
    let usage = "usage: jobs ADDRESS FOLDER [SEED]...";
    let (own, folder) = (args.next().ok_or(usage)?, args.next().ok_or(usage)?);
    let mut config = maia::Config::with_seeds(args)?;
    // Instances with different mesh names reject each other.
    if let Ok(name) = std::env::var("MESH") {
        config.mesh = name.parse()?;
    }
    let listener = TcpListener::bind(own).await?;
    let me = identity("worker", listener.local_addr()?)?;
    let mesh = Mesh::join(config, me).await?;
    tokio::spawn(mesh.events().log_with(|event| eprintln!("{event}")));
    let jobs = mesh.jobs_builder("reports", folder).concurrency_limit(8);
    let jobs = jobs.run(write_report).await?;
    let routes = Router::new()
        .route("/jobs", routing::post(add))
        .route("/jobs/{id}", routing::get(result));
    let routes = routes.layer(Extension(jobs));
    // At Ctrl+C or SIGTERM, this hands the jobs over. It fails if no other instance has some of them.
    mesh.serve_until_signal(listener, routes).await?;
    Ok(())
}

/// Does one job. If this instance dies, another one begins it anew.
async fn write_report(customer: Vec<u8>) -> String {
    sleep(Duration::from_secs(2)).await;
    format!("report of {}\n", String::from_utf8_lossy(&customer))
}

/// A client hands in a job, and gets its id.
async fn add(jobs: Extension<Jobs>, customer: String) -> Result<String, (StatusCode, String)> {
    jobs.add(customer).await.map_err(|error| to_status(&error))
}

/// A client asks any instance for the result.
async fn result(jobs: Extension<Jobs>, id: Path<String>) -> Result<Vec<u8>, (StatusCode, String)> {
    jobs.result(&id).await.map_err(|error| to_status(&error))
}

fn to_status(error: &io::Error) -> (StatusCode, String) {
    let status = match error.kind() {
        ErrorKind::NotFound => StatusCode::NOT_FOUND,
        // The client asks again, and its load balancer chooses another instance.
        ErrorKind::NotConnected | ErrorKind::TimedOut => StatusCode::SERVICE_UNAVAILABLE,
        ErrorKind::QuotaExceeded | ErrorKind::StorageFull => StatusCode::INSUFFICIENT_STORAGE,
        _ => StatusCode::INTERNAL_SERVER_ERROR,
    };
    (status, error.to_string())
}
