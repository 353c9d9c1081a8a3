//! Running a node with a transport, a clock and an election of the program.

use crate::support::{Result, spawnable, until};
use maia::election::{Bully, Election, LeaderCandidate};
use maia::tokio::{Exchanged, HttpTransport, Mesh, Observer, SystemClock, identity};
use maia::wire::{Endpoint, MESH_HEADER, NODE_ID_HEADER, RECIPIENT_HEADER};
use maia::{
    Clock, Config, Driver, Event, Handle, Identity, Instant, Invalid, NodeId, Request, Response,
    Rng, Transport, UnixTime, Url,
};
use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex, mpsc};
use std::time::Duration;
use tokio::net::TcpListener;

/// The nodes of this program, by address.
type Nodes = Arc<Mutex<BTreeMap<Url, Handle>>>;

fn find(nodes: &Nodes, url: &Url) -> io::Result<Handle> {
    let node = nodes.lock().expect("no panic").get(url).cloned();
    node.ok_or_else(|| io::ErrorKind::ConnectionRefused.into())
}

/// Passes messages in memory.
struct InMemory(Nodes);

impl Transport for InMemory {
    fn send(
        &self,
        to: Url,
        request: Request,
    ) -> impl Future<Output = io::Result<Response>> + Send + 'static {
        let node = find(&self.0, &to);
        async move {
            let response = node?.answer(request).await;
            response.ok_or_else(|| io::ErrorKind::ConnectionReset.into())
        }
    }
}

/// Passes messages as the HTTP client and server of the program would do.
fn over_http(nodes: Nodes) -> impl Transport {
    move |to: Url, request: Request| {
        let node = find(&nodes, &to);
        async move {
            let http: http::Request<Vec<u8>> = request.to_http(&to);
            let response = answer(&node?, &http).await;
            let response = response.ok_or(io::ErrorKind::ConnectionReset)?;
            Ok(request.read_response(&response))
        }
    }
}

async fn answer(
    node: &Handle,
    request: &http::Request<Vec<u8>>,
) -> Option<http::Response<Vec<u8>>> {
    let endpoint = Endpoint::at(request.uri().path())?;
    assert_eq!(request.method(), endpoint.method());
    assert!(request.headers().contains_key(MESH_HEADER));
    let client = IpAddr::from(Ipv4Addr::LOCALHOST);
    let response = node.answer_http(endpoint, client, false, request.headers(), request.body());
    let response = response.await?;
    // A request names the node that it is meant for, if the sender knows that.
    if let Some(recipient) = request.headers().get(RECIPIENT_HEADER) {
        assert_eq!(response.headers().get(NODE_ID_HEADER), Some(recipient));
    }
    Some(response)
}

/// A clock that was started an hour before the program.
struct HourAhead(SystemClock);

const HOUR: Duration = Duration::from_secs(60 * 60);

impl Clock for HourAhead {
    fn now(&self) -> Instant {
        self.0.now() + HOUR
    }

    fn wall(&self) -> UnixTime {
        self.0.wall()
    }

    fn sleep_until(&self, deadline: Instant) -> impl Future<Output = ()> + Send + 'static {
        self.0.sleep_until(deadline - HOUR)
    }
}

/// The node `ana` leads if it can.
#[derive(Debug)]
struct AnaFirst(Bully);

impl Election for AnaFirst {
    fn leader<'a>(
        &self,
        contenders: &mut dyn Iterator<Item = LeaderCandidate<'a>>,
    ) -> Option<&'a NodeId> {
        let contenders: Vec<_> = contenders.collect();
        let ana = contenders.iter().find(|one| one.id.as_str() == "ana");
        let ana = ana.map(|ana| ana.id);
        ana.or_else(|| self.0.leader(&mut contenders.into_iter()))
    }
}

fn config(seeds: Vec<Url>) -> Config {
    Config {
        seeds,
        gossip_interval: Duration::from_millis(50),
        ..Config::default()
    }
}

/// Starts a node that joins through `ana`.
fn start(name: &str, nodes: &Nodes, transport: impl Transport) -> Result<Handle, Invalid> {
    let url: Url = format!("http://{name}:8000").parse()?;
    let me = Identity::new(name.parse()?, name.parse()?, url.clone());
    let (config, clock) = (
        config(vec!["http://ana:8000".parse()?]),
        HourAhead(SystemClock::start()),
    );
    let bully = Bully::new(Duration::from_secs(10));
    let builder = Driver::builder(config, me).election(AnaFirst(bully));
    let (driver, node) = builder.build(transport, clock, Rng::from_seed(7))?;
    tokio::spawn(driver.run());
    nodes.lock().expect("no panic").insert(url, node.clone());
    Ok(node)
}

fn leader(node: &Handle) -> Option<String> {
    let view = node.view();
    view.leader.as_ref().map(NodeId::to_string)
}

#[tokio::test]
async fn transports_clock_and_election_can_be_replaced() -> Result {
    let nodes = Nodes::default();
    let ana = start("ana", &nodes, InMemory(Arc::clone(&nodes)))?;
    let bob = start("bob", &nodes, over_http(Arc::clone(&nodes)))?;
    for node in [&ana, &bob] {
        until("both nodes know the leader", || {
            node.view().members.len() == 2 && leader(node).as_deref() == Some("ana")
        })
        .await;
    }
    spawnable(ana.leave()).await;
    until("the other node leads", || {
        leader(&bob).as_deref() == Some("bob")
    })
    .await;
    for node in [ana, bob] {
        node.shutdown();
        until("the driver ends", || node.has_ended()).await;
    }
    Ok(())
}

#[tokio::test]
async fn other_members_see_the_count_of_the_program() -> Result {
    let nodes = Nodes::default();
    let ana = start("ana", &nodes, InMemory(Arc::clone(&nodes)))?;
    ana.count_requests_with(|| 7);
    let bob = start("bob", &nodes, InMemory(Arc::clone(&nodes)))?;
    let id = "ana".parse()?;
    until("bob has the load of ana", || {
        let view = bob.view();
        view.member(&id).map(|ana| ana.load.active_requests()) == Some(7)
    })
    .await;
    for node in [ana, bob] {
        node.shutdown();
    }
    Ok(())
}

#[test]
fn the_greatest_id_leads() -> Result {
    let (ana, bob): (NodeId, NodeId) = ("ana".parse()?, "bob".parse()?);
    let old = LeaderCandidate {
        id: &ana,
        claims_leadership: true,
        uptime: HOUR,
    };
    let new = LeaderCandidate {
        id: &bob,
        claims_leadership: false,
        uptime: Duration::ZERO,
    };
    let rules: [(Box<dyn Election>, &NodeId); 2] = [
        (Box::new(Bully::new(Duration::from_secs(10))), &ana),
        (Box::new(Bully::new(Duration::ZERO)), &bob),
    ];
    for (rule, expected) in rules {
        assert_eq!(rule.leader(&mut [new, old].into_iter()), Some(expected));
        assert_eq!(rule.leader(&mut std::iter::empty()), None);
    }
    Ok(())
}

/// Counts the traffic of a node for the metrics of the program.
#[derive(Debug, Default)]
struct Traffic(Mutex<Vec<Exchanged>>);

impl Observer for Traffic {
    fn exchanged(&self, exchanged: &Exchanged) {
        self.0.lock().expect("no panic").push(*exchanged);
    }
}

#[tokio::test]
async fn the_requests_of_a_node_are_observed() -> Result {
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let me = identity("ana", listener.local_addr()?)?;
    let url = me.url.clone();
    let ana = Mesh::join(config(Vec::new()), me).await?;
    tokio::spawn(ana.serve(listener));

    // No other program gets this port while the test runs.
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let me = identity("bob", listener.local_addr()?)?;
    let traffic = Arc::new(Traffic::default());
    let transport = HttpTransport::new(Vec::new(), Arc::new(AtomicBool::new(true)));
    transport.set_seeds([url.clone()]);
    let transport = transport.observed_by(traffic.clone());
    let (clock, rng) = (SystemClock::start(), Rng::from_seed(7));
    let (driver, bob) = Driver::new(config(vec![url]), me, transport, clock, rng)?;
    let (events, reported) = mpsc::channel();
    let (views, published) = mpsc::channel();
    let driver = driver
        .on_event(move |event| drop(events.send(event)))
        .on_view(move |view| drop(views.send(view)));
    tokio::spawn(driver.run());
    until("the node joins", || {
        reported
            .try_iter()
            .any(|event| matches!(event, Event::JoinedThrough(_)))
    })
    .await;
    assert!(published.try_iter().is_sorted_by_key(|view| view.version));

    let traffic = traffic.0.lock().expect("no panic");
    let join = traffic.iter().find(|one| one.endpoint == Endpoint::Join);
    let join = join.expect("the node has joined");
    assert!(join.answered && join.sent > 0 && join.received > 0 && !join.took.is_zero());
    bob.shutdown();
    Ok(())
}
