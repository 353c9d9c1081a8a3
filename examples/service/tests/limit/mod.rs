//! The guide's routes with a limit.

use axum::http::{Request, StatusCode};
use axum::{Router, extract::State, routing::post};
use maia::{Config, Mesh};
use tokio::net::TcpListener;
use tokio::task::JoinSet;

async fn call(mesh: Mesh, path: &str) -> StatusCode {
    let request = Request::post(path).body(String::new()).expect("a path");
    let response = mesh.client("reports").late_binding().send(request).await;
    response.expect("a response").status()
}

async fn forward(mesh: State<Mesh>) -> StatusCode {
    call(mesh.0, "/run").await
}

async fn run() {}

#[tokio::test]
async fn more_jobs_than_slots_do_not_block_each_other() {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let address = listener.local_addr().expect("it is bound");
    let mut me = maia::identity("worker", address).expect("a valid name");
    me.services.push("reports".parse().expect("a label"));
    let mesh = Mesh::join(Config::default(), me).await.expect("it starts");
    // In the guide
    let work = Router::new()
        .route("/run", post(run))
        .with_state(mesh.clone());
    let routes = Router::new()
        .route("/", post(forward))
        .fallback_service(mesh.limit(4, 100, work))
        .with_state(mesh.clone());
    // In the guide up to here.
    tokio::spawn(mesh.serve_with(listener, routes));
    let jobs: JoinSet<_> = (0..12).map(|_| call(mesh.clone(), "/")).collect();
    assert_eq!(jobs.join_all().await, [StatusCode::OK; 12]);
}

#[test]
fn the_routes_are_in_the_guide() {
    let without_spaces = |text: &str| text.split_whitespace().collect::<String>();
    let routes = include_str!("mod.rs").split("// In the guide").nth(1);
    let guide = without_spaces(include_str!("../../../../maia/GUIDE.md"));
    assert!(guide.contains(&without_spaces(routes.expect("they are above"))));
}
