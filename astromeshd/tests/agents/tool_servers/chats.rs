//! A chat that names no user has the MCP session of its own history, whichever buttons its user presses.

use super::agent;
use super::sessions::Shop;
use crate::agents::protocol::{node, server};
use crate::support::{CHAT, open, run};
use astromesh_core::http::Body;
use astromesh_core::streams::sse::{Parser, to_event};
use astromeshd::Daemon;
use futures_util::future::join_all;
use futures_util::{StreamExt, stream};
use http_body_util::{BodyExt, StreamBody};
use hyper::Response;
use hyper::body::Frame;
use lab::servers::scripted::{MockServer, call_response, stream_response, text_response};
use serde_json::{Value, json};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// Adds its question to the cart, and answers with the cart. Some questions differ:
///
/// - `hello` and the request to continue need no tool.
/// - `login` and a picture add an item that no other question gets.
/// - `?` adds nothing.
/// - After `~`, the answer is `Done.` instead of the cart.
/// - After `!`, the stream never ends.
/// - After `^`, the answer begins with thoughts.
async fn model() -> MockServer {
    let links = AtomicUsize::new(1);
    server(move |request| {
        let body = request.json();
        let messages = body["messages"].as_array().unwrap();
        let question = &messages.iter().rfind(|it| it["role"] == "user").unwrap()["content"];
        let question = match question.as_array() {
            Some(parts) if parts[0]["type"] == "image_url" => "~login",
            Some(parts) => parts[0]["text"].as_str().unwrap(),
            None => question.as_str().unwrap(),
        };
        let last = messages.last().unwrap();
        let cart = last["content"].as_str().unwrap_or_default();
        let answer = match question.chars().next().unwrap() {
            _ if question == "hello" => "Hello.".to_owned(),
            _ if question.starts_with("Continue") => " That is all.".to_owned(),
            _ if last["role"] != "tool" => {
                let item = match question.trim_start_matches(['~', '!', '^', '?']) {
                    "login" => format!("link{}", links.fetch_add(1, Ordering::Relaxed)),
                    item => item.to_owned(),
                };
                return call_response(&[("shop_add", json!({"item": item}))]);
            }
            '~' => "Done.".to_owned(),
            '!' => return Some(endless_stream(&format!("Cart: {cart}"))),
            '^' => format!("<think>Hm.</think>\n\nCart: {cart}."),
            _ => format!("Cart: {cart}."),
        };
        match body["stream"] == true {
            true => stream_response(&answer, &[]),
            false => text_response(&answer),
        }
    })
    .await
}

fn endless_stream(text: &str) -> Response<Body> {
    let event = to_event(&json!({"choices": [{"index": 0, "delta": {"content": text}}]}));
    let frames = stream::iter([Ok(Frame::data(event))]).chain(stream::pending());
    let response = Response::builder().header("content-type", "text/event-stream");
    response.body(Body::new(StreamBody::new(frames))).unwrap()
}

struct Scene {
    node: Daemon,
    shop: Shop,
    _model: MockServer,
}

impl Scene {
    async fn start() -> Self {
        Self::with("").await
    }

    /// With these keys for the MCP server in the agent file.
    async fn with(keys: &str) -> Self {
        let (model, shop) = (model().await, Shop::start(404).await);
        let node = node(&model, &[("ana", &agent(&shop.server, keys))], &[]).await;
        Self {
            node,
            shop,
            _model: model,
        }
    }

    fn chat(&self, is_stream: bool) -> Chat<'_> {
        Chat {
            node: &self.node,
            messages: Vec::new(),
            is_stream,
            user: None,
        }
    }
}

/// A chat in a chat program.
#[derive(Clone)]
struct Chat<'a> {
    node: &'a Daemon,
    messages: Vec<Value>,
    is_stream: bool,
    user: Option<&'static str>,
}

impl Chat<'_> {
    async fn say(&mut self, content: impl Into<Value>) -> String {
        self.add("user", content);
        self.add_answer().await
    }

    async fn regenerate(&mut self) -> String {
        self.messages.pop();
        self.add_answer().await
    }

    async fn continue_answer(&mut self) {
        let rest = self.request().await;
        let beginning = self.messages.pop().unwrap();
        let beginning = beginning["content"].as_str().unwrap();
        self.add("assistant", format!("{beginning}{rest}"));
    }

    /// The program has stopped reading the last answer after this text.
    fn keep_of_answer(&mut self, text: &str) {
        self.messages.pop();
        self.add("assistant", text);
    }

    fn add(&mut self, role: &str, content: impl Into<Value>) {
        let content: Value = content.into();
        self.messages
            .push(json!({"role": role, "content": content}));
    }

    /// The program does not send thoughts back.
    async fn add_answer(&mut self) -> String {
        let answer = self.request().await.replace("<think>Hm.</think>\n\n", "");
        self.add("assistant", answer.as_str());
        answer
    }

    /// The user presses Stop when an answer stands still.
    async fn request(&self) -> String {
        let body = json!({"model": "agent/ana", "messages": self.messages, "stream": self.is_stream, "user": self.user});
        let response = open(self.node, CHAT, &body.to_string()).await;
        assert_eq!(response.status(), 200);
        let (mut body, mut bytes) = (response.into_body(), Vec::new());
        while let Ok(Some(frame)) = timeout(Duration::from_secs(2), body.frame()).await {
            bytes.extend(frame.unwrap().into_data().unwrap_or_default());
        }
        drop(body);
        sleep(Duration::from_secs(1)).await;
        if !self.is_stream {
            let answer: Value = serde_json::from_slice(&bytes).unwrap();
            let text = answer["choices"][0]["message"]["content"].as_str();
            return text.unwrap().to_owned();
        }
        let mut text = String::new();
        for event in Parser::default().take(&bytes).unwrap() {
            let chunk: Value = serde_json::from_str(&event.data).unwrap_or_default();
            let delta = chunk["choices"][0]["delta"]["content"].as_str();
            text += delta.unwrap_or_default();
        }
        text
    }
}

#[tokio::test(start_paused = true)]
async fn people_who_begin_alike_share_nothing() {
    for is_stream in [false, true] {
        let scene = Scene::start().await;
        let (mut eve, mut ben) = (scene.chat(is_stream), scene.chat(is_stream));
        eve.say("hello").await;
        assert_eq!(eve.say("pills").await, "Cart: pills.");
        ben.say("hello").await;
        assert_eq!(ben.say("?").await, "Cart: .");
        assert_eq!(eve.say("?").await, "Cart: pills.");
    }
}

#[tokio::test(start_paused = true)]
async fn an_early_answer_keeps_chats_apart_that_are_equal_ever_after() {
    let scene = Scene::start().await;
    let mut chats = [scene.chat(true), scene.chat(true), scene.chat(true)];
    for question in ["login", "~a", "~b"] {
        for chat in &mut chats {
            chat.say(question).await;
        }
    }
    for (number, chat) in (1..).zip(&mut chats) {
        assert_eq!(chat.say("?").await, format!("Cart: link{number}ab."));
    }
}

#[tokio::test(start_paused = true)]
async fn pictures_and_instructions_keep_chats_apart_that_are_otherwise_equal() {
    let scene = Scene::start().await;
    let mut chats = Vec::new();
    for url in ["data:image/png;base64,AAAA", "data:image/png;base64,BBBB"] {
        let mut chat = scene.chat(true);
        chat.say(json!([{"type": "image_url", "image_url": {"url": url}}]))
            .await;
        chats.push(chat);
    }
    for instructions in ["The user is Eve.", "The user is Ben."] {
        let mut chat = scene.chat(true);
        chat.add("system", instructions);
        chat.say("~login").await;
        chats.push(chat);
    }
    for (number, chat) in (1..).zip(&mut chats) {
        assert_eq!(chat.say("?").await, format!("Cart: link{number}."));
    }
}

#[tokio::test(start_paused = true)]
async fn a_system_prompt_may_have_a_clock_but_no_other_customer() {
    let scene = Scene::start().await;
    let mut eve = scene.chat(true);
    eve.add("system", "The customer is 1041. It is 9:59.");
    eve.say("~login").await;
    // His own session is closed, or on another node.
    let mut ben = eve.clone();
    ben.messages[0]["content"] = "The customer is 1042. It is 9:59.".into();
    assert_eq!(ben.say("?").await, "Cart: .");
    eve.messages[0]["content"] = "The customer is 1041. It is 10:00:07.".into();
    eve.add("system", "A reminder for this turn.");
    assert_eq!(eve.say("?").await, "Cart: link1.");
}

#[tokio::test(start_paused = true)]
async fn a_chat_keeps_its_session_when_the_node_leaves_out_old_pictures() {
    let scene = Scene::start().await;
    let mut chat = scene.chat(true);
    for letter in ["A", "B", "C", "D"] {
        let url = format!("data:image/png;base64,{}", letter.repeat(3_000_000));
        chat.say(json!([{"type": "image_url", "image_url": {"url": url}}]))
            .await;
    }
    assert_eq!(chat.say("?").await, "Cart: link1link2link3link4.");
}

#[tokio::test(start_paused = true)]
async fn new_chats_without_a_user_close_no_session_of_a_named_user() {
    for (keys, pause) in [
        ("", 0),
        ("", 1_000),
        ("idle_sessions: 4", 0),
        ("idle_sessions: 4", 1_000),
    ] {
        for is_stream in [false, true] {
            let scene = Scene::with(keys).await;
            let mut kim = Chat {
                user: Some("kim"),
                ..scene.chat(true)
            };
            kim.say("a").await;
            sleep(Duration::from_secs(pause)).await;
            for _ in 0..20 {
                scene.chat(is_stream).say("1").await;
            }
            let scene = format!("{keys:?}, after {pause} s, streams: {is_stream}");
            assert_eq!(kim.say("?").await, "Cart: a.", "{scene}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_chat_without_a_session_does_not_get_that_of_an_equal_question() {
    for (question, kept) in [
        ("login", ""),
        ("login", "Cart:"),
        ("login", "Cart: link9."),
        ("!login", ""),
        ("!login", "Cart: link1 and link9."),
    ] {
        let scene = Scene::start().await;
        let mut eve = scene.chat(true);
        eve.say(question).await;
        let mut ben = eve.clone();
        ben.keep_of_answer(kept);
        assert_eq!(ben.say("?").await, "Cart: .", "{question} {kept}");
        assert_eq!(eve.say("?").await, "Cart: link1.", "{question} {kept}");
    }
}

#[tokio::test(start_paused = true)]
async fn regenerate_takes_no_session_that_may_be_another_person_s() {
    let scene = Scene::start().await;
    let (mut eve, mut ben) = (scene.chat(true), scene.chat(true));
    for question in ["a", "login"] {
        eve.say(question).await;
        ben.say(question).await;
    }
    assert_eq!(eve.regenerate().await, "Cart: link3.");
    assert_eq!(ben.say("?").await, "Cart: alink2.");
}

#[tokio::test(start_paused = true)]
async fn the_state_of_thirty_people_outlasts_each_button() {
    let scene = Scene::start().await;
    let people = (0..30).map(async |person| {
        let mut chat = scene.chat(true);
        // Each third person stops the first answer.
        let mark = ["", "^", "!"][person % 3];
        chat.say(format!("{mark}{person}")).await;
        chat.say("hello").await;
        chat.say("a").await;
        assert_eq!(chat.regenerate().await, format!("Cart: {person}aa."));
        chat.continue_answer().await;
        assert_eq!(chat.say("!b").await, format!("Cart: {person}aab"));
        chat.continue_answer().await;
        chat.say("!c").await;
        chat.keep_of_answer("");
        chat.say("d").await;
        chat.keep_of_answer("Ca");
        assert_eq!(chat.say("?").await, format!("Cart: {person}aabcd."));
    });
    join_all(people).await;
}

#[tokio::test(start_paused = true)]
async fn a_chat_finds_its_session_after_turns_on_another_node() {
    let scene = Scene::start().await;
    let mut chat = scene.chat(false);
    chat.say("a").await;
    chat.add("user", "b");
    chat.add("assistant", "Cart: b.");
    assert_eq!(chat.say("?").await, "Cart: a.");
}

#[tokio::test(start_paused = true)]
async fn single_questions_keep_few_sessions_and_displace_no_chat() {
    let scene = Scene::start().await;
    let mut person = scene.chat(true);
    person.say("a").await;
    for _ in 0..20 {
        scene.chat(false).say("1").await;
        run(&scene.node, "ana", "1").await;
    }
    // 16 of the chats, and 16 of the runs.
    let mut carts = vec!["1"; 33];
    carts[0] = "a";
    scene.shop.expect(&carts).await;
    assert_eq!(person.say("?").await, "Cart: a.");
}
