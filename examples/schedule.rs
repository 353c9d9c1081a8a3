//! One of several instances does a job, and another one goes on if it ends: `schedule ADDRESS [SEED]...`
#![allow(clippy::print_stdout, reason = "an example prints its results")]
use maia::Config;
use maia::tokio::{Mesh, identity, shutdown_signal};
use std::time::Duration;
use tokio::{net::TcpListener, time};

#[tokio::main]
#[allow(clippy::print_stderr, reason = "events go to stderr")]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let mut args = std::env::args().skip(1);
    let own = args.next().ok_or("usage: schedule ADDRESS [SEED]...")?;
    let mut config = Config::with_seeds(args)?;
    // Instances with different mesh names reject each other.
    if let Ok(name) = std::env::var("MESH") {
        config.mesh = name.parse()?;
    }
    let listener = TcpListener::bind(own).await?;
    let me = identity("scheduler", listener.local_addr()?)?;
    let mesh = Mesh::join(config, me).await?;
    tokio::spawn(mesh.events().log_with(|event| eprintln!("{event}")));
    tokio::spawn(mesh.serve(listener));
    tokio::spawn(mesh.lead(clean_up));
    shutdown_signal().await?;
    mesh.leave().await;
    Ok(())
}

/// Runs on the leader, and is dropped when another one leads.
async fn clean_up(term: u64) {
    let mut times = time::interval(Duration::from_secs(1));
    loop {
        times.tick().await;
        // A database can reject an earlier leader: DELETE … WHERE leader <= $term
        println!("leader {term} cleans up");
    }
}
