//! Calls a gRPC service on three instances through one client, and kills one of them meanwhile: `grpc`
//!
//! The service is the health check of gRPC, whose code is already generated. Your own generated client and server fit in the same way.
#![allow(clippy::print_stdout, reason = "an example prints its results")]
use maia::{Client, Config, Mesh};
use std::collections::BTreeMap;
use std::process::Stdio;
use std::time::Duration;
use tokio::process::{Child, Command};
use tokio::time::{sleep, timeout};
use tokio::{net::TcpListener, task::JoinSet};
use tonic::{Request, Response, Status, codegen::BoxStream};
use tonic_health::pb::health_server::{Health, HealthServer};
use tonic_health::pb::{HealthCheckRequest, HealthCheckResponse, health_client::HealthClient};

type Error = Box<dyn std::error::Error + Send + Sync>;

#[tokio::main]
async fn main() -> Result<(), Error> {
    match &std::env::args().skip(1).collect::<Vec<_>>()[..] {
        [] => call_three_instances().await,
        [name, seed] => serve(name, seed).await,
        _ => Err("usage: grpc".into()),
    }
}

async fn call_three_instances() -> Result<(), Error> {
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let me = maia::identity("caller", listener.local_addr()?)?;
    let mesh = Mesh::join(Config::default(), me).await?;
    tokio::spawn(mesh.serve(listener));
    let mut instances = [
        start("ana", &mesh)?,
        start("bob", &mesh)?,
        start("eve", &mesh)?,
    ];
    let mut views = mesh.views();
    let joined = async { while mesh.members().len() < 4 && views.next().await.is_some() {} };
    timeout(Duration::from_secs(30), joined).await?;

    // A check may run twice, so the calls that a killed instance was running go to another one.
    let health = HealthClient::new(mesh.client("health").idempotent());
    println!("three instances: {:?}", call(&health).await?);
    let kill = async {
        sleep(Duration::from_millis(250)).await;
        instances[1].kill().await
    };
    let (answers, killed) = tokio::join!(call(&health), kill);
    killed?;
    println!("bob is killed:   {:?}", answers?);
    println!("two instances:   {:?}", call(&health).await?);
    println!("no call has failed");
    Ok(())
}

/// Makes 120 calls, 12 at a time, and counts the answers of each instance. It fails if one call does.
async fn call(health: &HealthClient<Client>) -> Result<BTreeMap<String, u32>, Error> {
    let mut answers = BTreeMap::new();
    for _ in 0..10 {
        let mut calls = JoinSet::new();
        for mut health in vec![health.clone(); 12] {
            calls.spawn(async move { health.check(HealthCheckRequest::default()).await });
        }
        for response in calls.join_all().await {
            let response = response?;
            let name = response.metadata().get("instance").ok_or("no name")?;
            *answers.entry(name.to_str()?.to_owned()).or_default() += 1;
        }
    }
    Ok(answers)
}

/// Starts this program again, as an instance of the service.
fn start(name: &str, seed: &Mesh) -> std::io::Result<Child> {
    Command::new(std::env::current_exe()?)
        .args([name, seed.me().url().as_str()])
        .stdin(Stdio::null())
        .kill_on_drop(true)
        .spawn()
}

async fn serve(name: &str, seed: &str) -> Result<(), Error> {
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let mut me = maia::identity(name, listener.local_addr()?)?;
    me.services.push("health".parse()?);
    let mesh = Mesh::join(Config::with_seeds([seed])?, me).await?;
    let service = HealthServer::new(Instance(name.parse()?));
    mesh.serve_until_signal(listener, service).await?;
    Ok(())
}

/// Answers after 100 ms, with its name in the metadata.
struct Instance(tonic::metadata::AsciiMetadataValue);

#[tonic::async_trait]
impl Health for Instance {
    type WatchStream = BoxStream<HealthCheckResponse>;

    async fn check(
        &self,
        _: Request<HealthCheckRequest>,
    ) -> Result<Response<HealthCheckResponse>, Status> {
        sleep(Duration::from_millis(100)).await;
        let status = tonic_health::ServingStatus::Serving as i32;
        let mut response = Response::new(HealthCheckResponse { status });
        response.metadata_mut().insert("instance", self.0.clone());
        Ok(response)
    }

    async fn watch(
        &self,
        _: Request<HealthCheckRequest>,
    ) -> Result<Response<Self::WatchStream>, Status> {
        Err(Status::unimplemented("this service has only `Check`"))
    }
}
