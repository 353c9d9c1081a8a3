//! Gives the same response to the gateway's HTTP/1.1 client and to hyper's. Both must read the same status, fields and body, or both
//! must read no complete response. The places at which the bytes are split must not matter.
//!
//! The first byte of an input chooses the method, and whether the server closes the connection. The second one chooses the places. The
//! rest is the response. `is_known_difference` lists the responses on which the clients may disagree.

use crate::packets::split;
use astromesh_core::http::{ClientConnection, empty};
use futures_util::FutureExt;
use futures_util::future::{Either, select};
use futures_util::task::{ArcWake, waker};
use http_body_util::BodyExt;
use hyper::client::conn::http1::handshake;
use hyper::header::{CONTENT_LENGTH, HeaderMap, TRANSFER_ENCODING};
use hyper::{Method, Request, Response, StatusCode, Version};
use hyper_util::rt::TokioIo;
use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Context;
use tokio::io::{AsyncWriteExt, DuplexStream, duplex};

/// In the first byte: the request is `HEAD`.
pub const HEAD: u8 = 1;

/// In the first byte: the server closes the connection after its last byte.
pub const CLOSES: u8 = 2;

/// Both clients limit the length of headers and of the lines between chunks, to different numbers above this one.
const MAX_RESPONSE_BYTES: usize = 16_000;

#[derive(Debug, PartialEq, Eq)]
struct Head {
    status: StatusCode,
    version: Version,
    fields: HeaderMap,
}

/// What a client has read.
#[derive(Debug, Default)]
struct Outcome {
    head: Option<Head>,
    body: Vec<u8>,
    is_complete: bool,
    /// Whether the client would send another request on the connection.
    is_reusable: bool,
}

impl Outcome {
    fn set_head<B>(&mut self, response: &Response<B>) {
        let mut fields = response.headers().clone();
        // The gateway corrects this field before it forwards the response.
        fields.remove(CONTENT_LENGTH);
        self.head = Some(Head {
            status: response.status(),
            version: response.version(),
            fields,
        });
    }

    /// Clients notice a mistake at different bytes, so only complete responses can be compared.
    fn response(&self) -> Option<(&Head, &[u8])> {
        let head = self.head.as_ref().filter(|_| self.is_complete)?;
        Some((head, &self.body))
    }
}

/// Checks one input.
pub fn run(input: &[u8]) {
    let [options, places, response @ ..] = input else {
        return;
    };
    if response.len() > MAX_RESPONSE_BYTES {
        return;
    }
    let method = if options & HEAD == 0 {
        Method::GET
    } else {
        Method::HEAD
    };
    let closes = options & CLOSES != 0;
    let packets = split(response, *places);

    let whole = receive(own_client, &method, &[response], closes);
    let own = receive(own_client, &method, &packets, closes);
    assert_eq!(own.response(), whole.response(), "in packets, and whole");

    let hyper = receive(hyper_client, &method, &[response], closes);
    if !is_known_difference(response, &whole, &hyper) {
        assert_eq!(
            own.response(),
            hyper.response(),
            "the own client, and hyper"
        );
        assert!(
            closes || !whole.is_reusable || hyper.is_reusable,
            "hyper does not use this connection again"
        );
    }
}

/// Whether the response is of a kind that RFC 9112 lets a client accept or reject.
fn is_known_difference(response: &[u8], own: &Outcome, hyper: &Outcome) -> bool {
    let Some(Head {
        version, fields, ..
    }) = &own.head
    else {
        return false;
    };
    if !fields.contains_key(TRANSFER_ENCODING) {
        return false;
    }
    // Python's `http.server` calls its responses HTTP/1.0, also if a program writes chunks. hyper rejects these. The gateway reads them,
    // and closes the connection.
    if *version == Version::HTTP_10 && hyper.head.is_none() {
        return !own.is_reusable;
    }
    // The gateway rejects a chunk size of more than 16 digits. hyper skips leading zeros.
    let mut numbers = response.split(|byte| !byte.is_ascii_hexdigit());
    if !own.is_complete && numbers.any(|digits| digits.len() > 16 && digits[0] == b'0') {
        return true;
    }
    // After the last chunk, the gateway accepts a line that ends without CR, as in a header. hyper reads on to the next CR.
    let is_last_chunk = |line: &&[u8]| {
        let mut size = line.iter().take_while(|byte| byte.is_ascii_hexdigit());
        line.starts_with(b"0") && size.all(|digit| *digit == b'0') && line.ends_with(b"\r\n")
    };
    let lines = response.split_inclusive(|byte| *byte == b'\n');
    let mut trailers = lines.skip_while(|line| !is_last_chunk(line));
    own.body == hyper.body && trailers.any(|line| line.ends_with(b"\n") && !line.ends_with(b"\r\n"))
}

async fn own_client(stream: DuplexStream, method: Method, outcome: &mut Outcome) -> Option<()> {
    let mut connection = ClientConnection::new(stream);
    let mut request = Request::new(empty());
    *request.method_mut() = method;
    let (head, body) = request.into_parts();
    connection.begin(&head, body, "server");
    outcome.set_head(&connection.response().await.ok()?);
    while let Some(data) = poll_fn(|context| connection.poll_data(context)).await {
        outcome.body.extend_from_slice(&data.ok()?);
    }
    outcome.is_complete = true;
    outcome.is_reusable = connection.is_idle();
    Some(())
}

async fn hyper_client(stream: DuplexStream, method: Method, outcome: &mut Outcome) -> Option<()> {
    let (mut sender, connection) = handshake(TokioIo::new(stream)).await.ok()?;
    let exchange = pin!(async {
        let mut request = Request::new(empty());
        *request.method_mut() = method;
        let mut response = sender.send_request(request).await.ok()?;
        outcome.set_head(&response);
        while let Some(frame) = response.frame().await {
            if let Ok(data) = frame.ok()?.into_data() {
                outcome.body.extend_from_slice(&data);
            }
        }
        outcome.is_complete = true;
        outcome.is_reusable = sender.ready().await.is_ok();
        Some(())
    });
    match select(exchange, connection).await {
        Either::Left((result, _)) => result,
        Either::Right((_, exchange)) => exchange.await,
    }
}

/// Runs a client without a runtime. It gets each packet when it has nothing else to do.
fn receive(
    client: impl AsyncFnOnce(DuplexStream, Method, &mut Outcome) -> Option<()>,
    method: &Method,
    packets: &[&[u8]],
    closes: bool,
) -> Outcome {
    let (stream, mut server) = duplex(2 * MAX_RESPONSE_BYTES);
    let mut outcome = Outcome::default();
    {
        let mut client = pin!(client(stream, method.clone(), &mut outcome).fuse());
        let woken = Arc::new(Woken::default());
        let waker = waker(Arc::clone(&woken));
        let mut run_until_blocked = || {
            let mut context = Context::from_waker(&waker);
            while client.as_mut().poll(&mut context).is_pending() && woken.take() {}
        };
        run_until_blocked();
        for packet in packets {
            // This fails if the client has closed the connection.
            drop(server.write_all(packet).now_or_never());
            run_until_blocked();
        }
        if closes {
            drop(server.shutdown().now_or_never());
            run_until_blocked();
        }
    }
    outcome
}

/// Records that a future wants to be polled again.
#[derive(Debug, Default)]
struct Woken(AtomicBool);

impl Woken {
    fn take(&self) -> bool {
        self.0.swap(false, Ordering::Relaxed)
    }
}

impl ArcWake for Woken {
    fn wake_by_ref(woken: &Arc<Self>) {
        woken.0.store(true, Ordering::Relaxed);
    }
}
