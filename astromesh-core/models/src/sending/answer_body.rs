//! The body of an answer where it enters the node. It has the one reader, whose outcome all later steps take.

use crate::health::give_up::{GivenUp, Phase, Waiting};
use crate::health::stall::progress::ProgressReporter;
use crate::sending::open_request::OpenRequest;
use crate::server::endpoint::client::ProviderClient;
use astromesh_core::http::cut_off::CutOff;
use astromesh_core::http::local_address::{CHECK_INTERVAL, LocalAddress};
use astromesh_core::http::response::{Response, is_stream};
use astromesh_core::http::{Body, BoxError, empty};
use astromesh_core::model_api::answer_outcome::AnswerOutcome;
use astromesh_core::model_api::answer_reader::{AnswerReader, TextAnswer};
use astromesh_core::model_api::answer_status::AnswerStatus;
use futures_util::future::BoxFuture;
use hyper::body::{Body as _, Bytes, Frame, SizeHint};
use maia::selector::RequestGuard;
use std::mem::take;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::time::{Instant, Sleep, sleep, sleep_until};

/// Shorter pauses in an answer are not watched. Watching the pause after each token would cost more than forwarding the token.
const SHORT_PAUSE: Duration = Duration::from_millis(100);

/// Events that have arrived together are joined up to this size.
const JOINED_BYTES: usize = 16 * 1_024;

/// What a body returns.
type NextFrame = Option<Result<Frame<Bytes>, BoxError>>;

/// The body of an answer. It counts as in flight until it is dropped. It breaks off if there is no use in waiting for the rest: the server
/// is [given up](crate::health::Health::given_up), or this node stops to run models.
pub(crate) struct AnswerBody {
    body: Body,
    reader: AnswerReader,
    status: AnswerStatus,
    /// Whether it is a stream of text in chunks, whose events may be [joined](Self::join).
    is_joinable: bool,
    /// The frame after some joined events. The reader has read it, but its outcome is not published yet.
    after_joined: Option<NextFrame>,
    /// Whether the last frame was returned in place of a pause of the server's body.
    has_hidden_pause: bool,
    /// It is dropped before the slot, so the next request does not see this one in the load.
    _in_flight: RequestGuard,
    /// `None` when this node has stopped to run models.
    open: Option<OpenRequest>,
    /// How long each pause may last.
    limit: Duration,
    /// The address of this machine that the connection uses.
    local: LocalAddress,
    /// When the present pause began.
    paused: Option<Instant>,
    /// Rings when the present pause is no longer short, or earlier. Most answers arrive in one piece and need none.
    alarm: Option<Pin<Box<Sleep>>>,
    /// Ends with the reason when the server is given up during a long pause.
    long_pause: Option<BoxFuture<'static, BoxError>>,
    /// Ends with the reason when this node stops to run models.
    halted: BoxFuture<'static, String>,
}

impl AnswerBody {
    pub(crate) fn around(
        mut response: Response,
        text: Option<TextAnswer>,
        client: &ProviderClient,
        mut open: OpenRequest,
        in_flight: RequestGuard,
    ) -> Response {
        let (local, halt) = (response.extensions().get().cloned(), client.halt.clone());
        let mut reader = AnswerReader::new(response.headers(), text);
        let status = AnswerStatus::default();
        response.extensions_mut().insert(status.clone());
        // Nobody reads an empty body.
        if response.body().is_end_stream() {
            reader.end();
            open.record(reader.outcome());
            status.update(&reader);
        }
        let is_text_stream = text.is_some() && is_stream(response.headers());
        // The client's node may reject a frame of a failover as a whole.
        let may_join = is_text_stream && !open.is_failover;
        response.map(|body| {
            Body::new(Self {
                is_joinable: may_join && body.size_hint().exact().is_none(),
                body,
                reader,
                status,
                after_joined: None,
                has_hidden_pause: false,
                open: Some(open),
                limit: client.idle_timeout,
                local: local.unwrap_or_default(),
                paused: None,
                alarm: None,
                long_pause: None,
                halted: Box::pin(async move { halt.begun().await }),
                _in_flight: in_flight,
            })
        })
    }

    /// Gives the reader a frame of the server.
    fn read(&mut self, frame: &NextFrame) {
        let is_last = self.body.is_end_stream();
        let is_output = self.reader.read_frame(frame.as_ref(), is_last);
        if let (Some(Ok(frame)), Some(open)) = (frame, &mut self.open)
            && let Some(part) = frame.data_ref()
        {
            open.received(part, is_output);
        }
    }

    /// Tells all later steps what the reader has found.
    fn publish(&mut self) {
        if let Some(open) = &mut self.open {
            open.record(self.reader.outcome());
        }
        self.status.update(&self.reader);
    }

    /// Whether the answer has output, and has not ended.
    fn is_flowing(&self) -> bool {
        self.reader.has_output() && *self.reader.outcome() == AnswerOutcome::Abandoned
    }

    /// Returns `first` with the events that have arrived behind it, so that each later step and each write handles many at once. It waits for
    /// none. An event that ends the answer keeps a frame of its own: later steps decide by the frame what a client gets of a failure.
    fn join(&mut self, first: Bytes, context: &mut Context<'_>) -> Bytes {
        let mut joined = Vec::new();
        while first.len().max(joined.len()) < JOINED_BYTES {
            let Poll::Ready(frame) = Pin::new(&mut self.body).poll_frame(context) else {
                self.has_hidden_pause = true;
                break;
            };
            self.read(&frame);
            let data = frame.as_ref().and_then(|it| it.as_ref().ok()?.data_ref());
            let Some(data) = data.filter(|_| self.is_flowing()) else {
                self.after_joined = Some(frame);
                break;
            };
            if joined.is_empty() {
                joined.extend_from_slice(&first);
            }
            joined.extend_from_slice(data);
        }
        if joined.is_empty() {
            first
        } else {
            joined.into()
        }
    }
}

/// Waits during the pause of an answer that began at `start` until its server is given up, and returns why.
fn give_up(
    open: &OpenRequest,
    limit: Duration,
    local: LocalAddress,
    start: Instant,
) -> BoxFuture<'static, BoxError> {
    let (provider, wanted) = (Arc::clone(&open.provider), Arc::clone(&open.wanted));
    let (rest, has_other_server) = (open.rest.clone(), Arc::clone(&open.has_other_server));
    let is_last_run = open.events_of_last_run > 0;
    Box::pin(async move {
        let waiting = Waiting {
            wanted: &wanted,
            phase: Phase::Answering(start),
            is_last_run,
            can_move: &|successor| {
                rest.as_ref()
                    .is_some_and(|rest| has_other_server(rest, successor))
            },
        };
        tokio::select! {
            biased;
            reason = overdue(limit, &local, start) => {
                let uri = provider.endpoint.uri("/v1", None);
                let server = uri.authority().map_or("", |server| server.as_str());
                log::warn!("a response of {server} was cut off: {reason}");
                reason
            }
            reason = provider.health.wait_until_given_up(waiting) => match reason {
                GivenUp::Stopped => "the model server no longer accepts connections".into(),
                GivenUp::Silent => "the model server no longer responds".into(),
                GivenUp::Stalled(_) => "the model server has stalled".into(),
            },
        }
    })
}

/// Waits until a pause has lasted too long, or this machine has lost the address that the connection uses. Returns which.
async fn overdue(limit: Duration, local: &LocalAddress, start: Instant) -> BoxError {
    let mut left = limit.saturating_sub(start.elapsed());
    while !left.is_zero() {
        sleep(left.min(CHECK_INTERVAL)).await;
        if local.is_lost() {
            return "this machine is in another network now".into();
        }
        left = limit.saturating_sub(start.elapsed());
    }
    CutOff::Limit(format!(
        "no data for {limit:?} (spec.limits.inference_idle_timeout)"
    ))
    .into()
}

/// Ready from `due` on, which never becomes earlier. The alarm is set again only after it has rung.
fn poll_until(
    alarm: &mut Option<Pin<Box<Sleep>>>,
    due: Instant,
    context: &mut Context<'_>,
) -> Poll<()> {
    let alarm = alarm.get_or_insert_with(|| Box::pin(sleep_until(due)));
    loop {
        ready!(alarm.as_mut().poll(context));
        if alarm.deadline() >= due {
            return Poll::Ready(());
        }
        alarm.as_mut().reset(due);
    }
}

impl hyper::body::Body for AnswerBody {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        let this = &mut *self;
        if let Some(frame) = this.after_joined.take() {
            this.publish();
            return Poll::Ready(frame);
        }
        let has_hidden_pause = take(&mut this.has_hidden_pause);
        let frame = Pin::new(&mut this.body).poll_frame(context);
        let Some(open) = &mut this.open else {
            return frame;
        };
        let frame = match frame {
            // The body pauses before an error, because hyper's server discards what it has not sent by then.
            Poll::Ready(error @ Some(Err(_))) if has_hidden_pause => {
                this.read(&error);
                this.after_joined = Some(error);
                context.waker().wake_by_ref();
                return Poll::Pending;
            }
            Poll::Ready(frame) => frame,
            Poll::Pending => {
                if let Poll::Ready(reason) = this.halted.as_mut().poll(context) {
                    // The model server notices at once that nobody waits for the rest.
                    (this.body, this.open) = (empty(), None);
                    let error = Err(reason.into());
                    this.reader.read_frame(Some(&error), true);
                    this.status.update(&this.reader);
                    return Poll::Ready(Some(error));
                }
                let start = *this.paused.get_or_insert_with(|| {
                    open.progress.iter().for_each(ProgressReporter::awaits);
                    Instant::now()
                });
                let due = start + SHORT_PAUSE.min(this.limit);
                ready!(poll_until(&mut this.alarm, due, context));
                let pause = this
                    .long_pause
                    .get_or_insert_with(|| give_up(open, this.limit, this.local.clone(), start));
                let reason = ready!(pause.as_mut().poll(context));
                open.is_given_up = true;
                Some(Err(reason))
            }
        };
        (this.paused, this.long_pause) = (None, None);
        let had_failed = this.reader.outcome().is_failure();
        let was_flowing = this.is_flowing();
        this.read(&frame);
        if this.is_joinable && was_flowing && this.is_flowing() {
            let join = |first| this.join(first, context);
            return Poll::Ready(frame.map(|frame| Ok(frame?.map_data(join))));
        }
        if !had_failed {
            this.publish();
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.after_joined.is_none() && self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        match self.after_joined {
            Some(_) => SizeHint::default(),
            None => self.body.size_hint(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::future::poll_fn;
    use tokio::time::timeout;

    #[tokio::test(start_paused = true)]
    async fn the_alarm_of_an_earlier_pause_does_not_end_a_later_one() {
        let (mut alarm, start) = (None, Instant::now());
        let first = poll_fn(|context| poll_until(&mut alarm, start + SHORT_PAUSE, context));
        assert!(timeout(SHORT_PAUSE / 2, first).await.is_err());
        let due = Instant::now() + SHORT_PAUSE;
        poll_fn(|context| poll_until(&mut alarm, due, context)).await;
        assert_eq!(Instant::now(), due);
    }
}
