//! A server that sends the same response to every request, and a reader for raw HTTP messages.

use std::sync::{Arc, Mutex};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

/// A server with one fixed response. It records the last request.
pub(crate) struct Backend {
    pub(crate) url: String,
    pub(crate) asked: Arc<Mutex<String>>,
}

impl Backend {
    pub(crate) async fn with_response(answer: &'static str) -> Self {
        let listener = lab::listen();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let asked = Arc::new(Mutex::new(String::new()));
        let last = Arc::clone(&asked);
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                tokio::spawn(answer_all(stream, answer, Arc::clone(&last)));
            }
        });
        Self { url, asked }
    }

    pub(crate) fn request(&self) -> String {
        self.asked.lock().unwrap().clone()
    }
}

async fn answer_all(mut stream: TcpStream, answer: &'static str, last: Arc<Mutex<String>>) {
    while let Some(request) = message(&mut stream).await {
        *last.lock().unwrap() = request;
        drop(stream.write_all(answer.as_bytes()).await);
        if !answer.contains("ength:") && !answer.contains("chunked") {
            return;
        }
    }
}

/// Reads the next complete request or response.
pub(crate) async fn message(stream: &mut TcpStream) -> Option<String> {
    let mut text = String::new();
    loop {
        if let Some((head, body)) = text.split_once("\r\n\r\n") {
            let head = head.to_ascii_lowercase();
            let length = head.split_once("content-length: ");
            let length = length.and_then(|(_, rest)| rest.lines().next()?.parse().ok());
            if length.is_some_and(|length: usize| body.len() >= length)
                || head.contains("chunked") && body.ends_with("0\r\n\r\n")
                || head.starts_with("get ")
                || head.starts_with("http/1.1 204 ")
                || head.starts_with("http/1.1 304 ")
            {
                return Some(text);
            }
        }
        let mut buffer = [0; 4_096];
        match stream.read(&mut buffer).await {
            Ok(read @ 1..) => text.push_str(std::str::from_utf8(&buffer[..read]).unwrap()),
            _ => return None,
        }
    }
}
