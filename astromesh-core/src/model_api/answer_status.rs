//! Shares what the one reader of an answer has found with all who pass that answer on.

use super::answer_outcome::AnswerOutcome;
use super::answer_reader::{AnswerReader, TextAnswer};
use crate::http::response::Response;
use crate::http::{Body, BoxError};
use crate::runs::watcher::RunWatcher;
use hyper::body::{Body as _, Bytes, Frame, SizeHint};
use parking_lot::Mutex;
use std::fmt;
use std::mem::take;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, ready};

/// How far an answer has come, up to the last frame that its body has returned. Clones share their state. The response of a model has it
/// as an extension.
#[derive(Clone, Default)]
pub struct AnswerStatus(Arc<Shared>);

#[derive(Default)]
struct Shared {
    has_output: AtomicBool,
    outcome: Mutex<AnswerOutcome>,
    on_server_fault: Mutex<Option<Box<dyn FnOnce() + Send>>>,
}

/// A body that passes through a reader.
struct ReadBody {
    body: Body,
    reader: AnswerReader,
    /// Decides the outcome of a run, unless its form is unknown.
    run: Option<Box<RunWatcher>>,
    status: AnswerStatus,
}

impl AnswerStatus {
    /// Returns the status of a successful response, and gives its body a reader unless it has one.
    pub fn follow(response: &mut Response, text: Option<TextAnswer>) -> Self {
        Self::follow_with(response, text, None)
    }

    /// The same for the response to the run of an agent.
    pub fn follow_run(response: &mut Response) -> Self {
        let run = RunWatcher::new(response.headers()).map(Box::new);
        Self::follow_with(response, None, run)
    }

    fn follow_with(
        response: &mut Response,
        text: Option<TextAnswer>,
        run: Option<Box<RunWatcher>>,
    ) -> Self {
        if let Some(status) = response.extensions().get::<Self>() {
            return status.clone();
        }
        let status = Self::default();
        let mut body = ReadBody {
            body: take(response.body_mut()),
            reader: AnswerReader::new(response.headers(), text),
            run,
            status: status.clone(),
        };
        if body.is_end_stream() {
            body.read(None);
        }
        // The stream of a run is translated or continued on its way, so its outcome may differ further on.
        if text.is_some() {
            response.extensions_mut().insert(status.clone());
        }
        *response.body_mut() = Body::new(body);
        status
    }

    /// Whether the model or the agent has sent more than signs of life.
    pub fn has_output(&self) -> bool {
        self.0.has_output.load(Ordering::Relaxed)
    }

    /// The outcome if nobody reads on. It is [`AnswerOutcome::Abandoned`] while the answer is under way.
    pub fn outcome(&self) -> AnswerOutcome {
        self.0.outcome.lock().clone()
    }

    /// Sets the one function that is called when the answer fails by a fault of its server, before the body returns that frame.
    pub fn on_server_fault(&self, call: impl FnOnce() + Send + 'static) {
        *self.0.on_server_fault.lock() = Some(Box::new(call));
    }

    /// Publishes what `reader` has found.
    pub fn update(&self, reader: &AnswerReader) {
        self.set(reader.has_output(), reader.outcome());
    }

    /// Publishes the state of an answer that is joined from several ones.
    pub fn set(&self, has_output: bool, outcome: &AnswerOutcome) {
        if has_output {
            self.0.has_output.store(true, Ordering::Relaxed);
        }
        self.0.outcome.lock().clone_from(outcome);
        if outcome.is_server_fault() {
            let call = self.0.on_server_fault.lock().take();
            if let Some(call) = call {
                call();
            }
        }
    }
}

impl fmt::Debug for AnswerStatus {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("AnswerStatus")
            .field(&self.outcome())
            .finish()
    }
}

impl ReadBody {
    fn read(&mut self, frame: Option<&Result<Frame<Bytes>, BoxError>>) {
        let is_last = self.body.is_end_stream();
        self.reader.read_frame(frame, is_last);
        if let Some(run) = &mut self.run {
            run.read_frame(frame, is_last);
            if let Some(outcome) = run.outcome() {
                return self.status.set(self.reader.has_output(), &outcome);
            }
        }
        self.status.update(&self.reader);
    }
}

impl hyper::body::Body for ReadBody {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        let this = self.get_mut();
        let frame = ready!(Pin::new(&mut this.body).poll_frame(context));
        this.read(frame.as_ref());
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
