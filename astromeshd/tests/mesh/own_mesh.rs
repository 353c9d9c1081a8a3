//! A node that runs as a service gets a mesh, and is a member also after its next start.

use crate::program;
use crate::support::{PATIENCE, eventually};
use astromesh_core::api::{BeginAnswer, BeginRequest, SystemStatus};
use astromesh_core::http::{CallError, Client};
use lab::free_port;
use maia::Url;
use maia::key::Keys;
use maia::tokio::Tls;
use std::path::Path;
use std::process::{Child, Stdio};
use std::time::Duration;
use tempfile::TempDir;

/// A service with the package's configuration, as systemd starts it. It ends when it is dropped.
struct ServiceProcess(Child);

impl ServiceProcess {
    fn start(folder: &Path, port: u16) -> Self {
        let mut command = program();
        command.args(["--host", "127.0.0.1", "--port", &port.to_string()]);
        command.arg("--config").arg(folder.join("etc"));
        command.env("STATE_DIRECTORY", folder.join("state"));
        command.stdout(Stdio::null()).stderr(Stdio::null());
        Self(command.spawn().unwrap())
    }
}

impl Drop for ServiceProcess {
    fn drop(&mut self) {
        drop(self.0.kill());
        drop(self.0.wait());
    }
}

/// Waits for the status of the node with this key, once it has a mesh.
async fn wait_for_mesh(url: &Url, keys: &Keys) {
    let client = Client::with_key(Duration::from_secs(2), Some(Tls::new(keys)));
    eventually("the node has a mesh", async || {
        let status = client.get::<SystemStatus>(url, "/v1/system/status").await;
        status.is_ok_and(|status| status.mesh.is_some())
    })
    .await;
}

#[tokio::test]
async fn a_service_that_gets_a_mesh_has_it_after_its_next_start() {
    let folder = TempDir::new().unwrap();
    let etc = folder.path().join("etc");
    std::fs::create_dir(&etc).unwrap();
    let of_package = include_str!("../../../recipes/package/runtime.yaml");
    std::fs::write(etc.join("runtime.yaml"), of_package).unwrap();
    let port = free_port(&["127.0.0.1"]);
    let url = Url::new(&format!("http://127.0.0.1:{port}")).unwrap();
    let service = ServiceProcess::start(folder.path(), port);
    let client = Client::new(PATIENCE);
    let request = BeginRequest::default();
    let answer: BeginAnswer = eventually("the node answers", async || {
        client.post(&url, "/v1/mesh/begin", &request).await
    })
    .await;
    let keys: Keys = answer.key.parse().unwrap();
    wait_for_mesh(&url, &keys).await;

    // Without the key, nobody changes it any more.
    let again: Result<BeginAnswer, _> = client.post(&url, "/v1/mesh/begin", &request).await;
    assert!(matches!(again, Err(CallError::Status { status, .. }) if status == 401));
    drop(service);
    let _service = ServiceProcess::start(folder.path(), port);
    wait_for_mesh(&url, &keys).await;
}
