//! A conversation of a person with a model. Each request has all of it, as programs send it.

use super::gateways::Simulation;
use super::ledger::{Ending, Question};
use super::servers::Task;
use astromesh_core::model_api::ModelApi::{
    self, ChatCompletions, CountTokens, Embeddings, Messages, Responses,
};
use hyper::header::{HeaderMap, HeaderName, HeaderValue};
use maia::Rng;
use serde_json::{Value, json};
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// How long people and programs wait after an error before they try again.
const RETRY_AFTER: Duration = Duration::from_secs(1);

/// How much text a server reads in a millisecond: about a thousand tokens a second.
const BYTES_PER_MILLISECOND: usize = 4;

/// The least and the most of something random, in seconds.
type Range = (f64, f64);

/// A person in a scenario.
pub(super) struct Person<'a> {
    pub(super) simulation: &'a Simulation,
    /// The place in the scenario, which is also the name.
    pub(super) place: usize,
    pub(super) seed: u64,
}

pub(super) struct Conversation<'a> {
    person: &'a Person<'a>,
    rng: Rng,
    /// The servers know it by this number.
    id: u64,
    pub(super) api: ModelApi,
    model: &'static str,
    headers: HeaderMap,
    items: Vec<Value>,
    /// The bytes of pictures.
    picture: usize,
    /// How long the person waits for the first word, and how often the request is sent. Nobody waits for an answer that is worth one try.
    pub(super) patience: Duration,
    pub(super) tries: u64,
    /// How long a server reads the prompt without a cache: at first, and more for each item.
    pub(super) fresh: (f64, f64),
    /// How long the answer takes, and then the person.
    pub(super) answer: Range,
    pub(super) think: Range,
}

impl Person<'_> {
    /// Random numbers for one use of them.
    pub(super) fn rng(&self, use_: u64) -> Rng {
        let place = (self.seed << 8 | self.place as u64) << 16;
        Rng::from_seed(Rng::from_seed(place | use_).draw())
    }
}

impl<'a> Conversation<'a> {
    /// `number` is different for each conversation of a person.
    pub(super) fn new(person: &'a Person<'a>, number: u64, model: &'static str) -> Self {
        let mut rng = person.rng(1 + number);
        Self {
            person,
            id: rng.draw() >> 16,
            rng,
            api: ChatCompletions,
            model,
            headers: HeaderMap::new(),
            items: Vec::new(),
            picture: 0,
            patience: Duration::from_secs(120),
            tries: 3,
            fresh: (0.4, 0.15),
            answer: (3.0, 12.0),
            think: (3.0, 30.0),
        }
    }

    /// Names the conversation as some programs do: the same name for all of a person.
    pub(super) fn name_by(&mut self, header: &'static str) {
        let name = HeaderValue::from(self.person.place);
        self.headers.insert(HeaderName::from_static(header), name);
    }

    pub(super) fn say(&mut self, text: &str) {
        self.items.push(user(text));
    }

    pub(super) fn add_examples(&mut self) {
        self.items = vec![user("example"), assistant(), user("ok?"), assistant()];
        self.fresh = (2.0, 0.2);
    }

    pub(super) fn add_picture(&mut self) {
        let url = "data:image/png;base64,".to_owned() + &"iVBORw0KGgo".repeat(400);
        self.picture = url.len();
        let picture = json!([{"type": "image_url", "image_url": {"url": url}}]);
        self.items.push(json!({"role": "user", "content": picture}));
    }

    /// A new text with so many words.
    fn text(&mut self, words: usize) -> String {
        format!("{:020}{}", self.rng.draw(), " word".repeat(words - 1))
    }

    pub(super) async fn chat(&mut self, turns: usize) {
        for _ in 0..turns {
            let text = self.text(20);
            self.say(&text);
            self.ask().await;
            self.items.push(assistant());
        }
    }

    /// Sends a task, and then what tools have said.
    pub(super) async fn use_tools(&mut self, turns: usize) {
        (self.fresh, self.answer, self.think) = ((4.0, 0.3), (1.0, 6.0), (0.1, 3.0));
        let task = self.text(100);
        self.say(&task);
        for _ in 0..turns {
            self.ask().await;
            let output = self.text(20);
            let (call, output) = match self.api {
                Responses => (
                    json!({"type": "function_call", "arguments": "{}"}),
                    json!({"type": "function_call_output", "output": output}),
                ),
                _ => (
                    json!({"role": "assistant", "content": [{"type": "tool_use", "input": {}}]}),
                    json!({"role": "user", "content": [{"type": "tool_result", "content": output}]}),
                ),
            };
            self.items.extend([call, output]);
        }
    }

    /// Has the vectors of so many texts made.
    pub(super) async fn embed(&mut self, texts: usize) {
        self.api = Embeddings;
        self.items = (0..texts).map(|_| self.text(5).into()).collect();
        let least = 0.05 * texts as f64;
        (self.fresh, self.answer) = ((least, 0.0), (0.01, 0.02));
        self.think = if texts == 1 { (5.0, 20.0) } else { (0.0, 0.1) };
        self.ask().await;
    }

    /// Asks for a long text, and has second thoughts.
    pub(super) async fn stop(mut self) {
        (self.fresh, self.tries) = ((5.0, 0.0), 1);
        self.patience = self.between((1.2, 4.0));
        let text = self.text(20);
        self.say(&text);
        self.think = (0.0, 0.0);
        self.ask().await;
    }

    /// Sends the conversation until there is an answer.
    pub(super) async fn ask(&mut self) {
        let (simulation, start) = (self.person.simulation, Instant::now());
        let (ledger, mut task) = (&simulation.servers.ledger, self.task());
        task.question = ledger.ask(Question {
            person: self.person.place,
            least: Duration::from_millis(task.cached),
            first: Duration::ZERO,
            last: Duration::ZERO,
            ending: Ending::Failed,
            wanted: self.model,
            got: "",
            arrivals: 0,
        });
        let (luck, mut answer) = (self.rng.draw(), Err(()));
        for number in 0..self.tries {
            if number > 0 {
                sleep(RETRY_AFTER).await;
            }
            let rng = Rng::from_seed(luck.wrapping_add(number));
            answer = self.send(task, rng).await;
            if answer.is_ok() {
                break;
            }
        }
        ledger.note(task.question, |question| {
            question.last = start.elapsed();
            question.first = answer.map_or(question.last, |first| first - start);
            question.ending = match answer {
                _ if self.tries == 1 => Ending::Stopped,
                Ok(_) if question.got == question.wanted => Ending::Answered,
                Ok(_) => Ending::Wrong,
                Err(()) => Ending::Failed,
            };
        });
        let think = self.between(self.think);
        sleep(think).await;
    }

    /// Returns when the first word has come.
    async fn send(&self, mut task: Task, mut rng: Rng) -> Result<Instant, ()> {
        let items = match self.api {
            Responses | Embeddings => "input",
            _ => "messages",
        };
        // As with Claude Code, the first line differs in each request. The rest is as long as the server takes to read the prompt.
        let first = format!("x-anthropic-billing-header: {:020}", rng.draw());
        let bytes = match self.api {
            Embeddings => 0,
            _ => BYTES_PER_MILLISECOND * (task.fresh - task.cached) as usize,
        };
        // It has only letters, because the servers read it as fast as prose.
        let id = format!("{:016x}", self.id);
        let letters = id.chars().map(|digit| {
            digit
                .to_digit(16)
                .map_or('a', |it| char::from(b'a' + it as u8))
        });
        let rest = letters.collect::<String>().repeat(bytes / 16);
        task.ignored += first.len() + rest.len();
        let system = json!([{"text": first}, {"text": rest}]);
        let body = json!({
            "model": self.model, "system": system, items: self.items, "task": task,
        });
        let (simulation, person) = (self.person.simulation, self.person.place);
        let send =
            |api, rng| simulation.send(api, &self.headers, &body, person, self.patience, rng);
        if self.api == Messages {
            send(CountTokens, rng.clone()).await.ok();
        }
        send(self.api, rng).await
    }

    /// What the next question needs of a server.
    fn task(&mut self) -> Task {
        let (cached, answer) = (self.between((0.2, 0.4)), self.between(self.answer));
        let cached = cached.as_millis() as u64;
        let fresh = self.fresh.0 + self.fresh.1 * self.items.len() as f64;
        Task {
            question: 0,
            conversation: self.id,
            ignored: self.picture,
            fresh: cached + (1_000.0 * fresh) as u64,
            cached,
            answer: answer.as_millis() as u64,
        }
    }

    fn between(&mut self, (least, most): Range) -> Duration {
        Duration::from_secs_f64(least + self.rng.fraction() * (most - least))
    }
}

fn user(text: &str) -> Value {
    json!({"role": "user", "content": text})
}

fn assistant() -> Value {
    json!({"role": "assistant", "content": "an answer"})
}
