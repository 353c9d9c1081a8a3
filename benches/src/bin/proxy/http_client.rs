//! A minimal HTTP client that sends the same request again and again on one connection.

use std::borrow::Cow;
use std::net::SocketAddr;
use std::time::Instant;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

/// The end of a body that is sent in chunks.
const LAST_CHUNK: &[u8] = b"\r\n0\r\n\r\n";

pub(crate) struct HttpClient {
    address: SocketAddr,
    request: Vec<u8>,
    stream: Option<TcpStream>,
    answer: Vec<u8>,
    body_begun: Option<Instant>,
}

/// What the header of a response says.
#[derive(Clone, Copy)]
struct Head {
    status: u16,
    bytes: usize,
    /// `None` if the body comes in chunks.
    body_bytes: Option<usize>,
}

impl HttpClient {
    /// Will post this JSON.
    pub(crate) fn post(address: SocketAddr, path: &str, body: &str) -> Self {
        let (json, length) = ("Content-Type: application/json", body.len());
        let request = format!(
            "POST {path} HTTP/1.1\r\nHost: {address}\r\n{json}\r\nContent-Length: {length}\r\n\r\n{body}"
        );
        Self {
            address,
            request: request.into_bytes(),
            stream: None,
            answer: Vec::with_capacity(16 * 1_024),
            body_begun: None,
        }
    }

    /// The last response, as far as it has arrived.
    pub(crate) fn response(&self) -> Cow<'_, str> {
        String::from_utf8_lossy(&self.answer)
    }

    /// When the first bytes of the last response's body arrived.
    pub(crate) fn body_begun(&self) -> Option<Instant> {
        self.body_begun
    }

    /// Sends the request. Returns whether the response was complete with status 200.
    pub(crate) async fn send(&mut self) -> bool {
        let status = self.try_send().await;
        if status.is_none() {
            self.stream = None;
        }
        status == Some(200)
    }

    /// Sends the request and returns the status, or `None` if the connection can no longer be used.
    async fn try_send(&mut self) -> Option<u16> {
        if self.stream.is_none() {
            let stream = TcpStream::connect(self.address).await.ok()?;
            stream.set_nodelay(true).ok()?;
            self.stream = Some(stream);
        }
        let stream = self.stream.as_mut()?;
        stream.write_all(&self.request).await.ok()?;
        self.answer.clear();
        self.body_begun = None;
        let mut known = None;
        loop {
            if stream.read_buf(&mut self.answer).await.ok()? == 0 {
                return None;
            }
            if known.is_none() {
                known = head(&self.answer)?;
            }
            let Some(head) = known else { continue };
            let body = &self.answer[head.bytes..];
            if !body.is_empty() {
                self.body_begun.get_or_insert_with(Instant::now);
            }
            let is_complete = match head.body_bytes {
                Some(length) => body.len() >= length,
                None => body.ends_with(LAST_CHUNK),
            };
            if is_complete {
                return Some(head.status);
            }
        }
    }
}

/// Returns the header when it has arrived. `None` if it is invalid.
fn head(bytes: &[u8]) -> Option<Option<Head>> {
    let mut fields = [httparse::EMPTY_HEADER; 64];
    let mut answer = httparse::Response::new(&mut fields);
    let httparse::Status::Complete(head_bytes) = answer.parse(bytes).ok()? else {
        return Some(None);
    };
    let field = |name| {
        let mut fields = answer.headers.iter();
        fields.find(|field| field.name.eq_ignore_ascii_case(name))
    };
    let body_bytes = match field("transfer-encoding") {
        Some(_) => None,
        None => Some(
            str::from_utf8(field("content-length")?.value)
                .ok()?
                .parse()
                .ok()?,
        ),
    };
    Some(Some(Head {
        status: answer.code?,
        bytes: head_bytes,
        body_bytes,
    }))
}
