//! An MCP session belongs to one conversation.

use super::{agent, ask, model, result};
use crate::agents::protocol::node;
use crate::support::{CHAT, client, eventually, post_with, run};
use hyper::{HeaderMap, Method};
use lab::servers::scripted::{MockServer, reply, reply_json};
use maia::key::{Key, Keys, Scope};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::time::sleep;

/// An MCP server with a cart for each session. It never answers for the item `hang`.
pub(super) struct Shop {
    pub(super) server: MockServer,
    carts: Arc<Mutex<BTreeMap<usize, String>>>,
}

impl Shop {
    /// `unknown` is its status for a session that it does not have.
    pub(super) async fn start(unknown: u16) -> Self {
        Self::with_limit(unknown, usize::MAX, "").await
    }

    /// With `limit` open sessions, it rejects a further one with the message `refusal`.
    async fn with_limit(unknown: u16, limit: usize, refusal: &'static str) -> Self {
        Self::refusing(unknown, refusal, move |open| (open >= limit).then_some(400)).await
    }

    /// `status` gets the number of open sessions, and says whether and how to reject a further one.
    async fn refusing(
        unknown: u16,
        refusal: &'static str,
        status: impl Fn(usize) -> Option<u16> + Send + Sync + 'static,
    ) -> Self {
        let carts = Arc::new(Mutex::new(BTreeMap::new()));
        let state = Arc::clone(&carts);
        let server = MockServer::new(move |request, before| {
            let mut carts = state.lock().unwrap();
            let Some(id) = request.headers.get("mcp-session-id") else {
                if request.json()["method"] != "initialize" {
                    return reply(400, "text/plain", "no session");
                }
                if let Some(status) = status(carts.len()) {
                    return reply_json(status, &json!({"error": {"message": refusal}}));
                }
                carts.insert(before, String::new());
                let mut response = result(request, "")?;
                response
                    .headers_mut()
                    .insert("mcp-session-id", before.into());
                return Some(response);
            };
            let id: usize = id.to_str().unwrap().parse().unwrap();
            if request.method == Method::DELETE {
                carts.remove(&id);
                return reply(200, "text/plain", "");
            }
            let Some(cart) = carts.get_mut(&id) else {
                return reply(unknown, "text/plain", "no such session");
            };
            cart.push_str(
                request.json()["params"]["arguments"]["item"]
                    .as_str()
                    .unwrap_or(""),
            );
            if cart.ends_with("hang") {
                return None;
            }
            result(request, cart)
        })
        .await;
        Self { server, carts }
    }

    /// Waits until these carts are open, after the empty one of the session that lists the tools.
    pub(super) async fn expect(&self, carts: &[&str]) {
        let has_them = || {
            self.carts
                .lock()
                .unwrap()
                .values()
                .skip(1)
                .eq(carts.iter().copied())
        };
        eventually(&format!("the carts are {carts:?}"), has_them).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_conversation_has_its_own_session_unless_the_file_shares_one() {
    let model = model().await;
    for (keys, expected) in [
        ("", ["1", "2", "13", "4"]),
        ("shared_session: true", ["1", "12", "123", "1234"]),
    ] {
        let shop = Shop::start(404).await;
        let node = node(&model, &[("ana", &agent(&shop.server, keys))], &[]).await;
        ask(&node, "a", "hello").await;
        shop.expect(&[]).await;
        assert_eq!(ask(&node, "a", "1").await, expected[0]);
        assert_eq!(ask(&node, "b", "2").await, expected[1]);
        assert_eq!(ask(&node, "a", "3").await, expected[2]);
        let path = "/v1/agents/ana/sessions/a";
        client()
            .send(&node.url(), Method::DELETE, path, None)
            .await
            .unwrap();
        assert_eq!(ask(&node, "a", "4").await, expected[3]);
        node.stop().await;
        assert_eq!(shop.carts.lock().unwrap().len(), 1, "a stop closes them");
    }
}

#[tokio::test(start_paused = true)]
async fn the_session_of_a_chat_belongs_to_its_client_and_its_user() {
    let model = model().await;
    let shop = Shop::start(404).await;
    let keys = Keys::from(Key::generate());
    let variables = [("ASTROMESH_KEY", &*keys.expose())];
    let node = node(&model, &[("ana", &agent(&shop.server, ""))], &variables).await;
    for (client, user, item, cart) in [
        ("web", Some("eve"), "1", "1"),
        ("web", Some("ben"), "2", "2"),
        ("app", Some("eve"), "3", "3"),
        ("web", Some("eve"), "4", "14"),
        ("web", None, "5", "5"),
        ("web", None, "6", "6"),
    ] {
        let token = keys
            .sign_token(client, [Scope::Run, Scope::Models])
            .unwrap();
        let mut headers = HeaderMap::new();
        headers.insert("x-api-key", token.parse().unwrap());
        let messages = json!([{"role": "user", "content": item}]);
        let body = json!({"model": "agent/ana", "user": user, "messages": messages}).to_string();
        let answer = post_with(&node.url(), CHAT, &body, headers).await;
        let answer: Value = answer.json().unwrap();
        assert_eq!(answer["choices"][0]["message"]["content"], cart, "{answer}");
    }
}

#[tokio::test(start_paused = true)]
async fn people_who_differ_in_any_of_their_names_share_no_session() {
    let model = model().await;
    let shop = Shop::start(404).await;
    let keys = Keys::from(Key::generate());
    let variables = [("ASTROMESH_KEY", &*keys.expose())];
    let node = node(&model, &[("ana", &agent(&shop.server, ""))], &variables).await;
    let token = keys.sign_token("webui", [Scope::Run, Scope::Models, Scope::Users]);
    let token = token.unwrap();
    let names = [None, Some("1"), Some("2")];
    for cart in ["x", "xx"] {
        for number in 0..3 * 3 * 3 {
            let (user, identifier, account) =
                (names[number % 3], names[number / 3 % 3], names[number / 9]);
            let mut headers = HeaderMap::new();
            headers.insert("x-api-key", token.parse().unwrap());
            headers.insert("x-openwebui-user-name", "Alex".parse().unwrap());
            if let Some(account) = account {
                headers.insert("x-openwebui-user-id", account.parse().unwrap());
            }
            let body = json!({
                "model": "agent/ana", "user": user, "safety_identifier": identifier,
                "messages": [{"role": "user", "content": "x"}],
            });
            let answer = post_with(&node.url(), CHAT, &body.to_string(), headers).await;
            let answer: Value = answer.json().unwrap();
            let found = &answer["choices"][0]["message"]["content"];
            assert_eq!(found, cart, "account {account:?}: {body}");
        }
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn idle_sessions_are_closed_first_those_that_were_never_continued() {
    let model = model().await;
    let shop = Shop::start(404).await;
    let node = node(
        &model,
        &[("ana", &agent(&shop.server, "idle_sessions: 2"))],
        &[],
    )
    .await;
    let others = async {
        shop.expect(&["hang"]).await;
        for name in ["a", "a", "b", "c", "d"] {
            ask(&node, name, name).await;
        }
        shop.expect(&["hang", "aa", "d"]).await;
    };
    tokio::join!(ask(&node, "busy", "hang"), others);
    assert_eq!(ask(&node, "b", "1").await, "1 (lost)");
    assert_eq!(ask(&node, "b", "2").await, "12");
    shop.expect(&["aa", "12"]).await;
    // Abandoned conversations do not keep new ones out.
    sleep(Duration::from_secs(16 * 60)).await;
    for name in ["e", "f"] {
        ask(&node, name, name).await;
    }
    shop.expect(&["e", "f"]).await;
}

#[tokio::test(start_paused = true)]
async fn a_session_that_the_server_has_lost_is_replaced_and_reported() {
    let model = model().await;
    for (status, during, after) in [(404, "2 (lost)", "23"), (500, "status 500 (lost)", "3")] {
        let shop = Shop::start(status).await;
        let node = node(&model, &[("ana", &agent(&shop.server, ""))], &[]).await;
        ask(&node, "a", "1").await;
        shop.carts.lock().unwrap().clear();
        let answer = ask(&node, "a", "2").await;
        assert!(answer.ends_with(during), "{answer}");
        assert_eq!(ask(&node, "a", "3").await, after);
    }
}

#[tokio::test(start_paused = true)]
async fn a_server_without_sessions_gets_only_the_calls() {
    let model = model().await;
    let shop = MockServer::new(|request, _| result(request, "added")).await;
    let node = node(&model, &[("ana", &agent(&shop, ""))], &[]).await;
    ask(&node, "a", "1").await;
    let before = shop.requests().len();
    for session in ["a", "b"] {
        assert_eq!(ask(&node, session, "2").await, "added");
    }
    sleep(Duration::from_secs(60)).await;
    node.stop().await;
    assert_eq!(shop.requests().len(), before + 2);
}

#[tokio::test(start_paused = true)]
async fn a_server_that_is_initialized_only_once_needs_shared_session() {
    let model = model().await;
    for keys in ["", "shared_session: true"] {
        let shop = Shop::with_limit(400, 1, "Invalid Request: Server already initialized").await;
        let node = node(&model, &[("ana", &agent(&shop.server, keys))], &[]).await;
        let answers = [ask(&node, "a", "1").await, ask(&node, "b", "2").await];
        if keys.is_empty() {
            let names_setting = answers.iter().all(|it| it.contains("shared_session"));
            assert!(names_setting, "{answers:?}");
        } else {
            assert_eq!(answers, ["1", "12"]);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn idle_sessions_do_not_keep_new_conversations_out_of_a_full_server() {
    let model = model().await;
    let shop = Shop::with_limit(404, 3, "Too many open sessions").await;
    let node = node(&model, &[("ana", &agent(&shop.server, ""))], &[]).await;
    for (name, cart) in [("a", "a"), ("a", "aa"), ("b", "b"), ("c", "c"), ("d", "d")] {
        assert_eq!(ask(&node, name, name).await, cart);
    }
    shop.expect(&["aa", "d"]).await;
    assert_eq!(ask(&node, "b", "1").await, "1 (lost)");
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn named_conversations_keep_many_sessions_unless_the_file_has_a_number() {
    let model = model().await;
    for (keys, after_runs, cart, at_most) in [
        ("", 17, "12", 256),
        ("idle_sessions: 20", 20, "2 (lost)", 20),
    ] {
        let shop = Shop::start(404).await;
        let node = node(&model, &[("ana", &agent(&shop.server, keys))], &[]).await;
        ask(&node, "a", "1").await;
        // On the paused clock, all sessions could otherwise have the same age.
        sleep(Duration::from_secs(1)).await;
        for _ in 0..30 {
            run(&node, "ana", "1").await;
        }
        shop.expect(&vec!["1"; after_runs]).await;
        sleep(Duration::from_secs(3_600)).await;
        assert_eq!(ask(&node, "a", "2").await, cart);
        for person in 0..at_most + 10 {
            ask(&node, &person.to_string(), "1").await;
        }
        let is_at_limit = || shop.carts.lock().unwrap().len() == 1 + at_most;
        eventually("the oldest are closed", is_at_limit).await;
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn abandoned_conversations_keep_few_sessions() {
    let model = model().await;
    let shop = Shop::start(404).await;
    let node = node(&model, &[("ana", &agent(&shop.server, ""))], &[]).await;
    for person in 0..40 {
        ask(&node, &person.to_string(), "1").await;
        sleep(Duration::from_secs(120)).await;
    }
    shop.expect(&["1"; 16]).await;
    assert_eq!(ask(&node, "24", "2").await, "12");
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_node_that_has_filled_a_server_leaves_room_for_others() {
    three_nodes_share_a_full_server(400).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_server_may_say_with_429_that_it_is_full() {
    three_nodes_share_a_full_server(429).await;
}

async fn three_nodes_share_a_full_server(status: u16) {
    let model = model().await;
    let if_full = move |open: usize| (open >= 60).then_some(status);
    let shop = Shop::refusing(404, "Too many open sessions", if_full).await;
    let mut nodes = Vec::new();
    for count in 1..=3 {
        let node = node(&model, &[("ana", &agent(&shop.server, ""))], &[]).await;
        for person in 0..70 - (count - 1) * 17 {
            assert_eq!(ask(&node, &person.to_string(), "1").await, "1");
        }
        let has_room = || shop.carts.lock().unwrap().len() == count * 17;
        eventually("each node keeps 16 and the one for its list", has_room).await;
        nodes.push(node);
    }
}

#[tokio::test(start_paused = true)]
async fn a_refusal_of_a_rate_limit_or_a_proxy_costs_at_most_one_session() {
    let model = model().await;
    let refusals = Arc::new(Mutex::new(Vec::new()));
    let next = Arc::clone(&refusals);
    let shop = Shop::refusing(404, "Try later", move |_| next.lock().unwrap().pop()).await;
    let node = node(&model, &[("ana", &agent(&shop.server, ""))], &[]).await;
    let mut people = (0..).map(|person: u32| person.to_string());
    for person in people.by_ref().take(25) {
        ask(&node, &person, "1").await;
    }
    for status in [429, 502, 504] {
        for count in 1..=4 {
            let before = shop.carts.lock().unwrap().clone();
            *refusals.lock().unwrap() = vec![status; count];
            for person in people.by_ref().take(3) {
                ask(&node, &person, "1").await;
            }
            sleep(Duration::from_secs(1)).await;
            assert!(refusals.lock().unwrap().is_empty());
            let after = shop.carts.lock().unwrap().clone();
            let lost = before.keys().filter(|id| !after.contains_key(id)).count();
            assert!(lost <= count, "{count} of {status} cost {lost} sessions");
        }
    }
}
