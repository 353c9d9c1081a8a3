//! The mesh of the benchmark: three members that answer at once, and one that only calls.

use http_body_util::BodyExt;
use hyper::body::Incoming;
use hyper::{Request, Response};
use maia::{Config, Mesh};
use std::error::Error;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::net::TcpListener;
use tower_service::Service;

pub(crate) const SERVICE: &str = "work";
pub(crate) const ANSWER: &str = "done";

/// Reads a request, and responds with [`ANSWER`].
#[derive(Clone)]
struct Worker;

impl Service<Request<Incoming>> for Worker {
    type Response = Response<String>;
    type Error = hyper::Error;
    type Future = Pin<Box<dyn Future<Output = hyper::Result<Response<String>>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<hyper::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Incoming>) -> Self::Future {
        Box::pin(async {
            request.into_body().collect().await?;
            Ok(Response::new(ANSWER.to_owned()))
        })
    }
}

/// Returns the caller and the three workers, once the caller knows them.
pub(crate) async fn start() -> Result<(Mesh, Vec<Mesh>), Box<dyn Error + Send + Sync>> {
    let mut members: Vec<Mesh> = Vec::new();
    for name in ["one", "two", "three", "caller"] {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let mut me = maia::identity(name, listener.local_addr()?)?;
        if name != "caller" {
            me.services.push(SERVICE.parse()?);
        }
        let seeds = members.iter().map(|it| it.me().url().to_string());
        let mesh = Mesh::join(Config::with_seeds(seeds)?, me).await?;
        tokio::spawn(mesh.serve_with(listener, Worker));
        members.push(mesh);
    }
    let caller = members.remove(3);
    let mut views = caller.views();
    let knows_all = async { while caller.members().len() < 4 && views.next().await.is_some() {} };
    let formed = tokio::time::timeout(Duration::from_secs(30), knows_all).await;
    formed.map_err(|_| "the mesh has not formed within 30 s")?;
    Ok((caller, members))
}
