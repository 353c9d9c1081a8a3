//! The model of an agent gets the history of a chat as it gets that of a session.

use super::protocol::{WITH_MODEL, last_post, node, server};
use crate::models::continuity::read;
use crate::support::{CHAT, open, post};
use astromeshd::Daemon;
use lab::servers::scripted::{MockServer, reply_json, stream_response, text_response};
use serde_json::{Value, json};

fn message(role: &str, text: &str) -> Value {
    json!({"role": role, "content": text})
}

/// Sends a request, and returns the messages that the model has got.
async fn prompt(node: &Daemon, model: &MockServer, path: &str, body: Value) -> Vec<Value> {
    let answer = post(node, path, &body.to_string()).await;
    assert_eq!(answer.status, 200, "{}", answer.detail());
    last_post(model).json()["messages"]
        .as_array()
        .unwrap()
        .clone()
}

async fn chat(node: &Daemon, model: &MockServer, messages: &[Value]) -> Vec<Value> {
    let body = json!({"model": "agent/ana", "messages": messages});
    prompt(node, model, "/v1/chat/completions", body).await
}

#[tokio::test(start_paused = true)]
async fn each_order_of_roles_suits_a_strict_template_and_loses_no_text() {
    let model = server(|_| text_response("yes")).await;
    let spec = format!("{WITH_MODEL}\n  prompts: {{system: Help.}}");
    let node = node(&model, &[("ana", &spec)], &[]).await;
    let kinds = |text: &str| {
        let call = json!({"id": "c", "function": {"name": "look", "arguments": text}});
        [
            message("system", text),
            json!({"role": "developer", "content": [{"type": "text", "text": text}]}),
            message("user", text),
            message("assistant", text),
            json!({"role": "assistant", "content": null, "tool_calls": [call]}),
            json!({"role": "tool", "tool_call_id": "c", "content": text}),
            message("assistant", ""),
        ]
    };
    for number in 0..7 * 7 * 7 {
        let (mut sent, mut system, mut texts) = (Vec::new(), vec!["Help."], Vec::new());
        for (kind, text) in [
            (number % 7, "<1>"),
            (number / 7 % 7, "<2>"),
            (number / 49, "<3>"),
            (2, "<4>"),
        ] {
            sent.push(kinds(text)[kind].clone());
            match kind {
                0 | 1 => system.push(text),
                6 => {}
                _ => texts.push(text),
            }
        }
        let seen = chat(&node, &model, &sent).await;
        assert_eq!(seen[0], message("system", &system.join("\n\n")));
        assert_eq!(seen.len() % 2, 0, "{seen:?}");
        let mut all = String::new();
        for (found, role) in seen[1..].iter().zip(["user", "assistant"].iter().cycle()) {
            let text = found["content"].as_str().unwrap();
            assert!(
                !text.is_empty() && *found == message(role, text),
                "{seen:?}"
            );
            all += text;
        }
        let found: Vec<_> = all
            .match_indices('<')
            .map(|(at, _)| &all[at..at + 3])
            .collect();
        assert_eq!(found, texts, "{seen:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_model_without_a_system_role_gets_the_instructions_in_the_question() {
    let model = server(|request| {
        if request.json()["messages"][0]["role"] == "system" {
            let error = json!({"error": {"message": "System role not supported"}});
            return reply_json(400, &error);
        }
        text_response("yes")
    })
    .await;
    let node = node(&model, &[("ana", WITH_MODEL)], &[]).await;
    let mut messages = vec![message("system", "Be brief."), message("user", "One")];
    let seen = chat(&node, &model, &messages).await;
    assert_eq!(seen, [message("user", "Be brief.\n\nOne")]);

    messages.extend([message("assistant", "yes"), message("user", "Two")]);
    let seen = chat(&node, &model, &messages).await;
    assert_eq!(seen[..2], messages[1..3]);
    assert_eq!(seen[2..], [message("user", "Be brief.\n\nTwo")]);
}

#[tokio::test(start_paused = true)]
async fn a_chat_and_a_session_make_the_same_prompts() {
    let model = server(|_| text_response("yes")).await;
    let node = node(&model, &[("ana", WITH_MODEL)], &[]).await;
    let mut messages = Vec::new();
    for turn in 0..20 {
        let query = format!("Question {turn}");
        let run = json!({"query": query, "session_id": "s"});
        let expected = prompt(&node, &model, "/v1/agents/ana/run", run).await;
        messages.push(message("user", &query));
        assert_eq!(chat(&node, &model, &messages).await, expected);
        messages.push(message("assistant", "yes"));
    }
}

#[tokio::test(start_paused = true)]
async fn a_chat_keeps_a_document_that_exceeds_history_bytes() {
    let model = server(|_| text_response("yes")).await;
    let spec = format!("{WITH_MODEL}\n  orchestration: {{history_bytes: 300}}");
    let node = node(&model, &[("ana", &spec)], &[]).await;
    let messages = [
        message("user", &"word ".repeat(100)),
        message("assistant", "yes"),
        message("user", "What does it say?"),
    ];
    assert_eq!(chat(&node, &model, &messages).await, messages);
}

#[tokio::test(start_paused = true)]
async fn a_chat_goes_on_beyond_the_context_window() {
    let model = server(|request| {
        if request.body.len() > 2_000 {
            let text = "This model's maximum context length is 500 tokens.";
            return reply_json(400, &json!({"error": {"message": text}}));
        }
        text_response("yes")
    })
    .await;
    let node = node(&model, &[("ana", WITH_MODEL)], &[]).await;
    let (mut messages, mut beginnings) = (Vec::new(), Vec::new());
    for turn in 0..60 {
        messages.push(message("user", &format!("Question {turn}")));
        let seen = chat(&node, &model, &messages).await;
        assert!(
            messages.ends_with(&seen) && seen.len() >= messages.len().min(20),
            "{seen:?}"
        );
        beginnings.push(seen[0].clone());
        messages.push(message("assistant", "yes"));
    }
    beginnings.dedup();
    assert!(beginnings.len() <= 10, "a cache is useless: {beginnings:?}");

    // A message that was too long stays in the chat, without an answer.
    messages.truncate(2);
    messages.extend([
        message("user", &"long ".repeat(500)),
        message("user", "Hello?"),
    ]);
    let seen = chat(&node, &model, &messages).await;
    assert!(seen[0].to_string().contains("left out"), "{seen:?}");
}

#[tokio::test(start_paused = true)]
async fn the_context_of_a_run_is_no_history() {
    let model = server(|_| text_response("yes")).await;
    let node = node(&model, &[("ana", WITH_MODEL)], &[]).await;
    let context = json!({"conversation": [message("system", "a"), message("user", "b")]});
    let run = json!({"query": "c", "context": context});
    let expected = message("user", &format!("c\n\nContext, as JSON:\n{context}"));
    assert_eq!(
        prompt(&node, &model, "/v1/agents/ana/run", run).await,
        [expected]
    );
}

#[tokio::test(start_paused = true)]
async fn a_message_without_an_answer_stays_a_turn_of_its_own() {
    let model = server(|_| text_response("yes")).await;
    let node = node(&model, &[("ana", WITH_MODEL)], &[]).await;
    let mut messages = vec![message("user", "Close all."), message("user", "How many?")];
    for _ in 0..2 {
        let mut expected = messages.clone();
        expected.insert(1, message("assistant", "Go on."));
        assert_eq!(chat(&node, &model, &messages).await, expected);
        messages.extend([message("assistant", "yes"), message("user", "Why?")]);
    }
}

#[tokio::test(start_paused = true)]
async fn the_texts_around_a_tool_call_are_paragraphs_of_a_streamed_chat() {
    let model = server(|request| {
        let body = request.json();
        match body["messages"].as_array()?.len() {
            1 => stream_response("I will look.", &[("datetime_now", json!({}))]),
            3 => stream_response("", &[("datetime_now", json!({}))]),
            _ => stream_response("[1, 2]", &[]),
        }
    })
    .await;
    let spec = format!("{WITH_MODEL}\n  tools: [{{name: datetime_now}}]");
    let node = node(&model, &[("ana", &spec)], &[]).await;
    for (form, expected) in [
        ("text", "I will look.\n\n[1, 2]"),
        ("json_object", "[1, 2]"),
    ] {
        let body = json!({"model": "agent/ana", "stream": true, "response_format": {"type": form}, "messages": [message("user", "When?")]});
        assert_eq!(
            read(open(&node, CHAT, &body.to_string()).await).await.text,
            expected
        );
    }
    let run = post(
        &node,
        "/v1/agents/ana/run",
        r#"{"query":"When?","stream":true}"#,
    )
    .await;
    let events = String::from_utf8_lossy(&run.body);
    assert!(
        events.contains("look.") && !events.contains("\\n"),
        "{events}"
    );
}

#[tokio::test(start_paused = true)]
async fn continue_keeps_the_last_turn_or_gets_400() {
    let model = server(|request| {
        if request.body.len() > 2_000 {
            return reply_json(400, &json!({"error": {"message": "prompt is too long"}}));
        }
        text_response("yes")
    })
    .await;
    let node = node(&model, &[("ana", WITH_MODEL)], &[]).await;
    let turn =
        |word: &str, count| ["user", "assistant"].map(|role| message(role, &word.repeat(count)));
    for earlier in 0..10 {
        let history = vec![turn("old", 400); earlier].concat();
        let last = turn("new", 100);
        let seen = chat(&node, &model, &[&history[..], &last].concat()).await;
        assert_eq!(seen[..2], last);

        let messages = [&history[..], &turn("new", 400)].concat();
        let body = json!({"model": "agent/ana", "messages": messages});
        assert_eq!(post(&node, CHAT, &body.to_string()).await.status, 400);
    }
}
