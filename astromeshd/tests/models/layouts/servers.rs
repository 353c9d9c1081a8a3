//! Model servers that have a fault on demand. Each writes its name into each word of its answers.

use lab::Link;
use lab::servers::raw::{
    Mock, ReceivedRequest, Responder, Step, answer, answer_with, end, part, stream,
};
use serde_json::{Value, json};
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::sleep;
use tokio_rustls::TlsAcceptor;

/// The length of a whole answer.
pub(super) const WORDS: usize = 32;

/// The number of words of a stream before its fault. A node then knows that the engine has worked, but does not count the text as advanced.
const WORDS_BEFORE_FAULT: usize = 10;

/// It keeps these words in separate reads.
const WORD_GAP: Duration = Duration::from_millis(2);

/// How long a server works on a request.
pub(super) const WORK: Duration = Duration::from_millis(100);

/// By then the client has what a server has sent.
const DELIVERY: Duration = Duration::from_millis(50);

/// The prompt of a request whose runs are counted.
pub(super) const QUESTION: &str = "a question";
/// The prompt of a request that fails by its own fault.
pub(super) const BAD_INPUT: &str = "bad input";
/// The prompt of a request that meets no fault.
pub(super) const WARM_UP: &str = "a warm-up";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fault {
    Status(u16),
    /// The status comes after two seconds.
    Slow(u16),
    /// The status has `Retry-After: 60`.
    RetryAfter(u16),
    /// The status has the HTML page of a proxy.
    Proxy(u16),
    /// A guardrail refuses the request.
    Block,
    /// The port is closed before the request is sent.
    ClosedPort,
    /// The stream ends with an error event.
    ErrorEvent(Stage),
    /// The server closes the connection, and survives.
    Cut(Stage),
    /// The server closes all connections and its port.
    Crash(Stage),
    /// The server accepts connections, and answers neither requests nor health checks.
    Freeze(Stage),
    /// The same for five seconds.
    Deaf(Stage),
    /// The engine hangs, and the server passes its health checks.
    Stall(Stage),
}

/// What a server has sent before its fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Stage {
    Nothing,
    /// The head of a stream.
    Head,
    /// Some words of a stream, or half the bytes of a whole answer.
    Words,
}

impl Fault {
    pub(super) fn stage(self) -> Stage {
        match self {
            Self::ErrorEvent(stage)
            | Self::Cut(stage)
            | Self::Crash(stage)
            | Self::Freeze(stage)
            | Self::Deaf(stage)
            | Self::Stall(stage) => stage,
            _ => Stage::Nothing,
        }
    }

    /// What the server sends in place of the `rest` of its answer.
    fn steps(self, rest: Vec<Step>) -> Vec<Step> {
        match self {
            Self::Status(status) => vec![answer(status, &error(status))],
            Self::Slow(status) => vec![
                Step::Wait(Duration::from_secs(2)),
                answer(status, &error(status)),
            ],
            Self::RetryAfter(status) => {
                vec![answer_with(status, "retry-after: 60\r\n", &error(status))]
            }
            Self::Proxy(status) => vec![answer(status, "<html>no upstream</html>")],
            Self::Block => {
                let error = json!({"error": {"message": "not allowed", "type": "guardrail"}});
                vec![answer(400, &error.to_string())]
            }
            Self::ErrorEvent(_) => vec![part(&format!("data: {}\n\n", error(500))), end()],
            Self::ClosedPort | Self::Cut(_) | Self::Crash(_) => vec![Step::Cut],
            Self::Freeze(_) | Self::Deaf(_) => rest,
            Self::Stall(_) => [vec![Step::Await], rest].concat(),
        }
    }

    /// Faults of the whole server also meet its health checks.
    async fn disturb(self, link: Arc<Link>) {
        sleep(WORK + DELIVERY).await;
        match self {
            Self::Crash(_) => link.close(),
            // A pause cannot be shortened, so it is renewed until the repair.
            Self::Freeze(_) => loop {
                link.pause(Duration::from_secs(1));
                sleep(Duration::from_millis(500)).await;
            },
            Self::Deaf(_) => link.pause(Duration::from_secs(5)),
            _ => {}
        }
    }
}

fn error(status: u16) -> String {
    let message = match status {
        404 => "The model `m` does not exist.",
        _ => "the request has failed",
    };
    json!({"error": {"message": message, "code": status}}).to_string()
}

/// What a server does, and what it has got.
#[derive(Debug, Default)]
pub(super) struct State {
    /// It meets each question and each probe.
    fault: Option<Fault>,
    pub(super) fault_of_bad_input: Option<Fault>,
    /// How much longer a warm-up takes.
    pub(super) warm_up_delay: Duration,
    /// How many questions it has got.
    pub(super) runs: usize,
    pub(super) probes: usize,
    /// How many requests wait for its engine.
    stalled: usize,
    link: Option<Arc<Link>>,
    disturbances: JoinSet<()>,
}

#[derive(Debug)]
pub(super) struct Server {
    pub(super) name: &'static str,
    mock: Mock,
    state: Mutex<State>,
}

impl Server {
    /// A vLLM.
    pub(super) async fn local(name: &'static str) -> Arc<Self> {
        let mock = Mock::with(&[]).await;
        let list = json!({"data": [{"id": "m", "owned_by": "vllm"}]});
        mock.respond_to_list_with(vec![answer(200, &list.to_string())]);
        Self::new(name, mock)
    }

    pub(super) async fn paid(tls: &TlsAcceptor) -> Arc<Self> {
        Self::new("paid", Mock::with_tls(&["m"], tls.clone()).await)
    }

    fn new(name: &'static str, mock: Mock) -> Arc<Self> {
        let state = Mutex::default();
        let server = Arc::new(Self { name, mock, state });
        server.mock.respond_by(server.clone());
        server
    }

    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap()
    }

    /// Lets the server start again at another port, and returns its entry in `providers`.
    pub(super) fn restart(&self, scheme: &str, settings: &str) -> String {
        self.repair();
        let link = Link::new(Duration::ZERO, 1_000);
        let (name, address) = (self.name, link.relay_to(self.mock.address));
        *self.state() = State {
            link: Some(Arc::new(link)),
            ..State::default()
        };
        format!("{{name: {name}, base_url: '{scheme}://{address}/v1', {settings}}}")
    }

    pub(super) fn set_fault(&self, fault: Fault) {
        let mut state = self.state();
        state.fault = Some(fault);
        if fault == Fault::ClosedPort {
            state.link.as_ref().unwrap().close();
        }
    }

    pub(super) fn be_deaf_for(&self, time: Duration) {
        self.state().link.as_ref().unwrap().pause(time);
    }

    /// Ends the fault. A closed port stays closed.
    pub(super) fn repair(&self) {
        let mut state = self.state();
        state.fault = None;
        state.disturbances.abort_all();
        for _ in 0..std::mem::take(&mut state.stalled) {
            self.mock.go_on();
        }
    }

    fn words(&self, numbers: Range<usize>) -> String {
        let words = numbers.map(|number| format!(" {}:{number}", self.name));
        words.collect()
    }

    /// The stream that answers `chat`: what comes before this `stage`, and the rest.
    fn stream(&self, chat: &Value, stage: Stage) -> (Vec<Step>, Vec<Step>) {
        let event = |words, reason: Option<&str>| {
            let delta = json!({"content": self.words(words)});
            let choice = json!({"index": 0, "delta": delta, "finish_reason": reason});
            let event = json!({"id": "c", "choices": [choice]});
            part(&format!("data: {event}\n\n"))
        };
        // The text that another server has begun is the second message.
        let begun = chat["messages"][1]["content"].as_str().unwrap_or_default();
        let mut next = begun.split_whitespace().count();
        let (mut beginning, mut rest) = (Vec::new(), Vec::new());
        match stage {
            Stage::Nothing => rest.push(stream()),
            Stage::Head | Stage::Words => beginning.push(stream()),
        }
        if stage == Stage::Words {
            for word in (next..WORDS).take(WORDS_BEFORE_FAULT) {
                next = word + 1;
                beginning.extend([event(word..next, None), Step::Wait(WORD_GAP)]);
            }
        }
        rest.extend([
            event(next..WORDS, Some("stop")),
            part("data: [DONE]\n\n"),
            end(),
        ]);
        (beginning, rest)
    }

    /// The same for a whole answer.
    fn whole_answer(&self, stage: Stage) -> (Vec<Step>, Vec<Step>) {
        let message = json!({"role": "assistant", "content": self.words(0..WORDS)});
        let choice = json!({"index": 0, "message": message, "finish_reason": "stop"});
        match answer(200, &json!({"choices": [choice]}).to_string()) {
            Step::Say(mut bytes) if stage != Stage::Nothing => {
                let rest = bytes.split_off(bytes.len() / 2);
                (vec![Step::Say(bytes)], vec![Step::Say(rest)])
            }
            whole => (Vec::new(), vec![whole]),
        }
    }
}

impl Responder for Server {
    fn steps(&self, request: &ReceivedRequest) -> Vec<Step> {
        match request.path.as_str() {
            "/health" => return vec![answer(200, "")],
            "/v1/chat/completions" => {}
            _ => return vec![answer(404, "{}")],
        }
        let chat: Value = serde_json::from_slice(&request.body).unwrap();
        let prompt = chat["messages"][0]["content"].as_str().unwrap();
        let (mut state, mut work) = (self.state(), WORK);
        let mut fault = state.fault;
        if prompt.ends_with(QUESTION) {
            state.runs += 1;
        } else if prompt.ends_with(BAD_INPUT) {
            fault = fault.or(state.fault_of_bad_input);
        } else if prompt.ends_with(WARM_UP) {
            (fault, work) = (None, WORK + state.warm_up_delay);
        } else {
            state.probes += 1;
            // A probe is no stream, so it meets the fault before any byte.
            fault = fault.map(|fault| match fault {
                Fault::ErrorEvent(_) => Fault::Status(500),
                Fault::Stall(_) => Fault::Stall(Stage::Nothing),
                other => other,
            });
        }
        let stage = fault.map_or(Stage::Nothing, Fault::stage);
        let (beginning, mut rest) = match chat["stream"] == true {
            true => self.stream(&chat, stage),
            false => self.whole_answer(stage),
        };
        if let Some(fault) = fault {
            let link = state.link.clone().unwrap();
            state.disturbances.spawn(fault.disturb(link));
            state.stalled += usize::from(matches!(fault, Fault::Stall(_)));
            rest = [vec![Step::Wait(2 * DELIVERY)], fault.steps(rest)].concat();
        }
        [vec![Step::Wait(work)], beginning, rest].concat()
    }
}
