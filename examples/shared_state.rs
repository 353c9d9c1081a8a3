//! Each instance shares a text that is too large for its metadata: `shared_state ADDRESS [SEED]...`
//!
//! `PUT /state` replaces the text of an instance, which then publishes a new version. All members
//! see that, and fetch the text. `GET /copies` returns the texts that an instance has fetched.
#![allow(clippy::print_stderr, reason = "errors go to stderr")]
use axum::http::{Request, StatusCode};
use axum::{Router, extract::State, routing::get};
use http_body_util::{BodyExt, Limited};
use maia::{Config, Member, Mesh, NodeId};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::{net::TcpListener, sync::Mutex, time::timeout};

type Error = Box<dyn std::error::Error + Send + Sync>;

const VERSION_KEY: &str = "state";
/// As much as axum accepts in a request.
const MAX_BYTES: usize = 2 << 20;
const FETCH_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Default)]
struct Versioned {
    /// It can begin at 0 after each start, because each start has a new id.
    version: u64,
    text: String,
}

struct App {
    mesh: Mesh,
    own: Mutex<Versioned>,
    copies: Mutex<BTreeMap<NodeId, Versioned>>,
}

#[tokio::main]
async fn main() -> Result<(), Error> {
    let mut args = std::env::args().skip(1);
    let own = args.next().ok_or("usage: shared_state ADDRESS [SEED]...")?;
    let listener = TcpListener::bind(own).await?;
    let me = maia::identity("sharer", listener.local_addr()?)?;
    let mut config = Config::with_seeds(args)?;
    // Instances with different mesh names reject each other.
    if let Ok(name) = std::env::var("MESH") {
        config.mesh = name.parse()?;
    }
    let mesh = Mesh::join(config, me).await?;
    let app = Arc::new(App {
        mesh: mesh.clone(),
        own: Mutex::default(),
        copies: Mutex::default(),
    });
    tokio::spawn(follow(Arc::clone(&app)));
    let routes = Router::new()
        .route("/state", get(own_text).put(publish))
        .route("/copies", get(copies))
        .with_state(app);
    mesh.serve_until_signal(listener, routes).await?;
    Ok(())
}

/// Stores the text first, so that no member fetches an older one for the new version.
async fn publish(app: State<Arc<App>>, text: String) -> Result<(), (StatusCode, String)> {
    let mut own = app.own.lock().await;
    own.text = text;
    own.version += 1;
    let version = own.version.to_string();
    let published = app.mesh.set_metadata(VERSION_KEY, &version).await;
    published.map_err(|error| (StatusCode::SERVICE_UNAVAILABLE, error.to_string()))
}

async fn own_text(app: State<Arc<App>>) -> String {
    app.own.lock().await.text.clone()
}

async fn copies(app: State<Arc<App>>) -> String {
    let mut lines = String::new();
    for (id, copy) in app.copies.lock().await.iter() {
        lines += &format!("{id}: {}\n", copy.text);
    }
    lines
}

/// Keeps the copies up to date. Each gossip round has a view, so a failed fetch is repeated.
async fn follow(app: Arc<App>) {
    let mut views = app.mesh.views();
    while views.next().await.is_some() {
        let members = app.mesh.members();
        let is_member = |id: &NodeId| members.iter().any(|member| member.id() == id);
        app.copies.lock().await.retain(|id, _| is_member(id));
        for member in &members {
            if let Err(error) = update_copy(&app, member).await {
                eprintln!("cannot fetch the text of {}: {error}", member.url());
            }
        }
    }
}

async fn update_copy(app: &App, member: &Member) -> Result<(), Error> {
    let Some(version) = member.metadata().get(VERSION_KEY) else {
        return Ok(());
    };
    let (id, version) = (member.id(), version.parse()?);
    if app.copies.lock().await.get(id).map(|copy| copy.version) != Some(version) {
        let text = timeout(FETCH_TIMEOUT, fetch(&app.mesh, id)).await??;
        let copy = Versioned { version, text };
        app.copies.lock().await.insert(id.clone(), copy);
    }
    Ok(())
}

async fn fetch(mesh: &Mesh, id: &NodeId) -> Result<String, Error> {
    let request = Request::get("/state").body(String::new())?;
    let response = mesh.client("state").to_member(id).send(request).await?;
    if response.status() != StatusCode::OK {
        return Err(format!("it has responded with {}", response.status()).into());
    }
    let body = Limited::new(response.into_body(), MAX_BYTES);
    Ok(String::from_utf8(body.collect().await?.to_bytes().into())?)
}
