//! The public state machine, driven by hand, with its messages as HTTP carries them.

use maia::proto::{IncomingRequest, Input, Node, Output, RequestId};
use maia::sim::WALL_AT_START;
use maia::wire::{Endpoint, NODE_ID_HEADER};
use maia::{BuildError, Config, Event, Identity, Instant, Request, Rng, UnixTime};
use std::collections::{BTreeMap, VecDeque};
use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

const PEER: IpAddr = IpAddr::V4(Ipv4Addr::new(10, 0, 0, 9));

fn identity(name: &str, url: &str) -> Identity {
    let (id, name) = (name.parse().expect("an id"), name.parse().expect("a name"));
    Identity::new(id, name, url.parse().expect("a URL"))
}

fn node(name: &str, seeds: &[&str]) -> Node {
    let config = Config::with_seeds(seeds).expect("valid seeds");
    let builder = Node::builder(config, identity(name, &format!("http://{name}:80")));
    let rng = Rng::from_seed(seeds.len() as u64);
    builder
        .build(Instant::START, WALL_AT_START, rng)
        .expect("valid settings")
}

/// An event loop for two nodes.
struct Pair {
    nodes: [Node; 2],
    now: Instant,
    inputs: VecDeque<(usize, Input)>,
    /// The requests that a node has to answer, each with the number that its sender gave it.
    open: BTreeMap<RequestId, (RequestId, Request)>,
    next_id: RequestId,
    /// The outputs that are no messages.
    others: Vec<(usize, Output)>,
}

impl Pair {
    fn start() -> Self {
        let mut pair = Self {
            nodes: [node("ana", &[]), node("bob", &["http://ana:80"])],
            now: Instant::START,
            inputs: VecDeque::new(),
            open: BTreeMap::new(),
            next_id: RequestId::default(),
            others: Vec::new(),
        };
        while pair.now.since_start() < Duration::from_secs(20) {
            let next = usize::from(pair.nodes[1].deadline() < pair.nodes[0].deadline());
            pair.now = pair.now.max(pair.nodes[next].deadline());
            let elapsed = pair.now.since_start().as_millis() as u64;
            let wall = UnixTime::from_unix_millis(WALL_AT_START.unix_millis() + elapsed);
            pair.deliver(next, Input::Tick { wall });
        }
        pair
    }

    /// Handles `input`, and all messages that follow from it.
    fn deliver(&mut self, to: usize, input: Input) {
        self.inputs.push_back((to, input));
        while let Some((here, input)) = self.inputs.pop_front() {
            for output in self.nodes[here].handle(self.now, input) {
                self.carry_out(here, output);
            }
        }
    }

    fn carry_out(&mut self, here: usize, output: Output) {
        let input = match output {
            Output::Send {
                id: sent,
                to,
                request,
            } => {
                let (id, http) = (self.next_id, request.to_http(&to));
                self.next_id = id.next();
                self.open.insert(id, (sent, request));
                let endpoint = Endpoint::at(http.uri().path()).expect("a path of the mesh");
                let request =
                    IncomingRequest::from_http(endpoint, PEER, false, http.headers(), http.body());
                Input::Request { id, request }
            }
            Output::Respond { id, response } => {
                let (id, request) = self
                    .open
                    .remove(&id)
                    .expect("one response for each request");
                let response = Ok(request.read_response(&response.to_http()));
                Input::Response { id, response }
            }
            other => return self.others.push((here, other)),
        };
        self.inputs.push_back((1 - here, input));
    }
}

#[test]
fn two_nodes_form_a_mesh_over_http_messages() {
    let pair = Pair::start();
    for node in &pair.nodes {
        let view = node.view();
        assert!(view.joined && view.members.iter().all(|member| member.verified));
        assert_eq!(view.members.len(), 2);
        assert_eq!(view.leader, "bob".parse().ok());
    }
    assert!(pair.nodes[1].view().lease().is_some());
    assert!(pair.open.is_empty());
}

#[test]
fn a_node_has_left_only_after_the_other_one_has_responded() {
    let mut pair = Pair::start();
    let outputs = pair.nodes[1].handle(pair.now, Input::Leave);
    assert!(!outputs.iter().any(|it| matches!(it, Output::Left)));
    outputs.into_iter().for_each(|it| pair.carry_out(1, it));
    let (to, notification) = pair.inputs.pop_front().expect("a request to ana");
    pair.deliver(to, notification);
    let count =
        |is_it: fn(&(usize, Output)) -> bool| pair.others.iter().filter(|it| is_it(it)).count();
    assert_eq!(count(|it| matches!(it, (1, Output::Left))), 1);
    assert_eq!(
        count(|it| matches!(it, (0, Output::Event(Event::Left(_))))),
        1
    );
}

#[test]
fn an_invalid_request_gets_status_400_from_the_node() {
    let request =
        IncomingRequest::from_http(Endpoint::Join, PEER, false, &Default::default(), b"{");
    let id = RequestId::default();
    let outputs = node("ana", &[]).handle(Instant::START, Input::Request { id, request });
    let [Output::Respond { response, .. }] = &outputs[..] else {
        panic!("expected one response: {outputs:?}");
    };
    assert_eq!(response.to_http().status(), 400);
    assert_eq!(response.to_http().headers()[NODE_ID_HEADER], "ana");
}

#[test]
fn a_build_error_says_which_argument_is_wrong() {
    let build = |config, url, wall| {
        let builder = Node::builder(config, identity("ana", url));
        builder.build(Instant::START, wall, Rng::from_seed(1)).err()
    };
    let no_fanout = Config {
        gossip_fanout: 0,
        ..Config::default()
    };
    let error = build(no_fanout, "http://ana:80", WALL_AT_START);
    assert!(matches!(error, Some(BuildError::Config(_))), "{error:?}");
    let error = build(Config::default(), "http://0.0.0.0:80", WALL_AT_START);
    assert!(matches!(error, Some(BuildError::Identity(_))), "{error:?}");
    let error = build(
        Config::default(),
        "http://ana:80",
        UnixTime::from_unix_millis(1 << 50),
    );
    assert!(matches!(error, Some(BuildError::Clock(_))), "{error:?}");
}
