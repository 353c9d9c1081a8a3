//! A gRPC service shares its port with the mesh: clients speak HTTP/2 without TLS, and members with it.

use hyper_util::client::legacy::connect::HttpConnector;
use lab::eventually;
use maia::key::{Key, Keys};
use maia::tokio::{Connector, Mesh, Tls, identity};
use maia::{Config, Url};
use tokio::net::TcpListener;
use tonic::transport::{Channel, Endpoint};
use tonic_health::ServingStatus;
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_client::HealthClient;

async fn start(seed: Option<&Url>, keys: Option<&Keys>) -> Mesh {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let me = identity("health", listener.local_addr().expect("an address"));
    let me = me.expect("a valid name");
    let config = Config {
        seeds: seed.cloned().into_iter().collect(),
        ..Config::default()
    };
    let mesh = match keys {
        Some(keys) => Mesh::join_with_key(config, me, keys).await,
        None => Mesh::join(config, me).await,
    };
    let mesh = mesh.expect("a valid configuration");
    let (reporter, service) = tonic_health::server::health_reporter();
    reporter
        .set_service_status("prices", ServingStatus::Serving)
        .await;
    tokio::spawn(mesh.serve_with(listener, service));
    mesh
}

async fn is_serving(channel: Channel) -> bool {
    let request = HealthCheckRequest {
        service: "prices".to_owned(),
    };
    let answer = HealthClient::new(channel).check(request).await;
    let answer = answer.expect("an answer").into_inner();
    answer.status == ServingStatus::Serving as i32
}

#[tokio::test]
async fn a_grpc_service_shares_its_port_with_the_mesh() {
    let keys = Keys::from(Key::generate());
    for keys in [None, Some(&keys)] {
        let first = start(None, keys).await;
        let url = first.me().url().clone();
        let second = start(Some(&url), keys).await;
        eventually("they meet over HTTP/1.1", || second.members().len() == 2).await;
        let endpoint = Endpoint::from_shared(url.to_string()).expect("a URL");
        let channel = endpoint.connect().await.expect("HTTP/2");
        assert!(is_serving(channel).await);
        let Some(keys) = keys else { continue };
        let member = Connector {
            tcp: HttpConnector::new(),
            tls: Some(Tls::new(keys)),
        };
        let channel = endpoint.connect_with_connector(member).await;
        assert!(is_serving(channel.expect("HTTP/2 with TLS")).await);
    }
}
