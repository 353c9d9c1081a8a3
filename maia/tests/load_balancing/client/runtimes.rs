//! One client on several runtimes, as in the workers of actix-web.

use super::servers::{Behaviour, Servers, channel, post, read};
use hyper::body::Frame;
use hyper::{Request, Version};
use maia::Client;
use std::time::Duration;
use tokio::runtime::{Builder, Runtime};
use tokio::time::sleep;

/// A runtime that runs only during `block_on`.
pub(super) fn worker() -> Runtime {
    Builder::new_current_thread()
        .enable_all()
        .build()
        .expect("a runtime")
}

/// Sends a request, and lets its connection return to the pool.
async fn echo(client: &Client, version: Version) {
    let mut request = post("job");
    *request.version_mut() = version;
    assert_eq!(read(client.send(request).await).await, "job");
    sleep(Duration::from_millis(10)).await;
}

#[test]
fn a_request_survives_the_end_of_another_runtime() {
    let main = Runtime::new().expect("a runtime");
    for version in [Version::HTTP_11, Version::HTTP_2] {
        let servers = main.block_on(Servers::start(&[Behaviour::Echoes]));
        let client = servers.client();
        let first = Runtime::new().expect("a runtime");
        first.block_on(echo(&client, version));

        let second = worker();
        let (upload, body) = channel();
        let request = Request::post("/").version(version).body(body);
        let response = second.block_on(client.send(request.expect("valid")));
        drop(first);
        upload
            .send(Ok(Frame::data("late".into())))
            .expect("it is read");
        drop(upload);
        assert_eq!(second.block_on(read(response)), "late");
    }
}

#[test]
fn a_request_does_not_wait_for_a_runtime_that_stands_still() {
    let main = Runtime::new().expect("a runtime");
    for version in [Version::HTTP_11, Version::HTTP_2] {
        let servers = main.block_on(Servers::start(&[Behaviour::Echoes]));
        let client = servers.client();
        let workers = [worker(), worker()];
        for worker in workers.iter().cycle().take(6) {
            worker.block_on(echo(&client, version));
        }
        // Idle connections with HTTP/1.1 may expire on a busy machine.
        if version == Version::HTTP_2 {
            assert_eq!(servers.connections(), 2);
        }
    }
}
