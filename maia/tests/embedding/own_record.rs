//! A program on tokio that gives its node seeds after the start, and changes its record.

use crate::support::{Result, TIMEOUT, spawnable, until};
use maia::tokio::{Events, Mesh, identity};
use maia::{Command, Config, Event, Host, Identity, Load, Member, Metadata, Url, View};
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpListener;
use tokio::time::timeout;

/// Starts a node with the service `jobs`.
async fn start(name: &str, config: Config) -> Result<(Mesh, Url)> {
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let me = Identity {
        services: vec!["jobs".parse()?],
        ..identity(name, listener.local_addr()?)?
    };
    let url = me.url.clone();
    let config = Config {
        gossip_interval: Duration::from_millis(50),
        ..config
    };
    let mesh = spawnable(Mesh::join(config, me)).await?;
    tokio::spawn(mesh.serve(listener));
    Ok((mesh, url))
}

/// Waits for an event that `is_wanted` accepts.
async fn wait_for(events: &mut Events, is_wanted: fn(&Event) -> bool) -> Event {
    let wanted = async {
        loop {
            let event = spawnable(events.next()).await.expect("the node runs");
            if is_wanted(&event) {
                return event;
            }
        }
    };
    timeout(TIMEOUT, wanted).await.expect("the event")
}

#[tokio::test]
async fn a_node_joins_through_seeds_that_follow() -> Result {
    let (ana, url) = start("ana", Config::default()).await?;
    let waits_for_seeds = Config {
        seeds_follow: true,
        ..Config::default()
    };
    let (bob, _) = start("bob", waits_for_seeds).await?;
    let (mut ana_events, mut bob_events) = (ana.events(), bob.events());
    bob.node().tell(Command::Seeds(vec![url.clone()]));
    let joined = wait_for(&mut bob_events, |it| matches!(it, Event::JoinedThrough(_)));
    assert_eq!(joined.await, Event::JoinedThrough(url));
    wait_for(&mut ana_events, |it| matches!(it, Event::Joined(_))).await;
    assert!(spawnable(ana.node().verify(bob.me().id())).await);

    spawnable(bob.leave()).await;
    let node = bob.node().clone();
    drop(bob);
    until("the node stops with the last clone", || node.has_ended()).await;
    assert!(node.view().left);
    Ok(())
}

#[tokio::test]
async fn a_program_changes_its_record() -> Result {
    let (mesh, url) = start("ana", Config::default()).await?;
    let (node, mut events) = (mesh.node(), mesh.events());
    let shows = async |what: &str, holds: fn(&Member) -> bool| {
        until(what, || {
            let view: Arc<View> = node.view();
            view.me().is_some_and(holds)
        })
        .await;
    };
    node.tell(Command::Load(Load::new(12.5, 40.0, 3)?));
    shows("the load", |me| me.load.active_requests() == 3).await;
    node.tell(Command::Services(Vec::new()));
    shows("no service", |me| me.services().is_empty()).await;
    node.tell(Command::Agents(vec!["echo".parse()?]));
    shows("the agent", |me| me.agents().len() == 1).await;
    node.tell(Command::Metadata(Metadata::new([("zone", "eu-1")])?));
    shows("the zone", |me| me.metadata().get("zone") == Some("eu-1")).await;
    let name = Host::Name("localhost".into());
    node.tell(Command::Url(Url::from_parts(name, url.port())));
    shows("the address", |me| matches!(me.url().host(), Host::Name(_))).await;
    node.tell(Command::Drain);
    shows("that it drains", |me| !me.takes_requests()).await;
    node.tell(Command::Undrain);
    shows("that it takes requests", Member::takes_requests).await;

    node.tell(Command::Forget("unknown".parse()?));
    let rejected = wait_for(&mut events, |event| {
        matches!(event, Event::CommandRejected(_))
    })
    .await;
    assert!(rejected.to_string().contains("unknown"), "{rejected}");
    Ok(())
}
