//! Tests that daemons form one mesh with nodes of release 0.40.

use crate::mesh::older_node::{Behavior, OlderDaemon};
use crate::support::{TestNode, eventually, get};
use astromeshd::Daemon;
use maia::view::Status;
use maia::{NodeId, Url};
use std::net::Ipv4Addr;
use std::time::Duration;

/// Short timeouts, but long enough that no member becomes suspect on a busy machine.
const TIMEOUTS: &str = "gossip_interval: 0.2, heartbeat_interval: 0.5, failure_timeout: 2, dead_timeout: 4, stable_after: 1";

/// Longer than `dead_timeout`: a member without heartbeats is dead after this time.
const PAST_DEAD_TIMEOUT: Duration = Duration::from_millis(4_500);

async fn daemon(name: &str, seeds: &[Url]) -> Daemon {
    TestNode::new(name)
        .mesh(TIMEOUTS)
        .seed_urls(seeds)
        .start()
        .await
}

/// Status of a member as `daemon` sees it; `None` if it is not a verified member.
fn status_at(daemon: &Daemon, id: &NodeId) -> Option<Status> {
    let view = daemon.view().unwrap();
    let member = view
        .member(id)
        .filter(|member| member.confirmed || member.is_local);
    member.map(|member| member.status)
}

/// Returns true if every daemon sees all daemons and all older nodes alive.
fn daemons_see_all(daemons: &[&Daemon], older: &[&OlderDaemon]) -> bool {
    let all_ids = || {
        let older_ids = older.iter().map(|node| node.id());
        daemons.iter().map(|daemon| daemon.id()).chain(older_ids)
    };
    daemons
        .iter()
        .all(|daemon| all_ids().all(|id| status_at(daemon, id) == Some(Status::Alive)))
}

/// Returns true if all daemons and all older nodes see each other alive.
fn one_mesh(daemons: &[&Daemon], older: &[&OlderDaemon]) -> bool {
    let sees_all = |observer: &&OlderDaemon| {
        let daemon_ids = daemons.iter().map(|daemon| daemon.id());
        let mut all_ids = daemon_ids.chain(older.iter().map(|node| node.id()));
        all_ids.all(|id| observer.belief(id) == Some(Status::Alive))
    };
    daemons_see_all(daemons, older) && older.iter().all(sees_all)
}

/// Returns true if every daemon names `id` as the leader.
fn is_leader(daemons: &[&Daemon], id: &NodeId) -> bool {
    daemons
        .iter()
        .all(|daemon| daemon.view().unwrap().leader.as_ref() == Some(id))
}

/// Polls `holds` for `PAST_DEAD_TIMEOUT`, and fails with `what` as soon as it returns false.
async fn stays_true(what: &str, mut holds: impl FnMut() -> bool) {
    lab::throughout(PAST_DEAD_TIMEOUT, what, async || holds()).await;
}

#[tokio::test(start_paused = true)]
async fn a_daemon_joins_through_an_older_seed() {
    let old = OlderDaemon::start("old", None, Behavior::default()).await;
    let ana = daemon("ana", &[old.url()]).await;
    eventually("both see each other", || one_mesh(&[&ana], &[&old])).await;
    assert!(ana.view().unwrap().joined);
    // An older node contacts a new member only in its next gossip round.
    eventually("ana is ready", async || {
        get(&ana, "/readyz").await.status == 200
    })
    .await;
    stays_true("both see each other", || one_mesh(&[&ana], &[&old])).await;
}

#[tokio::test(start_paused = true)]
async fn three_older_nodes_and_two_daemons_form_one_mesh() {
    let ana = daemon("ana", &[]).await;
    let one = OlderDaemon::start("old-1", Some(ana.url()), Behavior::default()).await;
    let two = OlderDaemon::start("old-2", Some(one.url()), Behavior::default()).await;
    // The only seed of this daemon is an older node, which itself learns of the other members through gossip.
    let bob = daemon("bob", &[two.url()]).await;
    let three = OlderDaemon::start("old-3", Some(bob.url()), Behavior::default()).await;
    let (daemons, older) = ([&ana, &bob], [&one, &two, &three]);
    eventually("one mesh of five", || one_mesh(&daemons, &older)).await;
    eventually("the greatest id leads", || is_leader(&daemons, three.id())).await;
    stays_true("one mesh of five", || one_mesh(&daemons, &older)).await;
}

#[tokio::test(start_paused = true)]
async fn a_node_that_advertises_0_0_0_0_is_reached_at_its_source_address() {
    let ana = daemon("ana", &[]).await;
    let bob = daemon("bob", &[ana.url()]).await;
    let behavior = Behavior {
        host: Ipv4Addr::new(127, 0, 0, 5),
        advertises_nowhere: true,
        ..Behavior::default()
    };
    let old = OlderDaemon::start("old", Some(ana.url()), behavior).await;
    let reaches_it = |daemon: &Daemon| {
        let view = daemon.view().unwrap();
        let member = view.member(old.id()).filter(|member| member.confirmed);
        member.is_some_and(|member| *member.url() == old.url() && member.status == Status::Alive)
    };
    eventually("both reach it", || reaches_it(&ana) && reaches_it(&bob)).await;
    stays_true("both reach it", || reaches_it(&ana) && reaches_it(&bob)).await;
    let view = ana.view().unwrap();
    let advertised = &view.member(old.id()).unwrap().record().info.url;
    assert!(advertised.is_unspecified(), "the URL must stay unchanged");
}

#[tokio::test(start_paused = true)]
async fn false_reports_and_wrong_clocks_do_not_affect_the_mesh() {
    const HOUR: i64 = 3_600_000;
    let ana = daemon("ana", &[]).await;
    let bob = daemon("bob", &[ana.url()]).await;
    let cid = daemon("cid", &[bob.url()]).await;
    let start = |name, behavior| OlderDaemon::start(name, Some(ana.url()), behavior);
    let with_clock_off = |clock_off_millis| Behavior {
        clock_off_millis,
        ..Behavior::default()
    };
    let false_reports = Behavior {
        lies: true,
        ..Behavior::default()
    };
    let faulty = start("0-liar", false_reports).await;
    let behind = start("old-late", with_clock_off(-HOUR)).await;
    let ahead = start("old-early", with_clock_off(HOUR)).await;
    let far_ahead = start("old-far", with_clock_off(10 * 365 * 24 * HOUR)).await;
    let daemons = [&ana, &bob, &cid];
    let older = [&faulty, &behind, &ahead, &far_ahead];
    eventually("all seven are alive", || daemons_see_all(&daemons, &older)).await;
    // A node whose clock is ahead reports all other members as dead. The daemons must ignore these reports.
    eventually("one node sees the daemons dead", || {
        daemons
            .iter()
            .all(|daemon| ahead.belief(daemon.id()) == Some(Status::Dead))
    })
    .await;
    stays_true("all seven are alive", || daemons_see_all(&daemons, &older)).await;
    eventually("the greatest id leads", || is_leader(&daemons, behind.id())).await;
}

#[tokio::test(start_paused = true)]
async fn older_nodes_do_not_bring_back_a_daemon_that_left() {
    let ana = daemon("ana", &[]).await;
    let bob = daemon("bob", &[ana.url()]).await;
    let one = OlderDaemon::start("old-1", Some(ana.url()), Behavior::default()).await;
    let two = OlderDaemon::start("old-2", Some(one.url()), Behavior::default()).await;
    eventually("one mesh of four", || {
        one_mesh(&[&ana, &bob], &[&one, &two])
    })
    .await;
    let left = ana.id().clone();
    ana.stop().await;
    let is_removed = || {
        let at_older = [&one, &two].map(|node| node.belief(&left));
        let is_out = |status: &Option<Status>| matches!(status, None | Some(Status::Dead));
        status_at(&bob, &left).is_none() && at_older.iter().all(is_out)
    };
    eventually("ana is removed", is_removed).await;
    stays_true("ana is removed", is_removed).await;
    assert!(one_mesh(&[&bob], &[&one, &two]));
}
