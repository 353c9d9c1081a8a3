//! A node that has started or was paused catches up before it answers, and delays only the requests that depend on that.

mod newcomers;
mod waits;

use super::background_calls::{administer, start_behind};
use crate::models::batches::{form, id_in};
use crate::support::{CHAT, TestNode, bearer, kill_and_wait, send_request, settle};
use astromesh_core::http::{Answer, full};
use astromeshd::Daemon;
use futures_util::future::join_all;
use hyper::header::{CONTENT_TYPE, HeaderValue};
use hyper::{HeaderMap, Method};
use lab::servers::scripted::{MockServer, text_response};
use lab::{Link, free_address};
use maia::Url;
use maia::key::{Key, Keys, Scope};
use serde_json::{Value, json};
use std::time::Duration;
use tempfile::TempDir;
use tokio::time::{Instant, advance, sleep, timeout};

const REVOCATIONS: &str = "/v1/mesh/revocations";
const DELETION: &str = "/v1/mesh/deletion";

/// The longest wait, with some time for the answer itself.
const LONGEST: Duration = millis(3_400);

const fn millis(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

/// A program that calls one node directly.
struct Caller {
    url: Url,
    headers: HeaderMap,
}

impl Caller {
    /// It has a token with this name if there is a key.
    fn new(node: &Daemon, key: Option<&Key>, name: &str) -> Self {
        let scopes = [Scope::Models, Scope::Run, Scope::Read];
        let token = key.map(|key| Keys::from(key.clone()).sign_token(name, scopes).unwrap());
        Self {
            url: Url::new(&format!("http://{}", node.address())).unwrap(),
            headers: token.as_deref().map(bearer).unwrap_or_default(),
        }
    }

    async fn get(&self, path: &str) -> Answer {
        send_request(&self.url, Method::GET, path, full(""), self.headers.clone()).await
    }

    async fn post(&self, path: &str, body: Value) -> Answer {
        let (body, headers) = (full(body.to_string()), self.headers.clone());
        send_request(&self.url, Method::POST, path, body, headers).await
    }

    async fn chat(&self, model: &str) -> Answer {
        self.post(CHAT, chat(model)).await
    }

    async fn run(&self, agent: &str) -> Answer {
        let path = format!("/v1/agents/{agent}/run");
        self.post(&path, json!({"query": "hello"})).await
    }

    /// Uploads a file with one request for the model `far`.
    async fn upload(&self) -> Answer {
        let line = json!({"custom_id": "1", "method": "POST", "url": CHAT, "body": chat("far")});
        let (body, mut headers) = (form("", line.to_string().as_bytes()), self.headers.clone());
        let kind = HeaderValue::from_static("multipart/form-data; boundary=x");
        headers.insert(CONTENT_TYPE, kind);
        send_request(&self.url, Method::POST, "/v1/files", full(body), headers).await
    }
}

fn chat(model: &str) -> Value {
    json!({"model": model, "messages": [{"role": "user", "content": "hello"}]})
}

/// A node in a mesh, with an agent and a model that are called as the node is.
fn node(name: &str, key: Option<&Key>, server: &MockServer) -> TestNode {
    let url = server.url("/v1");
    let model = format!("model: {{primary: {{provider: p, model: {name}}}}}");
    TestNode::new(name)
        .in_mesh()
        .key(&key.map(Key::expose).unwrap_or_default())
        .provider(&format!("{{name: p, base_url: '{url}', models: [{name}]}}"))
        .agent(name, &model)
}

/// What the node `near` has been through.
#[derive(Clone, Copy, Debug, PartialEq)]
enum History {
    /// It has never been a member.
    Fresh,
    /// It was off, and has its folder.
    Restarted,
    /// It is the seed of the other node, and has neither seeds nor a folder.
    Replaced,
    /// The same, and the last one was killed.
    Crashed,
    /// Its machine was suspended.
    Woken,
}

#[derive(Clone, Copy, Debug)]
enum Question {
    RevokedToken,
    ValidToken,
    DeletedFile,
    ExistingFile,
    FarModel,
    FarModelDescription,
    FarAgent,
    FarAgentDescription,
    FarAgentAsModel,
    FarAgentInBackground,
    Typo,
    NewBatch,
}

impl Question {
    const ALL: [Self; 12] = [
        Self::RevokedToken,
        Self::ValidToken,
        Self::DeletedFile,
        Self::ExistingFile,
        Self::FarModel,
        Self::FarModelDescription,
        Self::FarAgent,
        Self::FarAgentDescription,
        Self::FarAgentAsModel,
        Self::FarAgentInBackground,
        Self::Typo,
        Self::NewBatch,
    ];
}

/// The node `near` in its first moment. While it was away, `far` has revoked one client and deleted the file of another.
struct Scene {
    key: Option<Key>,
    near: Daemon,
    far: Daemon,
    deleted_file: String,
    existing_file: String,
    _kept: (MockServer, [Link; 2], [TempDir; 3]),
}

impl Scene {
    /// Nothing reaches `far` for the time `delay`.
    async fn new(history: History, key: Option<Key>, delay: Duration) -> Self {
        let server = MockServer::new(|_, _| text_response("yes")).await;
        let links = [(); 2].map(|()| Link::new(millis(10), 1_000));
        let homes = [(); 3].map(|()| TempDir::new().unwrap());
        let (to_far, to_near) = (&links[0], &links[1]);
        let port = free_address().port();
        let near = |home: usize| node("near", key.as_ref(), &server).home(&homes[home]);
        let far = node("far", key.as_ref(), &server).home(&homes[2]);

        let (former, far) = if matches!(history, History::Replaced | History::Crashed) {
            let former = near(0).port(port).start().await;
            let far = start_behind(to_far, far.seed(&former)).await;
            (former, far)
        } else {
            let far = start_behind(to_far, far).await;
            (start_behind(to_near, near(0).seed(&far)).await, far)
        };
        settle(&[&former, &far]).await;
        let file_of = async |name| id_in(&Caller::new(&far, key.as_ref(), name).upload().await);
        let (deleted_file, existing_file) = (file_of("gone").await, file_of("ana").await);
        sleep(millis(5_000)).await;

        let change = async {
            if let Some(key) = &key {
                tokio::join!(
                    administer(&far, key, REVOCATIONS, "revoked"),
                    administer(&far, key, DELETION, "gone")
                );
            }
        };
        let near = if history == History::Woken {
            // A node that is still new would see the change in the answer to its own gossip, and fetch it at once.
            sleep(millis(15_000)).await;
            // It hears of no change. The clock then jumps for both nodes, which is as near as one process gets to a pause.
            to_near.pause(millis(600_000));
            drop(timeout(millis(500), change).await);
            to_far.pause(millis(20_000) + delay);
            to_near.pause(millis(20_300) + delay);
            advance(millis(20_000)).await;
            former
        } else {
            match history {
                History::Crashed => kill_and_wait(former).await,
                _ => former.stop().await,
            }
            change.await;
            // It starts at different moments of the gossip round of `far`.
            sleep(delay).await;
            to_far.pause(delay);
            match history {
                History::Replaced | History::Crashed => near(1).port(port).start().await,
                History::Restarted => near(0).seed(&far).start().await,
                _ => near(1).seed(&far).start().await,
            }
        };
        Self {
            key,
            near,
            far,
            deleted_file,
            existing_file,
            _kept: (server, links, homes),
        }
    }

    /// Returns the answer, and the status that it has in a mesh that has settled. `None` if the question needs a key, and there is none.
    async fn ask(&self, question: Question) -> Option<(Answer, u16)> {
        let caller = |name| Caller::new(&self.near, self.key.as_ref(), name);
        let (ana, file) = (caller("ana"), |id| format!("/v1/files/{id}/content"));
        Some(match question {
            // Without a key, the programs of two machines are two clients.
            Question::RevokedToken | Question::DeletedFile | Question::ExistingFile
                if self.key.is_none() =>
            {
                return None;
            }
            Question::RevokedToken => (caller("revoked").chat("near").await, 401),
            Question::ValidToken => (ana.chat("near").await, 200),
            Question::DeletedFile => (caller("gone").get(&file(&self.deleted_file)).await, 404),
            Question::ExistingFile => (ana.get(&file(&self.existing_file)).await, 200),
            Question::FarModel => (ana.chat("far").await, 200),
            Question::FarModelDescription => (ana.get("/v1/models/far").await, 200),
            Question::FarAgent => (ana.run("far").await, 200),
            Question::FarAgentDescription => (ana.get("/v1/agents/far").await, 200),
            Question::FarAgentAsModel => (ana.chat("agent/far").await, 200),
            Question::FarAgentInBackground => {
                let body = json!({"query": "hello", "background": true});
                (ana.post("/v1/agents/far/run", body).await, 200)
            }
            Question::Typo => (ana.chat("fra").await, 404),
            Question::NewBatch => {
                let file = ana.upload().await;
                if file.status != 200 {
                    return Some((file, 200));
                }
                let batch = json!({"input_file_id": id_in(&file), "endpoint": CHAT});
                (ana.post("/v1/batches", batch).await, 200)
            }
        })
    }

    /// Says what is wrong with the answer to a question that is asked after the time `start`.
    async fn fault(&self, question: Question, start: Duration) -> Option<String> {
        sleep(start).await;
        let asked = Instant::now();
        let (answer, status) = self.ask(question).await?;
        let (time, text) = (asked.elapsed(), String::from_utf8_lossy(&answer.body));
        let has_failed = text.contains(r#""status":"failed""#);
        let is_right = answer.status == status && !has_failed && time <= LONGEST;
        (!is_right).then(|| {
            format!(
                "{question:?} at {start:?}: {} after {time:?}: {text:?}",
                answer.status
            )
        })
    }
}

async fn sweep(history: History, delays: &[u64]) {
    let mut faults = Vec::new();
    for &delay in delays {
        for key in [Some(Key::generate()), None] {
            let name = format!("key: {}, {delay} ms late", key.is_some());
            let scene = Scene::new(history, key, millis(delay)).await;
            let mut answers = Vec::new();
            for start in [0, 600, 2_400] {
                answers.extend(Question::ALL.map(|question| scene.fault(question, millis(start))));
            }
            let wrong = join_all(answers).await.into_iter().flatten();
            faults.extend(wrong.map(|fault| format!("{name}: {fault}")));
            kill_and_wait(scene.near).await;
            scene.far.kill().await;
        }
    }
    assert!(faults.is_empty(), "{}", faults.join("\n"));
}

#[tokio::test(start_paused = true)]
async fn a_fresh_node_answers_as_its_mesh_would() {
    sweep(History::Fresh, &[0, 800, 1_700]).await;
}

#[tokio::test(start_paused = true)]
async fn a_restarted_node_answers_as_its_mesh_would() {
    sweep(History::Restarted, &[0, 800, 1_700]).await;
}

#[tokio::test(start_paused = true)]
async fn a_new_gateway_without_seeds_answers_as_its_mesh_would() {
    sweep(History::Replaced, &[0, 800, 1_700]).await;
}

#[tokio::test(start_paused = true)]
async fn the_successor_of_a_killed_gateway_answers_as_its_mesh_would() {
    sweep(History::Crashed, &[0, 800, 1_700]).await;
}

#[tokio::test(start_paused = true)]
async fn a_woken_node_answers_as_its_mesh_would() {
    sweep(History::Woken, &[0, 800, 1_700]).await;
}
