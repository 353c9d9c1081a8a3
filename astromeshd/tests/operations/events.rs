//! `GET /v1/mesh/events` streams changes of the mesh. `POST /v1/mesh/forget` removes a dead member.

use crate::support::{
    PATIENCE, client, eventually, get, member, post, start_node, wait_for_members,
};
use astromesh_core::api::{Forgotten, MeshEvent};
use astromesh_core::http::{Body, Pool, PoolSettings, Reach, empty};
use astromeshd::Daemon;
use http_body_util::BodyExt;
use hyper::{Method, Request, Response};
use maia::view::Status;
use std::time::Duration;
use tokio::time::{Instant, timeout};

/// A client of the event stream.
struct Subscriber {
    body: Body,
    text: String,
    /// The `id:` of the last event.
    last_id: String,
    // Dropping the pool closes its connections.
    _pool: Pool,
}

async fn open(daemon: &Daemon, last_event_id: Option<&str>) -> (Response<Body>, Pool) {
    let pool = Pool::new(PoolSettings::new(Reach::Anywhere));
    let mut request = Request::new(empty());
    *request.uri_mut() = "/v1/mesh/events".parse().unwrap();
    if let Some(id) = last_event_id {
        let headers = request.headers_mut();
        headers.insert("last-event-id", id.parse().unwrap());
    }
    let response = timeout(PATIENCE, pool.send(&daemon.url(), request)).await;
    (response.unwrap().unwrap(), pool)
}

impl Subscriber {
    async fn of(daemon: &Daemon, last_event_id: Option<&str>) -> Self {
        let (response, pool) = open(daemon, last_event_id).await;
        assert_eq!(response.status(), 200);
        assert_eq!(response.headers()["content-type"], "text/event-stream");
        assert_eq!(response.headers()["cache-control"], "no-store");
        Self {
            body: response.into_body(),
            text: String::new(),
            last_id: String::new(),
            _pool: pool,
        }
    }

    /// The next event, or `None` if the stream has ended.
    async fn next(&mut self) -> Option<MeshEvent> {
        loop {
            if let Some((message, rest)) = self.text.split_once("\n\n") {
                let (message, rest) = (message.to_owned(), rest.to_owned());
                self.text = rest;
                let Some(data) = message.lines().find_map(|line| line.strip_prefix("data: "))
                else {
                    continue;
                };
                let event: MeshEvent = serde_json::from_str(data).unwrap();
                let named = |name: &str| message.lines().find_map(|l| l.strip_prefix(name));
                assert_eq!(named("event: "), Some(event.kind.as_str()));
                self.last_id = named("id: ").unwrap().to_owned();
                assert!(self.last_id.ends_with(&format!("-{}", event.id)));
                return Some(event);
            }
            let frame = timeout(PATIENCE, self.body.frame()).await.unwrap()?;
            let data = frame.ok()?.into_data().unwrap();
            self.text.push_str(std::str::from_utf8(&data).unwrap());
        }
    }

    /// The next event of this type about this node. Skips all events before it.
    async fn until(&mut self, kind: &str, name: &str) -> MeshEvent {
        loop {
            let event = self.next().await.expect("more events");
            if event.kind.as_str() == kind && event.name == name {
                return event;
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn events_report_a_member_as_joined_suspect_dead_and_forgotten() {
    let ana = member("ana", &[], "").await;
    let mut subscriber = Subscriber::of(&ana, None).await;
    let first = subscriber.next().await.unwrap();
    assert_eq!((first.kind.as_str(), first.name.as_str()), ("reset", "ana"));
    assert_eq!(first.mesh.unwrap().members.len(), 1);

    let bob = member("bob", &[&ana], "").await;
    let id = bob.id().to_string();
    let joined = subscriber.until("joined", "bob").await;
    assert_eq!(joined.node_id, id);
    assert_eq!(joined.url, Some(bob.url().to_string()));
    assert!(joined.reason.is_some() && joined.after_seconds.is_some());
    assert!(joined.at > 1.7e9 && joined.id > first.id);

    bob.kill().await;
    let suspect = subscriber.until("suspect", "bob").await;
    assert!(suspect.silent_seconds.unwrap() >= 1.5, "{suspect:?}");
    assert!(
        suspect.message.starts_with("is suspect after "),
        "{}",
        suspect.message
    );
    let dead = subscriber.until("dead", "bob").await;
    assert!(dead.silent_seconds.unwrap() >= suspect.silent_seconds.unwrap());
    assert!(dead.reason.is_some());

    let body = serde_json::json!({ "node_id": id }).to_string();
    let answer = post(&ana, "/v1/mesh/forget", &body).await;
    assert_eq!(answer.status, 200, "{}", answer.detail());
    let forgotten: Forgotten = answer.json().unwrap();
    assert_eq!(
        (forgotten.node_id, forgotten.name.as_str()),
        (id.clone(), "bob")
    );
    assert!(ana.view().unwrap().members.len() == 1);
    let event = subscriber.until("forgotten", "bob").await;
    assert!(event.after_seconds.is_some());
    assert_eq!(event.reason.as_deref(), Some("removed on request"));
    let again = post(&ana, "/v1/mesh/forget", &body).await;
    assert_eq!((again.status, again.body), (answer.status, answer.body));
}

#[tokio::test(start_paused = true)]
async fn events_report_a_leave_and_the_new_leader() {
    let ana = member("ana", &[], "").await;
    let bob = member("bob", &[&ana], "").await;
    wait_for_members(&[&ana, &bob]).await;
    let leader = || {
        let leaders = [&ana, &bob].map(|daemon| daemon.view().unwrap().leader.clone());
        leaders[0].clone().filter(|_| leaders[0] == leaders[1])
    };
    eventually("the nodes agree on a leader", || leader().is_some()).await;
    let is_ana = leader().as_ref() == Some(ana.id());
    let (old, new) = if is_ana { (ana, bob) } else { (bob, ana) };
    let mut subscriber = Subscriber::of(&new, None).await;
    old.stop().await;
    let (mut left, mut elected) = (None, None);
    while left.is_none() || elected.is_none() {
        let event = subscriber.next().await.expect("more events");
        match event.kind.as_str() {
            "left" => left = event.reason,
            "leader" if event.leader == Some(new.id().to_string()) => elected = event.after_seconds,
            _ => {}
        }
    }
    assert_eq!(left.as_deref(), Some("it sent a leave message"));
}

#[tokio::test(start_paused = true)]
async fn a_client_can_resume_the_event_stream_after_its_last_event() {
    let ana = member("ana", &[], "").await;
    let mut subscriber = Subscriber::of(&ana, None).await;
    subscriber.next().await.unwrap();
    let last_id = subscriber.last_id.clone();
    drop(subscriber);
    let bob = member("bob", &[&ana], "").await;
    wait_for_members(&[&ana, &bob]).await;

    let mut resumed = Subscriber::of(&ana, Some(&last_id)).await;
    let first = resumed.next().await.unwrap();
    assert_ne!(first.kind.as_str(), "reset");
    let mut id = first.id;
    if first.kind.as_str() != "joined" {
        id = resumed.until("joined", "bob").await.id;
    }
    let mut again = Subscriber::of(&ana, Some(&resumed.last_id)).await;
    drop(bob);
    assert_eq!(again.until("suspect", "bob").await.id, {
        let next = resumed.until("suspect", "bob").await.id;
        assert!(next > id);
        next
    });
}

#[tokio::test(start_paused = true)]
async fn an_unknown_event_id_starts_the_stream_with_a_reset() {
    let ana = member("ana", &[], "").await;
    let mut subscriber = Subscriber::of(&ana, None).await;
    subscriber.next().await.unwrap();
    let start = subscriber.last_id.split_once('-').unwrap().0.to_owned();
    let future_id = format!("{start}-99999");
    for id in [
        "00000000-1",
        "rubbish",
        "-",
        "",
        &future_id,
        &format!("{start}-x"),
    ] {
        let first = Subscriber::of(&ana, Some(id)).await.next().await.unwrap();
        assert_eq!(first.kind.as_str(), "reset", "{id}");
        assert!(
            first.message.contains("was restarted"),
            "{id}: {}",
            first.message
        );
        assert!(first.mesh.is_some());
    }
}

#[tokio::test(start_paused = true)]
async fn an_event_stream_does_not_delay_shutdown() {
    let ana = member("ana", &[], "").await;
    let bob = member("bob", &[&ana], "").await;
    wait_for_members(&[&ana, &bob]).await;
    let mut subscriber = Subscriber::of(&bob, None).await;
    subscriber.next().await.unwrap();
    let began = Instant::now();
    bob.stop().await;
    while subscriber.next().await.is_some() {}
    assert!(began.elapsed() < Duration::from_secs(8), "{began:?}");
}

#[tokio::test(start_paused = true)]
async fn at_most_64_event_streams_can_be_open() {
    let ana = member("ana", &[], "").await;
    let mut subscribers = Vec::new();
    for _ in 0..64 {
        subscribers.push(Subscriber::of(&ana, None).await);
    }
    let (rejected, _pool) = open(&ana, None).await;
    assert_eq!(rejected.status(), 503);
    assert!(rejected.headers().contains_key("retry-after"));
    // These clients do not read their events. This must not block the node.
    let bob = member("bob", &[&ana], "").await;
    wait_for_members(&[&ana, &bob]).await;
    subscribers.truncate(10);
    eventually(
        "a closed stream no longer counts towards the limit",
        async || open(&ana, None).await.0.status() == 200,
    )
    .await;
    for subscriber in &mut subscribers {
        subscriber.until("joined", "bob").await;
    }
}

#[tokio::test(start_paused = true)]
async fn only_dead_members_can_be_forgotten() {
    let ana = member("ana", &[], "").await;
    let bob = member("bob", &[&ana], "").await;
    wait_for_members(&[&ana, &bob]).await;
    let request_for = |id: &str| serde_json::json!({ "node_id": id }).to_string();
    for (body, status, word) in [
        (request_for(bob.id().as_str()), 409, "bob is alive"),
        (request_for(ana.id().as_str()), 409, "ana is alive"),
        (request_for("nobody"), 404, "nobody"),
        (request_for("a b"), 400, "node_id"),
        ("{}".to_owned(), 400, "node_id"),
        (r#"{"node_id":7}"#.to_owned(), 400, "expected"),
        (
            r#"{"node_id":"a","force":true}"#.to_owned(),
            400,
            "unknown field",
        ),
        (String::new(), 400, "expected"),
        (" ".repeat(65 * 1_024), 413, "longer"),
    ] {
        let answer = post(&ana, "/v1/mesh/forget", &body).await;
        assert_eq!(answer.status, status, "{body}: {}", answer.detail());
        assert!(
            answer.detail().contains(word),
            "{body}: {}",
            answer.detail()
        );
    }
    let id = bob.id().clone();
    drop(bob);
    let bob_status = |ana: &Daemon| ana.view().unwrap().member(&id).map(|member| member.status);
    eventually("bob is suspect", || {
        bob_status(&ana) == Some(Status::Suspect)
    })
    .await;
    let answer = post(&ana, "/v1/mesh/forget", &request_for(id.as_str())).await;
    assert_eq!(answer.status, 409, "{}", answer.detail());
    assert!(
        answer.detail().contains("is suspect"),
        "{}",
        answer.detail()
    );
}

#[tokio::test(start_paused = true)]
async fn mesh_calls_return_503_without_a_mesh_and_405_for_a_wrong_method() {
    let solo = start_node("solo", "").await;
    let ana = member("ana", &[], "").await;
    for (method, wrong_method, path) in [
        (Method::GET, Method::POST, "/v1/mesh/events"),
        (Method::POST, Method::GET, "/v1/mesh/forget"),
    ] {
        let ask = |url, method| async move {
            let answer = client().send(&url, method, path, None).await;
            answer.unwrap()
        };
        let off = ask(solo.url(), method).await;
        assert_eq!(
            (off.status.as_u16(), off.detail().as_str()),
            (503, "Mesh not enabled on this node")
        );
        for daemon in [&solo, &ana] {
            let answer = ask(daemon.url(), wrong_method.clone()).await;
            assert_eq!(answer.status, 405, "{path}");
            assert!(answer.headers.contains_key("allow"));
        }
    }
    assert_eq!(get(&ana, "/v1/mesh/nothing").await.status, 404);
}
