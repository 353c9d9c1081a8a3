//! Pictures that clients send to agents: models get them as pictures, and everybody else says that they cannot take them.

use crate::support::{TestNode, post};
use astromeshd::Daemon;
use lab::servers::scripted::{MockServer, ReceivedRequest, reply_json, text_response};
use serde_json::{Value, json};

/// What each request contains that has a picture.
const PICTURE: &str = "iVBORw0KGgo";

/// A node with the agent `ana`, which `model` runs, and the agent `web`, which has a server of its own.
struct Node {
    daemon: Daemon,
    model: MockServer,
    web: MockServer,
}

impl Node {
    /// A node whose model rejects requests with pictures, with this status and message.
    async fn new(rejection: Option<(u16, &'static str)>) -> Self {
        let model = MockServer::new(move |request, _| match rejection {
            Some((status, message)) if request.body.contains(PICTURE) => {
                reply_json(status, &json!({"error": {"message": message}}))
            }
            _ => text_response("yes"),
        })
        .await;
        let web = MockServer::new(|_, _| reply_json(200, &json!({"answer": "yes"}))).await;
        let node = TestNode::new("node")
            .model_server(&model)
            .agent("ana", "model: {primary: {provider: p, model: m}}")
            .agent("web", &format!("http: {{url: '{}'}}", web.url("/run")));
        Self {
            daemon: node.start().await,
            model,
            web,
        }
    }

    /// The status and the body of the answer to a chat program.
    async fn chat(&self, agent: &str, messages: &[Value]) -> (u16, String) {
        let body = json!({"model": format!("agent/{agent}"), "messages": messages});
        self.post("/v1/chat/completions", &body).await
    }

    async fn post(&self, path: &str, body: &Value) -> (u16, String) {
        let answer = post(&self.daemon, path, &body.to_string()).await;
        let text = String::from_utf8(answer.body).unwrap();
        (answer.status.as_u16(), text)
    }

    /// The messages of the last request to the model.
    fn seen(&self) -> Vec<Value> {
        let request = self.model.requests().pop().unwrap().json();
        request["messages"].as_array().unwrap().clone()
    }
}

/// A picture of about so many bytes.
fn picture(bytes: usize) -> Value {
    let url = format!("data:image/png;base64,{}", PICTURE.repeat(bytes / 11 + 1));
    json!({"type": "image_url", "image_url": {"url": url}})
}

fn user(parts: &[Value]) -> Value {
    json!({"role": "user", "content": parts})
}

fn text(text: &str) -> Value {
    json!({"type": "text", "text": text})
}

/// How often a request contains the beginning of a picture.
fn pictures(request: &ReceivedRequest) -> usize {
    request.body.matches("data:image").count()
}

#[tokio::test(start_paused = true)]
async fn a_model_gets_pictures_as_pictures() {
    let node = Node::new(None).await;
    let old = picture(1_000);
    let new = json!({"type": "input_image", "image_url": "https://pictures.example/7.png"});
    let answer = json!({"role": "assistant", "content": "A museum."});
    let question = user(&[text("Is it this one?"), new]);
    let chat = [
        user(&[text("What is this?"), old.clone()]),
        answer,
        question,
    ];
    let (status, body) = node.chat("ana", &chat).await;
    assert_eq!(status, 200, "{body}");
    let seen = node.seen();
    assert_eq!(seen[0]["content"], "What is this?\n[picture]");
    assert_eq!(seen[1]["content"], "A museum.");
    let content = &seen[2]["content"];
    let url = json!({"url": "https://pictures.example/7.png"});
    assert_eq!(content[0], text("Is it this one?"));
    assert_eq!(content[1], json!({"type": "image_url", "image_url": url}));
    assert_eq!(content[2], text("\n\nFrom earlier messages:\n[picture]"));
    assert_eq!(content[3], old);
    assert_eq!(content[4], Value::Null);
    let alone = [user(std::slice::from_ref(&old))];
    assert_eq!(node.chat("ana", &alone).await.0, 200);
    assert_eq!(node.seen()[0]["content"], json!([old]));
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_chat_with_many_photos_goes_on_without_the_oldest() {
    let node = Node::new(None).await;
    let photo = user(&[picture(3_000_000)]);
    let chat = [
        photo.clone(),
        photo.clone(),
        photo,
        user(&[text("When does it open?")]),
    ];
    for agent in ["ana", "web"] {
        let (status, body) = node.chat(agent, &chat).await;
        assert_eq!(status, 200, "{agent}: {body}");
    }
    for server in [&node.model, &node.web] {
        // The server of an agent also gets health checks.
        let mut requests = server.requests().into_iter();
        let request = requests.rfind(|it| it.method == "POST").unwrap();
        assert_eq!(pictures(&request), 2);
        assert!(request.body.contains("left out"));
    }
}

#[tokio::test(start_paused = true)]
async fn a_model_that_cannot_see_gives_its_reason_and_the_chat_goes_on() {
    for rejection in [
        (
            500,
            "image input is not supported - hint: provide the mmproj",
        ),
        (400, "At most 0 image(s) may be provided in one prompt."),
        (400, "unknown variant `image_url`, expected `text`"),
    ] {
        let node = Node::new(Some(rejection)).await;
        let photo = user(&[text("What is this?"), picture(1_000)]);
        let (status, body) = node.chat("ana", std::slice::from_ref(&photo)).await;
        assert!(
            status == 400 && body.contains(rejection.1),
            "{status} {body}"
        );
        let next = user(&[text("When does it open?")]);
        let (status, body) = node.chat("ana", &[photo, next]).await;
        assert_eq!(status, 200, "{body}");
        assert_eq!(node.seen()[0]["content"], "What is this?\n[picture]");
        let seen = node.seen()[2]["content"].as_str().unwrap().to_owned();
        assert!(
            seen.contains("[picture]") && seen.contains("not available"),
            "{seen}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn agents_without_a_model_reject_pictures() {
    let node = Node::new(None).await;
    let photo = user(&[text("What is this?"), picture(1_000)]);
    let next = user(&[text("When does it open?")]);
    for agent in ["web", "echo"] {
        let (status, body) = node.chat(agent, std::slice::from_ref(&photo)).await;
        assert!(
            status == 400 && body.contains("cannot take pictures"),
            "{status} {body}"
        );
        let (status, body) = node.chat(agent, &[photo.clone(), next.clone()]).await;
        assert_eq!(status, 200, "{agent}: {body}");
    }
    let runs = node.web.requests().into_iter();
    let runs: Vec<_> = runs.filter(|request| request.method == "POST").collect();
    assert_eq!(runs.len(), 1);
    let context = &runs[0].json()["context"]["conversation"];
    assert_eq!(*context, json!([photo]), "it gets all that was said before");
}

#[tokio::test(start_paused = true)]
async fn a_session_keeps_a_note_of_a_picture() {
    let node = Node::new(None).await;
    let first = json!([text("What is this?"), picture(500_000)]);
    for query in [first, json!("And now?")] {
        let run = json!({"query": query, "session_id": "s"});
        let (status, body) = node.post("/v1/agents/ana/run", &run).await;
        assert!(status == 200 && !body.contains("session_bytes"), "{body}");
    }
    let seen = node.seen();
    assert_eq!(seen.len(), 3);
    let note = "What is this?\n[picture]\n\n(These pictures and files are not available any more.)";
    assert_eq!(seen[0], json!({"role": "user", "content": note}));
}
