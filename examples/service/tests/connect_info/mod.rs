//! The layer of the guide that gives handlers of axum the address of their client.

use axum::extract::{ConnectInfo, Request};
use axum::{Extension, Router, middleware::map_request, routing::get};
use maia::{Config, Mesh};
use std::net::SocketAddr;
use tokio::net::TcpListener;

fn with_connect_info(routes: Router) -> Router {
    async fn add(client: Extension<SocketAddr>, mut request: Request) -> Request {
        request.extensions_mut().insert(ConnectInfo(client.0));
        request
    }
    routes.layer(map_request(add))
}

#[tokio::test]
async fn a_handler_can_read_the_address_of_its_client() {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let address = listener.local_addr().expect("an address");
    let me = maia::identity("web", address).expect("a valid name");
    let mesh = Mesh::join(Config::default(), me).await.expect("valid");
    let handler = async |ConnectInfo(client): ConnectInfo<SocketAddr>| client.ip().to_string();
    let routes = with_connect_info(Router::new().route("/", get(handler)));
    tokio::spawn(mesh.serve_with(listener, routes));
    assert_eq!(super::ask(address, "GET", "/").await.1, "127.0.0.1");
}

#[test]
fn the_guide_shows_this_layer() {
    let source = include_str!("mod.rs");
    let layer = source.split("\n\n").find(|it| it.starts_with("fn with_"));
    assert!(include_str!("../../../../maia/GUIDE.md").contains(layer.expect("it is above")));
}
