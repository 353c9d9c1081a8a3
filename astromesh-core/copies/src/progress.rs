//! The answers to changes that take long: a JSON object a line, as Ollama sends them.

use astromesh_core::api::PullProgress;
use astromesh_core::http::response::{Response, disable_buffering, json};
use astromesh_core::http::{Body, BoxError, chain};
use astromesh_core::streams::json_lines::JsonLines;
use futures_util::stream;
use http_body_util::{BodyExt, StreamBody};
use hyper::StatusCode;
use hyper::body::{Bytes, Frame};
use hyper::header::{CONTENT_TYPE, HeaderValue};
use tokio::sync::mpsc;
use tokio_util::task::AbortOnDropHandle;

/// How many lines may wait for a client.
const WAITING_LINES: usize = 16;

/// Why something is not done.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Refusal {
    pub(crate) status: StatusCode,
    pub(crate) reason: String,
    /// The machines that would do it if a person chose them.
    pub(crate) undecided: Vec<String>,
}

impl Refusal {
    pub(crate) fn new(status: StatusCode, reason: impl Into<String>) -> Self {
        Self {
            status,
            reason: reason.into(),
            undecided: Vec::new(),
        }
    }

    /// Whether the owner's limit forbids it, so that another source does not help.
    pub(crate) fn is_final(&self) -> bool {
        self.status == StatusCode::CONFLICT
    }

    /// Adds why the model has not come from another machine before. Without the internet, that is the reason that helps.
    pub(crate) fn after(mut self, failure: Option<Self>) -> Self {
        if let Some(failure) = failure {
            self.reason += &format!("; and from another machine: {}", failure.reason);
        }
        self
    }

    /// The answer, as Ollama's programs read it.
    pub(crate) fn into_response(self) -> Response {
        json(self.status, &PullProgress::from(self))
    }
}

/// A server or a node has failed. Ollama answers with this status, too.
impl From<String> for Refusal {
    fn from(reason: String) -> Self {
        Self::new(StatusCode::INTERNAL_SERVER_ERROR, reason)
    }
}

impl From<Refusal> for PullProgress {
    fn from(refusal: Refusal) -> Self {
        Self {
            error: Some(refusal.reason),
            undecided: refusal.undecided,
            ..Self::default()
        }
    }
}

/// What the client gets: lines, and at the end success or the reason for none.
type Line = Result<PullProgress, Refusal>;

/// Tells a client how far the work is.
#[derive(Clone, Debug)]
pub(crate) struct Report {
    lines: mpsc::Sender<Line>,
    /// Where it is done.
    machine: Option<String>,
}

impl Report {
    /// The same for the work of this machine.
    pub(crate) fn of(&self, machine: &str) -> Self {
        Self {
            lines: self.lines.clone(),
            machine: Some(machine.to_owned()),
        }
    }

    pub(crate) async fn say(&self, status: impl Into<String>) {
        self.send(PullProgress::status(status)).await;
    }

    pub(crate) async fn send(&self, mut line: PullProgress) {
        if let Some(machine) = &self.machine {
            line.status = format!("{machine}: {}", line.status);
        }
        // Without a client, the work is about to end.
        drop(self.lines.send(Ok(line)).await);
    }
}

/// Does `work`, and answers with the lines that it reports. The work ends when the client is gone. If it fails before its first line, the
/// status says so, and later the last line. (ollama/ollama, `server/routes.go`, `streamResponse`)
pub(crate) async fn respond<F>(is_stream: bool, work: impl FnOnce(Report) -> F) -> Response
where
    F: Future<Output = Result<(), Refusal>> + Send + 'static,
{
    let (sender, mut lines) = mpsc::channel(WAITING_LINES);
    let work = work(Report {
        lines: sender.clone(),
        machine: None,
    });
    let task = AbortOnDropHandle::new(tokio::spawn(async move {
        let end = work.await.map(|()| PullProgress::status("success"));
        drop(sender.send(end).await);
    }));
    let broken = || Err(Refusal::from("the node has broken off".to_owned()));
    let mut last = match lines.recv().await.unwrap_or_else(broken) {
        Ok(line) => line,
        Err(refusal) => return refusal.into_response(),
    };
    if !is_stream {
        while let Some(line) = lines.recv().await {
            match line {
                Ok(line) => last = line,
                Err(refusal) => return refusal.into_response(),
            }
        }
        return json(StatusCode::OK, &last);
    }
    let frames = stream::unfold(
        (Some(last), lines, task),
        |(first, mut lines, task)| async {
            let line = match first {
                Some(line) => line,
                None => lines.recv().await?.unwrap_or_else(PullProgress::from),
            };
            let mut bytes = serde_json::to_vec(&line).expect("text and numbers always make JSON");
            bytes.push(b'\n');
            let frame = Ok::<_, BoxError>(Frame::data(Bytes::from(bytes)));
            Some((frame, (None, lines, task)))
        },
    );
    let mut response = Response::new(Body::new(StreamBody::new(frames)));
    let headers = response.headers_mut();
    let lines = HeaderValue::from_static("application/x-ndjson");
    headers.insert(CONTENT_TYPE, lines);
    disable_buffering(headers);
    response
}

/// The lines of another server.
#[derive(Debug)]
pub(crate) struct Lines {
    body: Body,
    lines: JsonLines,
}

impl Lines {
    pub(crate) fn new(body: Body) -> Self {
        let lines = JsonLines::default();
        Self { body, lines }
    }

    /// Returns the next line, or `None` at the end. An error is a line of its own, whatever the status was.
    ///
    /// # Errors
    /// If the connection breaks, or something else arrives. The text continues after the name of the server.
    pub(crate) async fn next(&mut self) -> Result<Option<PullProgress>, String> {
        loop {
            if let Some(line) = self.lines.take(false)? {
                return Ok(Some(line));
            }
            match self.body.frame().await {
                Some(Ok(frame)) => self.lines.add(&frame.into_data().unwrap_or_default()),
                Some(Err(error)) => return Err(format!("broke off: {}", chain(&*error))),
                None => return self.lines.take(true),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    #[tokio::test]
    async fn an_error_is_a_status_before_the_first_line_and_a_line_later() {
        let failure = || Err(Refusal::new(StatusCode::CONFLICT, "the disk is full"));
        let early = respond(true, |_| async move { failure() }).await;
        assert_eq!(early.status(), 409);
        let late = |is_stream| {
            respond(is_stream, move |report: Report| async move {
                report.of("box").say("pulling").await;
                failure()
            })
        };
        assert_eq!(late(false).await.status(), 409);
        let answer = late(true).await;
        assert_eq!(answer.status(), 200);
        let mut lines = Lines::new(answer.into_body());
        let first = lines.next().await.expect("a line").expect("a line");
        assert_eq!(first.status, "box: pulling");
        let last = lines.next().await.expect("a line").expect("a line");
        assert_eq!(last.error.as_deref(), Some("the disk is full"));
    }

    #[tokio::test]
    async fn work_ends_when_its_client_is_gone() {
        let (alive, mut ended) = mpsc::channel::<()>(1);
        let answer = respond(true, |report| async move {
            report.say("begins").await;
            let _alive = alive;
            std::future::pending().await
        });
        drop(answer.await);
        assert_eq!(ended.recv().await, None);
    }
}
