//! Which nodes accept tokens while all other nodes are off.

use super::{Caller, REVOCATIONS, millis, node};
use crate::mesh::background_calls::administer;
use crate::support::{TestNode, settle};
use astromeshd::Daemon;
use lab::free_address;
use lab::servers::scripted::{MockServer, text_response};
use maia::key::Key;
use std::fs;
use tempfile::TempDir;
use tokio::time::sleep;

/// How the node `near` comes to start alone.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Start {
    WithoutSeeds,
    AmongItsSeeds,
    /// Its seed is another address of the node itself.
    AmongItsSeedsByName,
    /// It cannot call itself at the address that it advertises.
    AmongItsSeedsBehindNat,
    FormerMember,
    FormerMemberWithOtherSeeds,
    /// A machine of `--join` that has got another host name.
    FormerMemberWithOtherName,
    New,
    /// It has run before, and met nobody.
    NewAgain,
    NewWithSeedsFile,
}

impl Start {
    const ACCEPTING: [Self; 7] = [
        Self::WithoutSeeds,
        Self::AmongItsSeeds,
        Self::AmongItsSeedsByName,
        Self::AmongItsSeedsBehindNat,
        Self::FormerMember,
        Self::FormerMemberWithOtherSeeds,
        Self::FormerMemberWithOtherName,
    ];
    const REFUSING: [Self; 3] = [Self::New, Self::NewAgain, Self::NewWithSeedsFile];
}

/// The node `far` has revoked the client `revoked`, and is off.
struct Scene {
    key: Key,
    server: MockServer,
    far_port: u16,
    far_home: TempDir,
    near_home: TempDir,
}

impl Scene {
    async fn new() -> Self {
        let scene = Self {
            key: Key::generate(),
            server: MockServer::new(|_, _| text_response("yes")).await,
            far_port: free_address().port(),
            far_home: TempDir::new().unwrap(),
            near_home: TempDir::new().unwrap(),
        };
        let far = scene.start_far().await;
        administer(&far, &scene.key, REVOCATIONS, "revoked").await;
        far.stop().await;
        scene
    }

    async fn start_far(&self) -> Daemon {
        let far = node("far", Some(&self.key), &self.server);
        far.home(&self.far_home).port(self.far_port).start().await
    }

    fn near(&self) -> TestNode {
        node("near", Some(&self.key), &self.server).home(&self.near_home)
    }

    async fn start_near(&self, start: Start) -> Daemon {
        let (far, own) = (format!("127.0.0.1:{}", self.far_port), free_address());
        let near = || self.near().port(own.port());
        let with_seed = || near().seed_url(&far);
        if matches!(
            start,
            Start::FormerMember
                | Start::FormerMemberWithOtherSeeds
                | Start::FormerMemberWithOtherName
        ) {
            let (far, near) = (self.start_far().await, with_seed().start().await);
            settle(&[&far, &near]).await;
            sleep(millis(2_000)).await;
            near.stop().await;
            far.stop().await;
        } else if start == Start::NewAgain {
            let near = with_seed().start().await;
            sleep(millis(60_000)).await;
            near.stop().await;
        }
        let near = match start {
            Start::WithoutSeeds => near(),
            Start::AmongItsSeeds => with_seed().seed_url(own),
            Start::AmongItsSeedsByName => with_seed().seed_url(format!("localhost:{}", own.port())),
            Start::AmongItsSeedsBehindNat => {
                let public = format!("http://{}", free_address());
                with_seed().seed_url(&public).advertise(&public)
            }
            Start::FormerMember | Start::New | Start::NewAgain => with_seed(),
            Start::FormerMemberWithOtherSeeds => near().seed_url(free_address()),
            Start::FormerMemberWithOtherName => with_seed()
                .folder(&self.near_home)
                .variable("ASTROMESH_NODE_NAME", "renamed"),
            Start::NewWithSeedsFile => {
                let file = self.near_home.path().join("seeds");
                fs::write(&file, format!("http://{far}")).unwrap();
                near().mesh(&format!("seeds_file: '{}'", file.display()))
            }
        };
        near.start().await
    }

    async fn status(&self, near: &Daemon, client: &str) -> u16 {
        let answer = Caller::new(near, Some(&self.key), client)
            .chat("near")
            .await;
        answer.status.as_u16()
    }
}

#[tokio::test(start_paused = true)]
async fn a_first_node_and_a_former_member_accept_tokens_alone() {
    for start in Start::ACCEPTING {
        let scene = Scene::new().await;
        let near = scene.start_near(start).await;
        assert_eq!(scene.status(&near, "ana").await, 200, "{start:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_new_node_accepts_no_token_until_a_member_has_told_it_the_revocations() {
    for start in Start::REFUSING {
        let scene = Scene::new().await;
        let near = scene.start_near(start).await;
        for wait in [0, 5_000, 100_000] {
            sleep(millis(wait)).await;
            assert_eq!(scene.status(&near, "revoked").await, 503, "{start:?}");
            assert_eq!(scene.status(&near, "ana").await, 503, "{start:?}");
        }
        let _far = scene.start_far().await;
        let mut statuses = Vec::new();
        for _ in 0..300 {
            statuses.push(scene.status(&near, "revoked").await);
            sleep(millis(50)).await;
        }
        statuses.dedup();
        assert_eq!(statuses.last(), Some(&401), "{start:?}");
        assert!(!statuses.contains(&200), "{start:?}: {statuses:?}");
        assert_eq!(scene.status(&near, "ana").await, 200, "{start:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_new_node_says_the_way_out_and_still_answers_probes_and_strangers() {
    let scene = Scene::new().await;
    let near = scene.start_near(Start::New).await;
    let ana = Caller::new(&near, Some(&scene.key), "ana");
    let answer = ana.chat("near").await;
    let text = String::from_utf8_lossy(&answer.body);
    assert!(text.contains("start one of its seeds"), "{text}");
    assert!(answer.headers.contains_key("retry-after"));
    assert_eq!(ana.get("/metrics").await.status, 200);
    let stranger = Caller::new(&near, Some(&Key::generate()), "ana");
    assert_eq!(stranger.chat("near").await.status, 401);
}
