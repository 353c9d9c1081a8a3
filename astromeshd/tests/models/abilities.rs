//! Servers whose models have one name and can do different things: see, speak with certain voices, or take requests without a model.

use crate::support::provider_node::{KEY, node, openai};
use crate::support::{CHAT, get, post, post_with};
use hyper::HeaderMap;
use hyper::header::{CONTENT_TYPE, HeaderValue};
use lab::servers::raw::{Mock, answer};
use lab::servers::scripted::{reply_json, text_response};
use lab::servers::vendors::{ModelServer, model_requests};
use serde_json::json;

#[tokio::test(start_paused = true)]
async fn pictures_are_answered_beside_a_server_that_cannot_see() {
    // As vLLM and llama.cpp say it.
    for (status, refusal) in [
        (400, "At most 0 image(s) may be provided in one prompt."),
        (500, "image input is not supported"),
    ] {
        let error = json!({"error": {"message": refusal}});
        let blind = ModelServer::Vllm.start_with(&["m"], move |request, _| {
            match request.body.contains("image_url") {
                true => reply_json(status, &error),
                false => text_response("words"),
            }
        });
        let seeing = ModelServer::Vllm.start_with(&["m"], |_, _| text_response("a cat"));
        let (blind, seeing) = (blind.await, seeing.await);
        let vllm = |name, server| ModelServer::Vllm.provider(name, server);
        let node = node(&[vllm("blind", &blind), vllm("seeing", &seeing)], &[KEY]).await;
        let ask = async |number: usize, picture: bool| {
            let text = json!({"type": "text", "text": format!("{number}: what is this?")});
            let mut content = vec![text];
            if picture {
                content.push(json!({"type": "image_url", "image_url": {"url": "data:,x"}}));
            }
            let body = json!({"model": "m", "messages": [{"role": "user", "content": content}]});
            post(&node, CHAT, &body.to_string()).await
        };
        for number in 0..10 {
            let answer = ask(number, true).await;
            assert_eq!(
                answer.status,
                200,
                "{}",
                String::from_utf8_lossy(&answer.body)
            );
        }
        let refused = model_requests(&blind).len();
        assert!((1..=10).contains(&refused), "it has refused {refused}");
        for number in 0..10 {
            assert_eq!(ask(number, false).await.status, 200);
        }
        let requests = model_requests(&blind);
        assert!(requests.len() > refused, "words are no pictures");
    }
}

#[tokio::test(start_paused = true)]
async fn subtitles_come_from_a_server_that_writes_them() {
    // As faster-whisper-server says it.
    let error = json!({"detail": {"error": {"message": "Unsupported response_format: srt"}}});
    let (plain, able) = (Mock::with(&["m"]).await, Mock::with(&["m"]).await);
    plain.respond_with(vec![answer(400, &error.to_string())]);
    able.respond_with(vec![answer(
        200,
        "1\n00:00:00,000 --> 00:00:01,000\nwords\n",
    )]);
    let node = node(&[openai("plain", &plain), openai("able", &able)], &[KEY]).await;
    let form = HeaderValue::from_static("multipart/form-data; boundary=x");
    let headers = HeaderMap::from_iter([(CONTENT_TYPE, form)]);
    for number in 0..10 {
        let sound = format!("sound {number}");
        let fields = [("model", "m"), ("response_format", "srt"), ("file", &sound)];
        let fields = fields.map(|(name, value)| {
            format!("--x\r\nContent-Disposition: form-data; name={name}\r\n\r\n{value}\r\n")
        });
        let body = fields.concat() + "--x--\r\n";
        let path = "/v1/audio/transcriptions";
        let answer = post_with(&node.url(), path, &body, headers.clone()).await;
        assert_eq!(answer.status, 200, "{number}");
    }
    let requests = plain.requests();
    let requests = requests.iter().filter(|it| it.path.contains("audio"));
    assert!((1..=10).contains(&requests.count()));
}

#[tokio::test(start_paused = true)]
async fn one_voice_reads_a_whole_answer() {
    let servers = [Mock::with(&["tts"]).await, Mock::with(&["tts"]).await];
    for server in &servers {
        server.respond_with(vec![answer(200, "sound")]);
    }
    let providers = [openai("one", &servers[0]), openai("two", &servers[1])];
    let node = node(&providers, &[KEY]).await;
    let counts = || servers.each_ref().map(|server| server.requests().len());
    let mut used = [false; 2];
    for conversation in 0..20 {
        let name = HeaderValue::from_str(&format!("evening {conversation}")).unwrap();
        let headers = HeaderMap::from_iter([("x-session-id".parse().unwrap(), name)]);
        let before = counts();
        for sentence in ["One.", "Two.", "Three."] {
            let body = json!({"model": "tts", "voice": "alloy", "input": sentence}).to_string();
            let answer = post_with(&node.url(), "/v1/audio/speech", &body, headers.clone()).await;
            assert_eq!(answer.status, 200);
        }
        let after = counts();
        let new = [after[0] - before[0], after[1] - before[1]];
        assert!(new == [3, 0] || new == [0, 3], "{new:?}");
        used = [used[0] || new[0] > 0, used[1] || new[1] > 0];
    }
    assert_eq!(used, [true, true], "other conversations have other voices");
}

#[tokio::test(start_paused = true)]
async fn requests_that_need_no_model_work_without_one() {
    let server = Mock::with(&["gpt-image-1.5", "gpt-5"]).await;
    server.respond_with(vec![answer(200, r#"{"voices":["af_heart"]}"#)]);
    let node = node(&[openai("p", &server)], &[KEY]).await;
    for (path, body, status) in [
        ("/v1/images/generations", json!({"prompt": "a cat"}), 200),
        ("/v1/responses", json!({"prompt": {"id": "pmpt_1"}}), 200),
        ("/v1/responses", json!({"input": "hi"}), 400),
        (CHAT, json!({"messages": []}), 400),
    ] {
        let answer = post(&node, path, &body.to_string()).await;
        assert_eq!(answer.status, status, "{path} {body}");
    }
    for path in ["/v1/audio/voices", "/v1/audio/models"] {
        let list = get(&node, path).await;
        assert!(String::from_utf8_lossy(&list.body).contains("af_heart"));
        assert_eq!(server.requests().last().unwrap().path, path);
    }
}
