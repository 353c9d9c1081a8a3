//! A gRPC service shares its port with the mesh: clients speak HTTP/2 without TLS, and members with it.

use hyper_util::client::legacy::connect::HttpConnector;
use lab::eventually;
use maia::key::{Key, Keys};
use maia::tokio::{Connector, Mesh, SendError, SendErrorKind, Tls, identity};
use maia::{Config, Url};
use std::error::Error;
use tokio::net::TcpListener;
use tonic::transport::{Channel, Endpoint};
use tonic_health::ServingStatus;
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_client::HealthClient;

async fn start(seed: Option<&Url>, keys: Option<&Keys>) -> Mesh {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let me = identity("health", listener.local_addr().expect("an address"));
    let mut me = me.expect("a valid name");
    me.services.push("health".parse().expect("a label"));
    let config = Config {
        seeds: seed.cloned().into_iter().collect(),
        ..Config::default()
    };
    let mesh = match keys {
        Some(keys) => Mesh::builder(config, me).key(keys).join().await,
        None => Mesh::builder(config, me).join().await,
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

#[tokio::test]
async fn a_generated_client_reads_streams_and_errors_through_the_mesh() {
    let mesh = start(None, Some(&Key::generate().into())).await;
    let about = |service: &str| HealthCheckRequest {
        service: service.to_owned(),
    };
    let mut health = HealthClient::new(mesh.client("health"));
    let stream = health.watch(about("prices")).await.expect("it begins");
    let first = stream.into_inner().message().await.expect("no error");
    assert_eq!(
        first.expect("a message").status,
        ServingStatus::Serving as i32
    );
    let unknown = health.check(about("other")).await.expect_err("unknown");
    assert_eq!(unknown.code(), tonic::Code::NotFound);

    let mut nobody = HealthClient::new(mesh.client("other"));
    let status = nobody.check(about("prices")).await.expect_err("no member");
    assert_eq!(status.code(), tonic::Code::Unavailable);
    let cause = status
        .source()
        .and_then(|it| it.downcast_ref::<SendError>());
    assert_eq!(cause.map(SendError::kind), Some(SendErrorKind::NoMember));
}

#[tokio::test]
async fn no_call_of_the_example_fails_while_an_instance_is_killed() {
    let mut example = tokio::process::Command::new(super::program("grpc"));
    let output = tokio::time::timeout(lab::PATIENCE, example.kill_on_drop(true).output()).await;
    let output = output.expect("it ends").expect("it is built");
    assert!(output.status.success(), "{output:?}");
    let text = String::from_utf8_lossy(&output.stdout);
    let [before, _, after, "no call has failed"] = text.lines().collect::<Vec<_>>()[..] else {
        panic!("{text}");
    };
    assert!(before.contains("bob") && !after.contains("bob"), "{text}");
}
