//! Joins a mesh, prints its members and events, and says so while it leads: `hello [SEED]...`
#![allow(clippy::print_stdout, reason = "an example prints its results")]
use std::time::Duration;
use tokio::time::sleep;

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await?;
    let config = maia::Config::with_seeds(std::env::args().skip(1))?;
    let mesh = maia::Mesh::join(config, maia::identity("hello", listener.local_addr()?)?).await?;
    tokio::spawn(mesh.serve(listener));
    tokio::spawn(mesh.events().log_with(|event| println!("{event}")));
    tokio::spawn(mesh.lead(|term| async move {
        // The task is cancelled when another instance takes over.
        loop {
            println!("I lead in term {term}");
            sleep(Duration::from_secs(2)).await;
        }
    }));
    loop {
        let members: Vec<_> = mesh.members().iter().map(|m| m.url().to_string()).collect();
        println!("members: {}", members.join(" "));
        sleep(Duration::from_secs(2)).await;
    }
}
