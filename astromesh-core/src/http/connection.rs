//! An HTTP/1.1 connection to a server: sends a request and reads its response. (RFC 9112.)
//!
//! hyper's client would do the same, but it passes each part of a message through a channel. Here the task that needs the response reads it,
//! and an idle connection has no buffers. This code is worth keeping if it saves a tenth of a node's processor time for some kind of request.
//!
//! The table shows how much processor time it saves against `hyper::client::conn::http1` under the same pool. Only the streams of a gateway
//! reach a tenth against both ways to use hyper, and narrowly.
//!
//! | hyper's connection is polled by | measured at | short chat | stream of 200 tokens |
//! |---|---|---|---|
//! | a task of its own | a gateway | 7 % | 11 % (10 to 14) |
//! | | the node of the server | -2 % | 8 % (7 to 9) |
//! | the task of the request | a gateway | 10 % | 16 % (14 to 17) |
//! | | the node of the server | 3 % | 11 % (10 to 12) |
//!
//! Method: one release build chooses the client by a variable. A node of each kind forwards to mock servers, for 8 clients, or for 32 streams
//! with a token each 2 ms. The nodes take 40 or 50 turns of 0.4 s in random order, on two quiet cores of an AMD EPYC. A figure is the median of
//! the pairs, by user and system time per request, with its 95 % interval. Two equal nodes differ by less than 1 %. For a chat with 200 kB of
//! source code it saves nothing, by the same method on busy cores.

use super::body::{Body, BoxError};
use super::connect::ConnectError;
use super::node_link::NodeLink;
use crate::api::TOKENS_TRAILER;
use httparse::{ParserConfig, Status};
use hyper::body::{Body as _, Bytes};
use hyper::header::{CONNECTION, CONTENT_LENGTH, HOST, HeaderName, HeaderValue, TRANSFER_ENCODING};
use hyper::http::request::Parts;
use hyper::{HeaderMap, Method, Response, StatusCode, Version};
use std::fmt;
use std::future::poll_fn;
use std::io;
use std::mem::MaybeUninit;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, ReadBuf};
use tokio::time::Instant;

/// The longest header of a response, and the longest line between the chunks of a body.
const MAX_HEADER_BYTES: usize = 64 * 1_024;

/// The most fields in the header of a response: the 100 that an agent's server may send, and those that nodes add.
const MAX_FIELDS: usize = 128;

/// The usual length of the header of a request.
const HEADER_BYTES: usize = 1_024;

/// The fields that a gateway adds to a response: room for them is made at the beginning.
const ADDED_FIELDS: usize = 12;

/// The most bytes that are read at once.
const READ_BYTES: usize = 16 * 1_024;

/// The same within a long body whose length is known. More would save system calls, but each slow client holds this much memory.
const LONG_READ_BYTES: usize = 128 * 1_024;

/// The longest part of a body that is copied in order to send it together with the header.
const COPIED_BYTES: usize = 4 * 1_024;

/// After this time a connection gets no more requests. A new one is opened instead, which may lead to another server: a name can have
/// a new address, and a service new servers behind it.
const MAX_AGE: Duration = Duration::from_secs(60);

/// Why there is no response, or only a part of it.
#[derive(Debug, thiserror::Error)]
pub enum HttpError {
    /// There was no connection. Nothing was sent.
    #[error(transparent)]
    NotSent(ConnectError),
    /// The connection broke, or the server sent something else than HTTP. It may have run the request.
    #[error("the connection broke: {0}")]
    Broken(io::Error),
    /// The body of the request could not be read, or its length is not the announced one.
    #[error("the body of the request broke off")]
    Request(#[source] BoxError),
}

/// A connection. It sends and reads only while it is polled. Programs use it through a `Pool`.
pub struct ClientConnection<S> {
    stream: S,
    /// `None` if it may be used at any age.
    opened: Option<Instant>,
    /// Is told of each progress, if the server is a node.
    link: Option<Arc<NodeLink>>,
    /// Whether a request has begun, and the header of its response has not come.
    awaits_header: bool,
    upload: UnsentRequest,
    /// What was read and is not used yet.
    received: Bytes,
    rest: BodyRest,
    /// The trailer with which a node has ended its response.
    tokens_trailer: Option<Box<HeaderValue>>,
    /// Whether the request was `HEAD`, whose response has no body.
    is_head: bool,
    keeps_open: bool,
}

/// The part of the request that has not been sent.
#[derive(Default)]
struct UnsentRequest {
    /// The header and short parts of the body. The first `sent` bytes have been sent.
    buffer: Vec<u8>,
    sent: usize,
    /// A long part of the body, which follows `buffer`.
    part: Bytes,
    /// `None` after its end.
    body: Option<Body>,
    /// The length of the rest of the body. `None` if it is sent in chunks.
    length: Option<u64>,
    /// Whether the system's buffer was full. It has room again only when the server has acknowledged data.
    is_blocked: bool,
}

/// The part of the response body that has not been read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum BodyRest {
    Length(u64),
    /// The body ends when the server closes the connection.
    UntilClosed,
    /// The line before a chunk.
    ChunkSize,
    Chunk(u64),
    /// The line break after a chunk.
    ChunkEnd,
    /// The fields after the last chunk, which are ignored except for the one that nodes send.
    Trailers,
}

impl<S: AsyncRead + AsyncWrite + Unpin> ClientConnection<S> {
    /// Uses a stream on which nothing has been sent yet.
    pub fn new(stream: S) -> Self {
        Self {
            stream,
            opened: Some(Instant::now()),
            link: None,
            awaits_header: false,
            upload: UnsentRequest::default(),
            received: Bytes::new(),
            rest: BodyRest::Length(0),
            tokens_trailer: None,
            is_head: false,
            keeps_open: true,
        }
    }

    /// Reports its progress to `link` from now on.
    pub(super) fn report_to(&mut self, link: Option<Arc<NodeLink>>) {
        self.link = link;
    }

    /// A new connection would lead to the same server, so this one may be used at any age.
    pub(super) fn lift_age_limit(&mut self) {
        self.opened = None;
    }

    /// Whether the next request can be sent: the last response is complete, and the server has kept the connection
    /// open.
    pub fn is_idle(&mut self) -> bool {
        let mut context = Context::from_waker(Waker::noop());
        self.keeps_open
            && !self.is_awaited()
            && self.opened.is_none_or(|opened| opened.elapsed() < MAX_AGE)
            && self.upload.is_complete()
            && self.received.is_empty()
            && self.poll_receive(&mut context).is_pending()
    }

    /// Whether a response is incomplete.
    pub(super) fn is_awaited(&self) -> bool {
        self.awaits_header || !self.has_ended()
    }

    /// The stream below.
    pub(super) fn stream(&self) -> &S {
        &self.stream
    }

    /// Begins a request to `host`, unless it has another `Host`. It is sent while [`ClientConnection::response`] and
    /// [`ClientConnection::poll_data`] are polled.
    pub fn begin(&mut self, head: &Parts, body: Body, host: &str) {
        self.awaits_header = true;
        self.tokens_trailer = None;
        self.is_head = head.method == Method::HEAD;
        self.upload = UnsentRequest::new(head, body, host);
    }

    /// Returns the header of the response.
    pub async fn response(&mut self) -> Result<Response<()>, HttpError> {
        poll_fn(|context| self.poll_response(context)).await
    }

    fn poll_response(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<Result<Response<()>, HttpError>> {
        match self.poll_upload(context) {
            Poll::Ready(Err(error @ HttpError::Request(_))) => return Poll::Ready(Err(error)),
            // A server may respond and close the connection before it has received the whole request.
            Poll::Ready(Err(_)) => self.keeps_open = false,
            _ => {}
        }
        loop {
            if let Some(response) = self.take_header()? {
                return Poll::Ready(Ok(response));
            }
            if !ready!(self.poll_receive(context))? {
                return Poll::Ready(Err(HttpError::closed()));
            }
        }
    }

    /// Returns the next part of the response body, and `None` after the last one.
    pub fn poll_data(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Bytes, HttpError>>> {
        if !self.upload.is_complete() && matches!(self.poll_upload(context), Poll::Ready(Err(_))) {
            self.keeps_open = false;
        }
        while !self.has_ended() {
            if let Some(data) = self.take_data()? {
                return Poll::Ready(Some(Ok(data)));
            }
            if !self.has_ended() && !ready!(self.poll_receive(context))? {
                if self.rest != BodyRest::UntilClosed {
                    return Poll::Ready(Some(Err(HttpError::closed())));
                }
                self.rest = BodyRest::Length(0);
            }
        }
        Poll::Ready(None)
    }

    /// Takes the trailer of a response that has ended. Those of other servers than nodes are not passed on.
    pub(super) fn take_trailers(&mut self) -> Option<HeaderMap> {
        let tokens = self.tokens_trailer.take()?;
        Some(HeaderMap::from_iter([(TOKENS_TRAILER, *tokens)]))
    }

    /// Whether the response body is complete.
    pub(super) fn has_ended(&self) -> bool {
        self.rest == BodyRest::Length(0)
    }

    /// Returns the length of the rest of the response body, if the server has announced it.
    pub(super) fn rest(&self) -> Option<u64> {
        match self.rest {
            BodyRest::Length(length) => Some(length),
            _ => None,
        }
    }

    /// Sends as much of the request as possible.
    fn poll_upload(&mut self, context: &mut Context<'_>) -> Poll<Result<(), HttpError>> {
        let upload = &mut self.upload;
        let mut stream = Pin::new(&mut self.stream);
        loop {
            let body = upload.poll_body(context)?;
            let buffered = &upload.buffer[upload.sent..];
            let is_buffered = !buffered.is_empty();
            let next = if is_buffered { buffered } else { &upload.part };
            if next.is_empty() {
                ready!(stream.as_mut().poll_flush(context)).map_err(HttpError::Broken)?;
                return body.map(Ok);
            }
            let sent = stream.as_mut().poll_write(context, next);
            if upload.is_blocked
                && matches!(sent, Poll::Ready(Ok(1..)))
                && let Some(link) = &self.link
            {
                link.record_progress();
            }
            upload.is_blocked = sent.is_pending();
            match ready!(sent).map_err(HttpError::Broken)? {
                0 => return Poll::Ready(Err(HttpError::closed())),
                sent if is_buffered => upload.buffer_sent(sent),
                sent => skip(&mut upload.part, sent),
            }
        }
    }

    /// Reads more into `received`. Returns `false` at the end of the stream.
    fn poll_receive(&mut self, context: &mut Context<'_>) -> Poll<Result<bool, HttpError>> {
        let is_long = matches!(self.rest, BodyRest::Length(left) if left > READ_BYTES as u64);
        let has_data = if is_long && self.received.is_empty() {
            ready!(self.poll_receive_much(context))?
        } else {
            ready!(self.poll_receive_little(context))?
        };
        if has_data && let Some(link) = &self.link {
            link.record_progress();
        }
        Poll::Ready(Ok(has_data))
    }

    fn poll_receive_little(&mut self, context: &mut Context<'_>) -> Poll<Result<bool, HttpError>> {
        // On the stack, so that a short part takes no more memory than it needs.
        let mut room = [const { MaybeUninit::uninit() }; READ_BYTES];
        let mut room = ReadBuf::uninit(&mut room);
        let read = Pin::new(&mut self.stream).poll_read(context, &mut room);
        ready!(read).map_err(HttpError::Broken)?;
        self.received = if self.received.is_empty() {
            Bytes::copy_from_slice(room.filled())
        } else {
            [&self.received, room.filled()].concat().into()
        };
        Poll::Ready(Ok(!room.filled().is_empty()))
    }

    /// The same with fewer system calls, and without a copy.
    fn poll_receive_much(&mut self, context: &mut Context<'_>) -> Poll<Result<bool, HttpError>> {
        let mut room = Vec::with_capacity(LONG_READ_BYTES);
        let read = pin!(self.stream.read_buf(&mut room)).poll(context);
        if ready!(read).map_err(HttpError::Broken)? < READ_BYTES {
            room.shrink_to_fit();
        }
        self.received = room.into();
        Poll::Ready(Ok(!self.received.is_empty()))
    }

    /// Takes the header of the response, if all of it has been received.
    fn take_header(&mut self) -> Result<Option<Response<()>>, HttpError> {
        while !self.received.is_empty()
            && let Some((length, mut response)) = parse_header(&self.received)?
        {
            skip(&mut self.received, length);
            let status = response.status();
            // `100 Continue`, for example.
            if status.is_informational() && status != StatusCode::SWITCHING_PROTOCOLS {
                continue;
            }
            let is_http_11 = response.version() == Version::HTTP_11;
            let headers = response.headers_mut();
            self.keeps_open &= is_http_11
                && !status.is_informational()
                && !has_item(headers, &CONNECTION, "close");
            let has_body = !self.is_head
                && !status.is_informational()
                && !matches!(status, StatusCode::NO_CONTENT | StatusCode::NOT_MODIFIED);
            self.rest = if has_body {
                body_length(headers)?
            } else {
                BodyRest::Length(0)
            };
            self.awaits_header = false;
            return Ok(Some(response));
        }
        Ok(None)
    }

    /// Takes the next part of the body from what has been received.
    fn take_data(&mut self) -> Result<Option<Bytes>, HttpError> {
        loop {
            let received = &mut self.received;
            let (used, next) = match self.rest {
                _ if received.is_empty() => return Ok(None),
                BodyRest::UntilClosed => return Ok(Some(std::mem::take(received))),
                BodyRest::Length(left) | BodyRest::Chunk(left) => {
                    let length = received
                        .len()
                        .min(usize::try_from(left).unwrap_or(usize::MAX));
                    let left = left - length as u64;
                    self.rest = match self.rest {
                        BodyRest::Length(_) => BodyRest::Length(left),
                        _ if left == 0 => BodyRest::ChunkEnd,
                        _ => BodyRest::Chunk(left),
                    };
                    return Ok(Some(received.split_to(length)));
                }
                BodyRest::ChunkSize => match parse_chunk_size(received)? {
                    Some((used, 0)) => (used, BodyRest::Trailers),
                    Some((used, size)) => (used, BodyRest::Chunk(size)),
                    None => return self.need_more(),
                },
                BodyRest::ChunkEnd if received.len() == 1 => return Ok(None),
                BodyRest::ChunkEnd if received.starts_with(b"\r\n") => (2, BodyRest::ChunkSize),
                BodyRest::ChunkEnd => return Err(HttpError::invalid("a chunk is too long")),
                BodyRest::Trailers => {
                    let mut fields = [httparse::EMPTY_HEADER; MAX_FIELDS];
                    match httparse::parse_headers(received, &mut fields) {
                        Ok(Status::Complete((used, fields))) => {
                            if self.link.is_some() {
                                self.tokens_trailer = find_tokens(fields).map(Box::new);
                            }
                            (used, BodyRest::Length(0))
                        }
                        Ok(Status::Partial) => return self.need_more(),
                        Err(error) => return Err(HttpError::invalid(error)),
                    }
                }
            };
            skip(received, used);
            self.rest = next;
        }
    }

    /// Checks that an incomplete line may become longer.
    fn need_more(&self) -> Result<Option<Bytes>, HttpError> {
        if self.received.len() > MAX_HEADER_BYTES {
            return Err(HttpError::invalid("a line between chunks is too long"));
        }
        Ok(None)
    }
}

impl<S> fmt::Debug for ClientConnection<S> {
    /// Leaves out the buffers, which contain credentials and users' text.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ClientConnection")
            .field("rest", &self.rest)
            .finish_non_exhaustive()
    }
}

impl HttpError {
    fn closed() -> Self {
        Self::Broken(io::ErrorKind::UnexpectedEof.into())
    }

    fn invalid(reason: impl fmt::Display) -> Self {
        let reason = format!("the response is invalid: {reason}");
        Self::Broken(io::Error::new(io::ErrorKind::InvalidData, reason))
    }

    /// Whether the connection closed before the response began. This also happens if the server closes an idle connection at
    /// the moment when the request is sent. Send the request again on a new one if it may run twice.
    pub fn is_closed(&self) -> bool {
        use io::ErrorKind::{BrokenPipe, ConnectionReset, UnexpectedEof};
        let Self::Broken(error) = self else {
            return false;
        };
        matches!(error.kind(), BrokenPipe | ConnectionReset | UnexpectedEof)
    }
}

impl UnsentRequest {
    fn is_complete(&self) -> bool {
        self.body.is_none() && self.part.is_empty() && self.sent == self.buffer.len()
    }

    fn new(head: &Parts, body: Body, host: &str) -> Self {
        let mut upload = Self {
            buffer: Vec::with_capacity(HEADER_BYTES),
            sent: 0,
            is_blocked: false,
            part: Bytes::new(),
            length: body.size_hint().exact(),
            body: Some(body),
        };
        let path = head.uri.path_and_query().map_or("/", |path| path.as_str());
        upload.write(&[head.method.as_str(), " ", path, " HTTP/1.1\r\n"]);
        if !head.headers.contains_key(HOST) {
            upload.write(&["host: ", host, "\r\n"]);
        }
        for (name, value) in &head.headers {
            if name != CONTENT_LENGTH && name != TRANSFER_ENCODING {
                upload.write(&[name.as_str(), ": "]);
                upload.buffer.extend_from_slice(value.as_bytes());
                upload.write(&["\r\n"]);
            }
        }
        match upload.length {
            // Without a body, only methods that usually have one need a length. (RFC 9110, section 8.6.)
            Some(0) if head.method != Method::POST && head.method != Method::PUT => {}
            Some(length) => upload.write(&["content-length: ", &length.to_string(), "\r\n"]),
            None => upload.write(&["transfer-encoding: chunked\r\n"]),
        }
        upload.write(&["\r\n"]);
        upload
    }

    fn write(&mut self, words: &[&str]) {
        for word in words {
            self.buffer.extend_from_slice(word.as_bytes());
        }
    }

    /// Records that so many more bytes of the buffer have been sent.
    fn buffer_sent(&mut self, bytes: usize) {
        self.sent += bytes;
        if self.sent == self.buffer.len() {
            self.buffer = Vec::new();
            self.sent = 0;
        }
    }

    /// Takes the next part of the body, unless enough is waiting to be sent. Pending if there is none yet, ready at the end.
    fn poll_body(&mut self, context: &mut Context<'_>) -> Poll<Result<(), HttpError>> {
        while let Some(body) = &mut self.body
            && self.part.is_empty()
            && self.buffer.len() <= COPIED_BYTES
        {
            match ready!(Pin::new(body).poll_frame(context)) {
                Some(Ok(frame)) => match frame.into_data() {
                    Ok(data) if !data.is_empty() => self.add(data)?,
                    _ => {}
                },
                Some(Err(error)) => {
                    self.body = None;
                    return Poll::Ready(Err(HttpError::Request(error)));
                }
                None => self.end()?,
            }
        }
        Poll::Ready(Ok(()))
    }

    fn add(&mut self, data: Bytes) -> Result<(), HttpError> {
        let Some(length) = &mut self.length else {
            self.write(&[&format!("{:x}\r\n", data.len())]);
            self.buffer.extend_from_slice(&data);
            self.write(&["\r\n"]);
            return Ok(());
        };
        let left = length.checked_sub(data.len() as u64);
        *length = left.ok_or_else(|| wrong_length("longer"))?;
        if data.len() <= COPIED_BYTES {
            self.buffer.extend_from_slice(&data);
        } else {
            self.part = data;
        }
        Ok(())
    }

    fn end(&mut self) -> Result<(), HttpError> {
        self.body = None;
        match self.length {
            None => self.write(&["0\r\n\r\n"]),
            Some(0) => {}
            Some(_) => return Err(wrong_length("shorter")),
        }
        Ok(())
    }
}

fn wrong_length(which: &str) -> HttpError {
    HttpError::Request(format!("it is {which} than its announced length").into())
}

/// Parses the header of a response, and returns its length as well. `None` if a part is missing.
fn parse_header(received: &Bytes) -> Result<Option<(usize, Response<()>)>, HttpError> {
    let mut room = [const { MaybeUninit::uninit() }; MAX_FIELDS];
    let mut parsed = httparse::Response::new(&mut []);
    let config = ParserConfig::default();
    let status = config.parse_response_with_uninit_headers(&mut parsed, received, &mut room);
    let length = match status.map_err(HttpError::invalid)? {
        Status::Complete(length) => length,
        Status::Partial if received.len() > MAX_HEADER_BYTES => {
            return Err(HttpError::invalid("its header is too long"));
        }
        Status::Partial => return Ok(None),
    };
    let mut response = Response::new(());
    let status = StatusCode::from_u16(parsed.code.unwrap_or_default());
    *response.status_mut() = status.map_err(HttpError::invalid)?;
    *response.version_mut() = match parsed.version {
        Some(1) => Version::HTTP_11,
        _ => Version::HTTP_10,
    };
    let headers = response.headers_mut();
    headers.reserve(parsed.headers.len() + ADDED_FIELDS);
    for field in parsed.headers {
        let name = HeaderName::from_bytes(field.name.as_bytes());
        let value = HeaderValue::from_maybe_shared(received.slice_ref(field.value));
        headers.append(
            name.map_err(HttpError::invalid)?,
            value.map_err(HttpError::invalid)?,
        );
    }
    Ok(Some((length, response)))
}

/// Parses the line before a chunk, and returns its length and the size of the chunk. `None` if a part is missing.
fn parse_chunk_size(received: &[u8]) -> Result<Option<(usize, u64)>, HttpError> {
    match httparse::parse_chunk_size(received) {
        Ok(Status::Partial) => Ok(None),
        // httparse reads a line without digits as the last chunk, and lets an extension run over the end of its line.
        Ok(Status::Complete((length, size)))
            if received[0].is_ascii_hexdigit() && !received[..length - 1].contains(&b'\n') =>
        {
            Ok(Some((length, size)))
        }
        _ => Err(HttpError::invalid("a chunk has no valid size")),
    }
}

fn find_tokens(trailers: &[httparse::Header<'_>]) -> Option<HeaderValue> {
    let field = trailers.iter().find(|field| TOKENS_TRAILER == field.name)?;
    HeaderValue::from_bytes(field.value).ok()
}

/// Removes the beginning. `Buf::advance` would keep the memory of all, also when nothing is left.
fn skip(bytes: &mut Bytes, length: usize) {
    drop(bytes.split_to(length));
}

/// Returns where the body of a response ends. (RFC 9112, section 6.3.)
fn body_length(headers: &mut HeaderMap) -> Result<BodyRest, HttpError> {
    if let Some(codings) = headers.get_all(TRANSFER_ENCODING).iter().next_back() {
        let last = codings.to_str().unwrap_or_default().rsplit(',').next();
        let is_chunked = last.is_some_and(|last| last.trim().eq_ignore_ascii_case("chunked"));
        // `Content-Length` is wrong beside `Transfer-Encoding`. A gateway would pass it on to its client.
        headers.remove(CONTENT_LENGTH);
        return Ok(if is_chunked {
            BodyRest::ChunkSize
        } else {
            BodyRest::UntilClosed
        });
    }
    let mut rest = BodyRest::UntilClosed;
    let mut numbers = 0;
    for value in headers.get_all(CONTENT_LENGTH) {
        for text in value.to_str().unwrap_or_default().split(',') {
            let text = text.trim();
            let is_number = text.bytes().all(|byte| byte.is_ascii_digit());
            let length = text
                .parse()
                .ok()
                .filter(|_| is_number)
                .map(BodyRest::Length);
            let length = length.filter(|length| rest == BodyRest::UntilClosed || rest == *length);
            let reason = "its Content-Length is not one number";
            rest = length.ok_or_else(|| HttpError::invalid(reason))?;
            numbers += 1;
        }
    }
    // A client would not understand a list of equal numbers. (RFC 9110, section 8.6.)
    if let BodyRest::Length(length) = rest
        && numbers > 1
    {
        headers.insert(CONTENT_LENGTH, HeaderValue::from(length));
    }
    Ok(rest)
}

/// Whether the list in the field `name` contains `item`.
fn has_item(headers: &HeaderMap, name: &HeaderName, item: &str) -> bool {
    let values = headers.get_all(name).iter();
    let mut items = values
        .filter_map(|value| value.to_str().ok())
        .flat_map(|value| value.split(','));
    items.any(|found| found.trim().eq_ignore_ascii_case(item))
}

#[cfg(test)]
mod tests {
    use super::super::body::full;
    use super::*;
    use futures_util::stream;
    use http_body_util::{BodyExt, StreamBody};
    use hyper::Request;
    use hyper::body::Frame;
    use proptest::prelude::*;
    use std::sync::Arc;
    use tokio::io::{AsyncWriteExt, DuplexStream, duplex};

    /// What the client makes of a response: its status and body, and whether the connection can be used again.
    type Outcome = Result<(u16, String, bool), String>;

    async fn read_whole(
        connection: &mut ClientConnection<DuplexStream>,
    ) -> Result<(u16, String), HttpError> {
        let response = connection.response().await?;
        let mut body = Vec::new();
        while let Some(data) = poll_fn(|context| connection.poll_data(context)).await {
            body.extend_from_slice(&data?);
        }
        let body = String::from_utf8_lossy(&body).into_owned();
        Ok((response.status().as_u16(), body))
    }

    /// Sends a request to a server that responds with `text`, in parts of `part` bytes, and then closes the connection or not.
    async fn outcome(method: Method, text: &[u8], part: usize, closes: bool) -> Outcome {
        let (client, mut server) = duplex(64);
        let mut connection = ClientConnection::new(client);
        let mut request = Request::new(full(""));
        *request.method_mut() = method;
        let (head, body) = request.into_parts();
        connection.begin(&head, body, "b");
        let respond = async {
            for part in text.chunks(part) {
                server.write_all(part).await.expect("the client reads");
                tokio::task::yield_now().await;
            }
            (!closes).then_some(server)
        };
        let (read, _server) = tokio::join!(read_whole(&mut connection), respond);
        let (status, body) = read.map_err(|error| error.to_string())?;
        Ok((status, body, connection.is_idle()))
    }

    #[tokio::test]
    async fn a_response_ends_where_its_header_says() {
        let ok = |body: &str, is_idle| Ok((200, body.to_owned(), is_idle));
        let no_body = |status, is_idle| Ok((status, String::new(), is_idle));
        let invalid = |reason: &str| {
            Err(format!(
                "the connection broke: the response is invalid: {reason}"
            ))
        };
        let not_one = || invalid("its Content-Length is not one number");
        for (fields, body, expected) in [
            ("200 OK\r\ncontent-length: 5", "hello", ok("hello", true)),
            (
                "200 OK\r\ncontent-length: 5, 5\r\ncontent-length: 5",
                "hello",
                ok("hello", true),
            ),
            (
                "200 OK\r\ncontent-length: 5",
                "hello, and more",
                ok("hello", false),
            ),
            (
                "200 OK\r\ncontent-length: 5\r\nconnection: x, Close",
                "hello",
                ok("hello", false),
            ),
            (
                "200 OK\r\ncontent-length: 5\r\ncontent-length: 6",
                "hello",
                not_one(),
            ),
            ("200 OK\r\ncontent-length: +5", "hello", not_one()),
            ("200 OK\r\ncontent-length:", "hello", not_one()),
            (
                "200 OK\r\ntransfer-encoding: chunked",
                "3;x=y\r\nhel\r\n2\r\nlo\r\n0\r\n\r\n",
                ok("hello", true),
            ),
            (
                "200 OK\r\ntransfer-encoding: chunked\r\ncontent-length: 2",
                "5\r\nhello\r\n0\r\na: b\r\n\r\n",
                ok("hello", true),
            ),
            (
                "200 OK\r\ntransfer-encoding: chunked",
                "2\r\nhello\r\n0\r\n\r\n",
                invalid("a chunk is too long"),
            ),
            (
                "200 OK\r\ntransfer-encoding: chunked",
                "x\r\n",
                invalid("a chunk has no valid size"),
            ),
            (
                "100 Continue\r\n\r\nHTTP/1.1 204 No Content",
                "",
                no_body(204, true),
            ),
            (
                "304 Not Modified\r\ncontent-length: 5",
                "",
                no_body(304, true),
            ),
            (
                "101 Switching Protocols\r\nupgrade: x",
                "",
                no_body(101, false),
            ),
        ] {
            let text = format!("HTTP/1.1 {fields}\r\n\r\n{body}");
            for part in [text.len(), 7, 1] {
                let found = outcome(Method::POST, text.as_bytes(), part, false).await;
                assert_eq!(found, expected, "{text:?} in parts of {part}");
            }
        }
        let text = b"HTTP/1.1 200 OK\r\ncontent-length: 5\r\n\r\n";
        let found = outcome(Method::HEAD, text, text.len(), false).await;
        assert_eq!(found, no_body(200, true), "the response to HEAD");
    }

    #[tokio::test]
    async fn the_line_before_a_chunk_is_one_line_with_a_size() {
        let invalid = "the connection broke: the response is invalid: a chunk has no valid size";
        for body in [
            "2\r\nhi\r\n\r\n\r\n",
            ";x\r\n\r\n",
            "2;\nxx\r\nhi\r\n0\r\n\r\n",
        ] {
            let text = format!("HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n{body}");
            let found = outcome(Method::GET, text.as_bytes(), text.len(), true).await;
            assert_eq!(found, Err(invalid.to_owned()), "{body:?}");
        }
    }

    #[tokio::test]
    async fn a_body_has_chunks_only_if_that_is_its_last_coding() {
        let body = "2\r\nhi\r\n0\r\n\r\n";
        for (codings, expected) in [("gzip, Chunked", "hi"), ("chunked, gzip", body)] {
            let text = format!("HTTP/1.1 200 OK\r\ntransfer-encoding: {codings}\r\n\r\n{body}");
            let found = outcome(Method::GET, text.as_bytes(), text.len(), true).await;
            assert_eq!(found.expect("a response").1, expected, "{codings}");
        }
    }

    #[tokio::test]
    async fn an_early_end_is_noticed() {
        let closed = || Err("the connection broke: unexpected end of file".to_owned());
        for (text, expected) in [
            ("", closed()),
            ("HTTP/1.1 200 OK\r\ncontent-le", closed()),
            (
                "HTTP/1.1 200 OK\r\ncontent-length: 9\r\n\r\nhello",
                closed(),
            ),
            (
                "HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n5\r\nhello\r\n",
                closed(),
            ),
            (
                "HTTP/1.0 200 OK\r\n\r\nhello",
                Ok((200, "hello".to_owned(), false)),
            ),
        ] {
            let found = outcome(Method::GET, text.as_bytes(), 5, true).await;
            assert_eq!(found, expected, "{text:?}");
        }
    }

    /// Returns what the server receives, up to the response that it sends after `until`.
    async fn sent(request: Request<Body>, until: &str) -> Result<String, HttpError> {
        let (client, mut server) = duplex(1_000);
        let mut connection = ClientConnection::new(client);
        let (head, body) = request.into_parts();
        connection.begin(&head, body, "b");
        let receive = async {
            let mut received = Vec::new();
            while !received.ends_with(until.as_bytes()) {
                if server.read_buf(&mut received).await.unwrap_or(0) == 0 {
                    break;
                }
            }
            let response = b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n";
            drop(server.write_all(response).await);
            String::from_utf8_lossy(&received).into_owned()
        };
        tokio::select! {
            biased;
            received = receive => Ok(received),
            Err(error) = connection.response() => Err(error),
        }
    }

    fn post(body: Body) -> Request<Body> {
        let request = Request::post("http://x/a?b=c").header("x-a", "1");
        // What the caller says about the length does not count.
        let request = request.header(CONTENT_LENGTH, "7").body(body);
        request.expect("a valid request")
    }

    /// A body of unknown length.
    fn streamed(parts: &[&'static str]) -> Body {
        let parts: Vec<_> = parts
            .iter()
            .map(|part| Ok(Frame::data((*part).into())))
            .collect();
        StreamBody::new(stream::iter(parts)).boxed_unsync()
    }

    #[tokio::test]
    async fn a_request_is_sent_with_its_length_or_in_chunks() {
        let text = sent(post(full("hello")), "hello")
            .await
            .expect("it is sent");
        let expected =
            "POST /a?b=c HTTP/1.1\r\nhost: b\r\nx-a: 1\r\ncontent-length: 5\r\n\r\nhello";
        assert_eq!(text, expected);
        let long = "x".repeat(3 * COPIED_BYTES) + "y";
        let text = sent(post(full(long.clone())), "y")
            .await
            .expect("it is sent");
        assert!(text.ends_with(&format!("content-length: {}\r\n\r\n{long}", long.len())));
        let text = sent(post(streamed(&["hello", "", "you"])), "0\r\n\r\n").await;
        let text = text.expect("it is sent");
        assert!(
            text.ends_with("transfer-encoding: chunked\r\n\r\n5\r\nhello\r\n3\r\nyou\r\n0\r\n\r\n"),
            "{text}"
        );
        let text = sent(Request::new(full("")), "\r\n\r\n")
            .await
            .expect("it is sent");
        assert_eq!(text, "GET / HTTP/1.1\r\nhost: b\r\n\r\n");
    }

    /// The memory of all bodies is limited, and a connection can be idle for seconds.
    #[tokio::test]
    async fn an_idle_connection_keeps_no_body() {
        let memory = Arc::new([b'x'; 3 * COPIED_BYTES]);
        struct Owner(Arc<[u8; 3 * COPIED_BYTES]>);
        impl AsRef<[u8]> for Owner {
            fn as_ref(&self) -> &[u8] {
                &*self.0
            }
        }
        let (client, mut server) = duplex(100_000);
        let mut connection = ClientConnection::new(client);
        let body = Bytes::from_owner(Owner(Arc::clone(&memory)));
        let (head, body) = post(full(body)).into_parts();
        connection.begin(&head, body, "b");
        let response = b"HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\nhi";
        server.write_all(response).await.expect("there is room");
        let read = read_whole(&mut connection).await.expect("a response");
        assert_eq!(read, (200, "hi".to_owned()));
        assert!(connection.is_idle());
        assert_eq!(Arc::strong_count(&memory), 1);
        connection.opened = connection.opened.map(|at| at - MAX_AGE);
        assert!(!connection.is_idle(), "another server may be there by now");
    }

    #[tokio::test]
    async fn a_body_that_breaks_off_is_the_fault_of_the_request() {
        let parts = [
            Ok(Frame::data("hello".into())),
            Err("the client is gone".into()),
        ];
        let body = StreamBody::new(stream::iter(parts)).boxed_unsync();
        let error = sent(post(body), "never").await.expect_err("it broke off");
        assert!(matches!(error, HttpError::Request(_)), "{error}");
    }

    #[tokio::test]
    async fn a_response_may_come_before_the_end_of_the_request() {
        let (client, mut server) = duplex(1_000);
        let mut connection = ClientConnection::new(client);
        let (head, body) = post(full("x".repeat(100_000))).into_parts();
        connection.begin(&head, body, "b");
        let response = b"HTTP/1.1 413 Payload Too Large\r\ncontent-length: 2\r\n\r\nno";
        server.write_all(response).await.expect("there is room");
        let read = read_whole(&mut connection).await.expect("a response");
        assert_eq!(read, (413, "no".to_owned()));
        assert!(!connection.is_idle());
    }

    proptest! {
        /// No response causes a panic, and the result does not depend on how the network divides it.
        #[test]
        fn any_response_can_be_received(
            start in prop::sample::select(vec![
                "",
                "HTTP/1.1 200 OK\r\n",
                "HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n",
                "HTTP/1.1 200 OK\r\ncontent-length: ",
            ]),
            rest in "[0-9a-f \r\n:;HTP/.\\x00\u{ff}]{0,40}",
            part in 1_usize..20,
        ) {
            let text = format!("{start}{rest}");
            let runtime = tokio::runtime::Builder::new_current_thread().build().expect("a runtime");
            let outcome = |part| outcome(Method::GET, text.as_bytes(), part, true);
            let whole = runtime.block_on(outcome(usize::MAX));
            prop_assert_eq!(runtime.block_on(outcome(part)), whole);
        }
    }
}
