//! A headless Chromium, controlled with the DevTools protocol over a pipe.

use super::PATIENCE;
use serde_json::{Value, json};
use std::os::fd::OwnedFd;
use std::process::{Child, Command, Stdio};
use std::time::Duration;
use tempfile::TempDir;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::unix::pipe;
use tokio::time::{sleep, timeout};

/// What Chromium answers to an evaluation while it replaces the page. They share their code with other errors.
const NAVIGATION_ERRORS: [&str; 4] = [
    "Inspected target navigated or closed",
    "Execution context was destroyed.",
    "Cannot find default execution context",
    "Not attached to an active page",
];

/// A browser with one page. Dropping it ends the browser.
pub(crate) struct Browser {
    process: Child,
    commands: pipe::Sender,
    messages: BufReader<pipe::Receiver>,
    session: Value,
    last_id: u64,
    /// Errors of the page, including those in its console.
    pub(crate) errors: Vec<String>,
    _profile: TempDir,
}

impl Browser {
    /// A test that calls this has `#[ignore = "needs chromium"]`.
    pub(crate) async fn start() -> Self {
        let profile = TempDir::new().unwrap();
        // The protocol uses the file descriptors 3 and 4.
        let mut process = Command::new("sh")
            .args(["-c", "exec chromium \"$@\" 3<&0 4>&1 >/dev/null", "sh"])
            .args(["--headless", "--no-sandbox", "--disable-gpu", "--no-first-run"])
            .args(["--disable-background-networking", "--disable-component-update"])
            // No host name resolves to another machine.
            .arg("--host-resolver-rules=MAP rebind.example 127.0.0.1, MAP * ~NOTFOUND, EXCLUDE 127.0.0.1")
            .arg(format!("--user-data-dir={}", profile.path().display()))
            .args(["--remote-debugging-pipe", "about:blank"])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .spawn()
            .unwrap();
        let commands: OwnedFd = process.stdin.take().unwrap().into();
        let messages: OwnedFd = process.stdout.take().unwrap().into();
        let mut browser = Self {
            process,
            commands: pipe::Sender::from_owned_fd(commands).unwrap(),
            messages: BufReader::new(pipe::Receiver::from_owned_fd(messages).unwrap()),
            session: Value::Null,
            last_id: 0,
            errors: Vec::new(),
            _profile: profile,
        };
        let targets = browser.try_call("Target.getTargets", json!({})).await;
        let targets = targets.expect("this test needs chromium, which does not start");
        let targets = targets["result"]["targetInfos"].as_array().unwrap();
        let page = targets
            .iter()
            .find(|target| target["type"] == "page")
            .unwrap();
        let page = json!({"targetId": page["targetId"], "flatten": true});
        browser.session = browser.call("Target.attachToTarget", page).await["sessionId"].take();
        browser.call("Log.enable", json!({})).await;
        browser.call("Runtime.enable", json!({})).await;
        browser
    }

    pub(crate) async fn open(&mut self, url: &str) {
        self.call("Page.navigate", json!({"url": url})).await;
    }

    /// The value of a JavaScript expression in the page.
    pub(crate) async fn evaluate(&mut self, expression: &str) -> Value {
        let script = json!({"expression": expression, "returnByValue": true, "awaitPromise": true});
        self.call("Runtime.evaluate", script).await["result"]["value"].take()
    }

    /// Whether a JavaScript expression is true. It is not while the browser changes to another page.
    async fn is_true(&mut self, expression: &str) -> bool {
        let script = json!({"expression": expression, "returnByValue": true, "awaitPromise": true});
        let reply = self.try_call("Runtime.evaluate", script).await;
        let reply = reply.expect("the browser is running");
        if let Some(error) = reply["error"]["message"].as_str() {
            assert!(NAVIGATION_ERRORS.contains(&error), "{expression}: {error}");
            return false;
        }
        reply["result"]["result"]["value"] == true
    }

    /// Waits until a JavaScript expression is true.
    pub(crate) async fn eventually(&mut self, expression: &str) {
        let is_true = async {
            while !self.is_true(expression).await {
                sleep(Duration::from_millis(20)).await;
            }
        };
        let is_true = timeout(PATIENCE, is_true).await;
        if is_true.is_err() {
            let page = self.evaluate("document.body.innerText").await;
            panic!(
                "never: {expression}; errors: {:?}; page: {page}",
                self.errors
            );
        }
    }

    /// Calls a method of the protocol.
    pub(crate) async fn call(&mut self, method: &str, parameters: Value) -> Value {
        let reply = timeout(PATIENCE, self.try_call(method, parameters)).await;
        let mut reply = reply.expect(method).expect("the browser is running");
        assert!(reply["error"].is_null(), "{method}: {reply}");
        reply["result"].take()
    }

    /// The whole reply, which may be an error. `None` if the browser has ended.
    async fn try_call(&mut self, method: &str, parameters: Value) -> Option<Value> {
        self.last_id += 1;
        let mut call = json!({"id": self.last_id, "method": method, "params": parameters});
        if !self.session.is_null() {
            call["sessionId"] = self.session.clone();
        }
        self.commands
            .write_all(format!("{call}\0").as_bytes())
            .await
            .ok()?;
        loop {
            let mut message = Vec::new();
            self.messages.read_until(0, &mut message).await.unwrap();
            message.pop()?;
            let message: Value = serde_json::from_slice(&message).unwrap();
            if message["id"] == self.last_id {
                return Some(message);
            }
            let details = &message["params"];
            let is_error = match message["method"].as_str().unwrap_or_default() {
                "Runtime.exceptionThrown" => true,
                "Runtime.consoleAPICalled" => details["type"] == "error",
                "Log.entryAdded" => details["entry"]["level"] == "error",
                _ => false,
            };
            if is_error {
                self.errors.push(details.to_string());
            }
        }
    }
}

impl Drop for Browser {
    fn drop(&mut self) {
        drop(self.process.kill());
        drop(self.process.wait());
    }
}
