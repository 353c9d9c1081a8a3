//! A node in the process of the test.

use astromesh_core::config::settings::{Environment, Flags, Settings};
use astromesh_core::http::{Answer, Client, full};
use astromesh_node::Daemon;
use serde_json::{Value, json};
use std::net::Ipv4Addr;
use std::time::Duration;
use tempfile::TempDir;

/// A node with all services and a mesh, on a free port.
pub(crate) struct Node {
    daemon: Daemon,
    _home: TempDir,
}

impl Node {
    pub(crate) async fn start(variables: &[(&str, &str)]) -> Self {
        let home = tempfile::tempdir().unwrap();
        let file = home.path().join("runtime.yaml");
        let text = "{apiVersion: astromesh/v1, kind: RuntimeConfig, spec: {mesh: {enabled: true}}}";
        std::fs::write(&file, text).unwrap();
        let flags = Flags {
            config: Some(file),
            ..Flags::default()
        };
        let environment = Environment::empty().with_own_file(home.path().join("own/runtime.yaml"));
        let variables = variables.iter();
        let environment = variables.fold(environment, |all, (name, value)| all.with(name, value));
        lab::seed_nodes();
        let mut settings = Settings::load(&flags, &environment).unwrap();
        (settings.api.host, settings.api.port) = (Ipv4Addr::LOCALHOST.into(), 0);
        let daemon = Daemon::start(settings).await.unwrap();
        Self {
            daemon,
            _home: home,
        }
    }

    pub(crate) fn url(&self) -> String {
        self.daemon.url().to_string()
    }

    pub(crate) async fn send(&self, method: &str, path: &str, body: Option<&Value>) -> Answer {
        let body = body.map(Value::to_string).unwrap_or_default();
        self.send_as(method, path, "application/json", body).await
    }

    async fn send_as(&self, method: &str, path: &str, content_type: &str, body: String) -> Answer {
        let url = self.daemon.url();
        let request = hyper::Request::builder().method(method).uri(path);
        let request = request
            .header("content-type", content_type)
            .body(full(body));
        let client = Client::new(Duration::from_secs(60));
        client.send_request(&url, request.unwrap()).await.unwrap()
    }

    /// Posts `body`, and returns the id in the response.
    pub(crate) async fn create(&self, path: &str, body: &Value) -> String {
        id(&self.send("POST", path, Some(body)).await)
    }

    /// Uploads the input file of a batch, and returns its id.
    pub(crate) async fn upload(&self) -> String {
        id(&self.upload_for(3_600).await)
    }

    /// Uploads such a file that expires after `seconds`.
    pub(crate) async fn upload_for(&self, seconds: u64) -> Answer {
        let chat = json!({"model": "echo", "messages": [{"role": "user", "content": "hello"}]});
        let line = json!({"custom_id": "1", "method": "POST", "url": "/v1/chat/completions", "body": chat});
        let part = "--b\r\ncontent-disposition: form-data; name=";
        let form = format!(
            "{part}\"purpose\"\r\n\r\nbatch\r\n{part}\"expires_after[seconds]\"\r\n\r\n{seconds}\r\n{part}\"file\"; filename=\"a.jsonl\"\r\n\r\n{line}\n\r\n--b--\r\n"
        );
        self.send_as("POST", "/v1/files", "multipart/form-data; boundary=b", form)
            .await
    }

    pub(crate) async fn stop(self) {
        self.daemon.kill().await;
    }
}

fn id(answer: &Answer) -> String {
    assert_eq!(answer.status, 200, "{}", answer.detail());
    let body: Value = answer.json().unwrap();
    body["id"].as_str().unwrap().to_owned()
}
