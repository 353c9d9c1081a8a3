//! A service that the clients of a mesh ask as an agent: `agent ADDRESS SEED`, then `astromeshctl run prices tea`
use axum::{Json, Router, routing::get, routing::post};
use maia::Config;
use maia::tokio::{Mesh, identity};
use serde_json::{Value, json};
use tokio::net::TcpListener;

#[tokio::main]
#[allow(clippy::print_stderr, reason = "events go to stderr")]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let mut args = std::env::args().skip(1);
    let own = args.next().ok_or("usage: agent ADDRESS SEED")?;
    let mut config = Config::with_seeds(args)?;
    // Instances with different mesh names reject each other.
    if let Ok(name) = std::env::var("MESH") {
        config.mesh = name.parse()?;
    }
    let listener = TcpListener::bind(own).await?;
    let mut me = identity("prices", listener.local_addr()?)?;
    me.agents.push("prices".parse()?);
    let mesh = match std::env::var("ASTROMESH_KEY") {
        Ok(key) => Mesh::builder(config, me).key(&key.parse()?).join().await?,
        Err(_) => Mesh::join(config, me).await?,
    };
    tokio::spawn(mesh.events().log_with(|event| eprintln!("{event}")));
    let routes = Router::new()
        .route("/v1/agents", get(describe))
        .route("/v1/agents/prices/run", post(run));
    mesh.serve_until_signal(listener, routes).await?;
    Ok(())
}

/// Says other programs, and models with tools, when to ask it.
async fn describe() -> Json<Value> {
    Json(json!({"agents": [{"name": "prices", "description": "Knows the price of each product"}]}))
}

async fn run(request: String) -> Json<Value> {
    let request: Value = serde_json::from_str(&request).unwrap_or_default();
    let product = request["query"].as_str().unwrap_or_default();
    Json(json!({"answer": format!("the price of {product} is 42")}))
}
