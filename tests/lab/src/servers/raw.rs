//! A server that follows a script of bytes and pauses, so it can also delay, interrupt and corrupt a response.

use crate::untidy;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpListener;
use tokio::sync::Semaphore;
use tokio_rustls::TlsAcceptor;

/// One action of the provider. Each request runs a list of them.
#[derive(Clone, Debug)]
pub enum Step {
    /// Sends these bytes.
    Say(Vec<u8>),
    /// Waits for this time.
    Wait(Duration),
    /// Waits until the test calls `Mock::go_on`.
    Await,
    /// Closes the connection.
    Cut,
    /// Waits until the client closes the connection, and counts that.
    Hang,
}

/// A received request.
#[derive(Clone, Debug)]
pub struct ReceivedRequest {
    pub path: String,
    pub headers: BTreeMap<String, String>,
    pub body: Vec<u8>,
}

/// Chooses the steps for each request.
pub trait Responder: std::fmt::Debug + Send + Sync {
    /// The steps for this request.
    fn steps(&self, request: &ReceivedRequest) -> Vec<Step>;
}

#[derive(Debug, Default)]
struct Shared {
    responder: OnceLock<Arc<dyn Responder>>,
    list: Mutex<Vec<Step>>,
    /// Steps for `/api/ps`.
    loaded: Mutex<Vec<Step>>,
    script: Mutex<Vec<Step>>,
    requests: Mutex<Vec<ReceivedRequest>>,
    closed: AtomicUsize,
    listed: AtomicUsize,
}

/// The provider. It ends with the test.
#[derive(Clone, Debug)]
pub struct Mock {
    pub address: SocketAddr,
    shared: Arc<Shared>,
    signal: Arc<Semaphore>,
}

impl Mock {
    /// A provider that lists these models.
    pub async fn with(models: &[&str]) -> Self {
        Self::serving(Self::bound(models, crate::free_address()).await)
    }

    /// A provider at this address, which answers all requests.
    pub async fn at(address: SocketAddr) -> Self {
        let (mock, listener) = Self::bound(&[], address).await;
        mock.respond_with(vec![answer(200, "{}")]);
        Self::serving((mock, listener))
    }

    fn serving((mock, listener): (Self, TcpListener)) -> Self {
        let serving = mock.clone();
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                tokio::spawn(serving.clone().serve(stream));
            }
        });
        mock
    }

    /// Like `with`, over TLS.
    pub async fn with_tls(models: &[&str], tls: TlsAcceptor) -> Self {
        let (mock, listener) = Self::bound(models, crate::free_address()).await;
        let serving = mock.clone();
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let (serving, tls) = (serving.clone(), tls.clone());
                tokio::spawn(async move {
                    if let Ok(stream) = tls.accept(stream).await {
                        serving.serve(stream).await;
                    }
                });
            }
        });
        mock
    }

    async fn bound(models: &[&str], address: SocketAddr) -> (Self, TcpListener) {
        let listener = crate::listen_at(address);
        let mock = Self {
            address: listener.local_addr().unwrap(),
            shared: Arc::default(),
            signal: Arc::new(Semaphore::new(0)),
        };
        mock.lists(models);
        (mock, listener)
    }

    /// Sets the models in the model list.
    pub fn lists(&self, models: &[&str]) {
        let data: Vec<_> = models
            .iter()
            .map(|id| json!({"id": id, "object": "model"}))
            .collect();
        self.respond_to_list_with(vec![answer(
            200,
            &untidy::json(&json!({"object": "list", "data": data})),
        )]);
    }

    /// Sets the steps for a request for the model list.
    pub fn respond_to_list_with(&self, steps: Vec<Step>) {
        *self.shared.list.lock().unwrap() = steps;
    }

    /// Sets the steps for a request for the models in memory.
    pub fn has_loaded(&self, steps: Vec<Step>) {
        *self.shared.loaded.lock().unwrap() = steps;
    }

    /// Sets the steps for all other requests.
    pub fn respond_with(&self, steps: Vec<Step>) {
        *self.shared.script.lock().unwrap() = steps;
    }

    /// Leaves all other requests to `responder` from now on. They are not recorded.
    pub fn respond_by(&self, responder: Arc<dyn Responder>) {
        self.shared.responder.set(responder).unwrap();
    }

    /// Ends one [`Step::Await`].
    pub fn go_on(&self) {
        self.signal.add_permits(1);
    }

    /// The received requests, except those for lists of models.
    pub fn requests(&self) -> Vec<ReceivedRequest> {
        self.shared.requests.lock().unwrap().clone()
    }

    /// The only received request.
    pub fn only(&self) -> ReceivedRequest {
        let requests = self.requests();
        assert_eq!(requests.len(), 1, "{requests:?}");
        requests[0].clone()
    }

    /// The number of connections that clients closed during [`Step::Hang`].
    pub fn closed(&self) -> usize {
        self.shared.closed.load(Ordering::SeqCst)
    }

    /// The number of requests for the model list.
    pub fn listed(&self) -> usize {
        self.shared.listed.load(Ordering::SeqCst)
    }

    async fn serve(self, mut stream: impl AsyncRead + AsyncWrite + Unpin) {
        let mut buffer = Vec::new();
        while let Some(request) = read(&mut stream, &mut buffer).await {
            let path = request.path.split('?').next().unwrap();
            let is_list = path.ends_with("/models") && !path.contains("/audio/");
            let steps = if request.path == "/api/version" {
                vec![answer(200, r#"{"version":"0.13.0"}"#)]
            } else if request.path == "/api/tags" {
                vec![answer(404, "{}")]
            } else if request.path == "/api/ps" {
                self.shared.loaded.lock().unwrap().clone()
            } else if is_list {
                self.shared.listed.fetch_add(1, Ordering::SeqCst);
                self.shared.list.lock().unwrap().clone()
            } else if let Some(responder) = self.shared.responder.get() {
                responder.steps(&request)
            } else {
                self.shared.requests.lock().unwrap().push(request);
                self.shared.script.lock().unwrap().clone()
            };
            for step in steps {
                match step {
                    Step::Say(bytes) => drop(stream.write_all(&bytes).await),
                    Step::Wait(time) => tokio::time::sleep(time).await,
                    Step::Await => self.signal.acquire().await.unwrap().forget(),
                    Step::Cut => return,
                    Step::Hang => {
                        drop(stream.read(&mut [0; 64]).await);
                        self.shared.closed.fetch_add(1, Ordering::SeqCst);
                        return;
                    }
                }
            }
        }
    }
}

async fn read(
    stream: &mut (impl AsyncRead + Unpin),
    buffer: &mut Vec<u8>,
) -> Option<ReceivedRequest> {
    loop {
        if let Some((request, end)) = parsed(buffer) {
            buffer.drain(..end);
            return Some(request);
        }
        let mut part = [0; 16 * 1_024];
        match stream.read(&mut part).await {
            Ok(count) if count > 0 => buffer.extend_from_slice(&part[..count]),
            _ => return None,
        }
    }
}

fn parsed(bytes: &[u8]) -> Option<(ReceivedRequest, usize)> {
    let end = bytes.windows(4).position(|four| four == b"\r\n\r\n")? + 4;
    let head = std::str::from_utf8(&bytes[..end]).unwrap();
    let mut lines = head.lines();
    let path = lines.next()?.split(' ').nth(1)?.to_owned();
    let headers: BTreeMap<_, _> = lines
        .filter_map(|line| line.split_once(": "))
        .map(|(name, value)| (name.to_ascii_lowercase(), value.to_owned()))
        .collect();
    let length = headers
        .get("content-length")
        .map_or(0, |length| length.parse().unwrap());
    let body = bytes.get(end..end + length)?.to_vec();
    Some((
        ReceivedRequest {
            path,
            headers,
            body,
        },
        end + length,
    ))
}

/// A complete JSON response.
pub fn answer(status: u16, body: &str) -> Step {
    answer_with(status, "", body)
}

/// Like `answer`, with more header lines. Each line ends with CRLF.
pub fn answer_with(status: u16, head: &str, body: &str) -> Step {
    let length = body.len();
    Step::Say(
        format!("HTTP/1.1 {status} X\r\ncontent-type: application/json\r\ncontent-length: {length}\r\n{head}\r\n{body}")
            .into_bytes(),
    )
}

/// The head of an event stream.
pub fn stream() -> Step {
    Step::Say(
        b"HTTP/1.1 200 OK\r\ncontent-type: text/event-stream; charset=utf-8\r\ntransfer-encoding: chunked\r\n\r\n"
            .to_vec(),
    )
}

/// A part of a stream.
pub fn part(text: &str) -> Step {
    Step::Say(format!("{:x}\r\n{text}\r\n", text.len()).into_bytes())
}

/// The end of a stream.
pub fn end() -> Step {
    Step::Say(b"0\r\n\r\n".to_vec())
}

/// A complete event stream in the format of OpenAI.
pub fn chunks(chunks: &[Value]) -> Vec<Step> {
    let events = chunks.iter().map(|chunk| format!("data: {chunk}\n\n"));
    let events = events.chain(["data: [DONE]\n\n".to_owned()]);
    let parts = events.map(|event| part(&event));
    [stream()].into_iter().chain(parts).chain([end()]).collect()
}
