//! People and their habits. Each has random numbers of its own, so a rule changes nobody's luck.

use super::conversation::{Conversation, Person};
use super::servers::{DEADLY, MINUTE};
use astromesh_core::model_api::ModelApi::{Messages, Responses};
use futures_util::future::{join, join_all};
use std::time::Duration;
use tokio::time::sleep;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Habit {
    /// Chats with the model `a`.
    Chat,
    /// Chats with the other large model, `b`.
    OtherChat,
    /// Chats with a model that one server has, while others list the beginning of its name.
    TaggedChat,
    /// Chats with a variant that no server lists.
    VariantChat,
    /// Chats with a model that a server gets after a minute.
    NewChat,
    /// Asks about pictures: few words in many bytes.
    Picture,
    /// Sends the same examples first.
    Aider,
    /// An agent that names its conversation. Its tool calls have no role.
    Codex,
    /// An agent whose subagents have the same name, and which counts tokens.
    ClaudeCode,
    /// Asks a second model for titles.
    OpenWebUi,
    /// Presses Stop before the first word, and asks something else.
    Stop,
    /// Gives up after ten seconds, and tries again.
    Impatient,
    /// Switches lights with the small model, `s`.
    Light,
    /// Searches documents with the model for vectors, `e`.
    Search,
    /// Has all documents indexed.
    Index,
    /// A script with 40 requests, four at a time.
    Night,
    /// A script with 200 requests, eight at a time.
    Script,
    /// Sends 200 requests at once after a minute, and nobody waits for them.
    Flood,
    /// Sends one request that crashes servers.
    Deadly,
}

use Habit::*;

impl Habit {
    /// The models that it needs.
    pub(super) fn models(self) -> &'static [&'static str] {
        match self {
            OtherChat => &["b"],
            TaggedChat => &["a:8b"],
            VariantChat => &["v/a:nitro"],
            NewChat => &["n"],
            OpenWebUi => &["a", "b"],
            Light => &["s"],
            Search | Index => &["e"],
            _ => &["a"],
        }
    }
}

impl Person<'_> {
    /// Does what people with this habit do, some minutes long.
    pub(super) async fn live(&self, habit: Habit) {
        let comes = 20.0 * self.rng(0).fraction();
        sleep(Duration::from_secs_f64(comes)).await;
        let new = |number| Conversation::new(self, number, habit.models()[0]);
        let mut main = new(1);
        let script = async |number| {
            let mut talk = new(number);
            (talk.answer, talk.think) = ((1.0, 4.0), (0.0, 0.1));
            talk.chat(1).await;
        };
        match habit {
            Chat | OtherChat | TaggedChat | VariantChat => main.chat(8).await,
            NewChat => {
                sleep(MINUTE).await;
                main.chat(8).await;
            }
            Flood => {
                sleep(MINUTE).await;
                let ask = async |number| {
                    let mut talk = new(number);
                    talk.tries = 1;
                    talk.chat(1).await;
                };
                self.work(200, 1, ask).await;
            }
            Picture => {
                main.add_picture();
                main.chat(6).await;
            }
            Aider => {
                main.add_examples();
                main.chat(6).await;
            }
            Codex => {
                main.api = Responses;
                main.name_by("session-id");
                main.use_tools(16).await;
            }
            ClaudeCode => {
                let mut agent = new(2);
                for talk in [&mut main, &mut agent] {
                    talk.api = Messages;
                    talk.name_by("x-claude-code-session-id");
                }
                main.use_tools(4).await;
                join(main.use_tools(10), agent.use_tools(10)).await;
            }
            OpenWebUi => {
                for turn in 0..6 {
                    main.chat(1).await;
                    let mut title = Conversation::new(self, 2 + turn, "b");
                    (title.answer, title.think) = ((0.5, 1.0), (0.0, 0.1));
                    title.chat(1).await;
                }
            }
            Stop => {
                for turn in 0..6 {
                    new(2 + turn).stop().await;
                    main.chat(1).await;
                }
            }
            Impatient => {
                main.patience = Duration::from_secs(10);
                main.chat(8).await;
            }
            Light => {
                for turn in 0..12 {
                    let mut talk = new(turn);
                    (talk.fresh, talk.answer, talk.think) = ((0.2, 0.0), (0.2, 0.6), (5.0, 20.0));
                    talk.chat(1).await;
                }
            }
            Search => {
                for turn in 0..12 {
                    new(turn).embed(1).await;
                }
            }
            Index => {
                let embed = async |number| new(number).embed(32).await;
                self.work(4, 8, embed).await;
            }
            Script => self.work(8, 25, script).await,
            Night => self.work(4, 10, script).await,
            Deadly => {
                main.tries = 1;
                main.say(DEADLY);
                main.ask().await;
            }
        }
    }

    /// Does `each` tasks one after the other, with so many workers at a time. Each task has a number.
    async fn work(&self, workers: u64, each: u64, task: impl AsyncFn(u64)) {
        let worker = async |worker| {
            for number in 0..each {
                task(worker * each + number).await;
            }
        };
        join_all((0..workers).map(worker)).await;
    }
}
