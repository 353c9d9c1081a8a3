//! Members that a node meets on a direct cable.

use maia::message::{Caller, MeshRequest, ReceivedReply, RequestError};
use maia::node::{Input, Node, Output, RequestId};
use maia::{Config, Identity, Instant, Rng, UnixTime, Url};

const WALL: UnixTime = UnixTime::from_unix_millis(1_767_225_600_000);

/// The advertised addresses lead through a router. On the cable, both machines have others.
const ANA: [&str; 2] = ["http://192.168.1.20:8000", "http://169.254.15.141:8000"];
const BOB: [&str; 2] = ["http://192.168.1.21:8000", "http://169.254.120.1:8000"];

fn node(name: &str, url: &str, seeds: &[&str], requires_key: bool) -> Node {
    let config = Config {
        requires_key,
        ..Config::with_seeds(seeds).expect("valid URLs")
    };
    let (id, label) = (name.parse().expect("an id"), name.parse().expect("a name"));
    let me = Identity::new(id, label, url.parse().expect("a URL"));
    Node::new(config, me, Instant::START, WALL, Rng::from_seed(7)).expect("valid settings")
}

/// The requests of a node at its next deadline.
fn next_requests(node: &mut Node) -> Vec<(RequestId, Url, MeshRequest)> {
    requests(node.handle(node.deadline(), Input::Tick { wall: WALL }))
}

fn requests(outputs: Vec<Output>) -> Vec<(RequestId, Url, MeshRequest)> {
    let requests = outputs.into_iter().filter_map(|output| match output {
        Output::Send {
            exchange,
            to,
            request,
            ..
        } => Some((exchange, to, request)),
        _ => None,
    });
    requests.collect()
}

/// Sends a request of `from` to `to` over the cable. Returns the outputs of `to`.
fn send(from: &Node, address: &str, to: &mut Node, request: MeshRequest) -> Vec<Output> {
    let address: Url = address.parse().expect("a URL");
    let maia::Host::Ip(address) = address.host() else {
        panic!("{address} has no address");
    };
    let caller = Caller {
        id: Some(from.id().clone()),
        address: Some(*address),
        is_verified: true,
        ..Caller::default()
    };
    let call = RequestId::default();
    let receive = Input::Receive {
        call,
        caller,
        request,
    };
    to.handle(to.deadline(), receive)
}

/// Bob joins over the cable. Returns ana's probe of him.
fn join_over_cable(requires_key: bool) -> (Node, Node, (RequestId, Url, MeshRequest)) {
    let mut ana = node("ana", ANA[0], &[], requires_key);
    let mut bob = node("bob", BOB[0], &[ANA[1]], requires_key);
    let (_, to, join) = next_requests(&mut bob).remove(0);
    assert_eq!(to.as_str(), ANA[1]);
    let probe = requests(send(&bob, BOB[1], &mut ana, join)).remove(0);
    (ana, bob, probe)
}

#[test]
fn a_member_is_called_where_it_was_met_until_that_fails() {
    let (mut ana, mut bob, (exchange, to, probe)) = join_over_cable(true);
    assert_eq!(to.as_str(), BOB[1]);
    let replies = send(&ana, ANA[1], &mut bob, probe);
    let reply = replies.into_iter().find_map(|output| match output {
        Output::Reply { reply, .. } => Some(reply),
        _ => None,
    });
    let answer = Ok(ReceivedReply {
        from: Some(bob.id().clone()),
        mesh: Default::default(),
        reply: reply.expect("an answer"),
    });
    drop(ana.handle(ana.deadline(), Input::Answer { exchange, answer }));
    let seen = ana.view().member(bob.id()).expect("a member").clone();
    assert!(seen.verified);
    assert_eq!(
        (seen.url().as_str(), seen.advertised_url().as_str()),
        (BOB[1], BOB[0])
    );

    // The cable is pulled out, and then the router is switched off.
    let mut failures = 0;
    while failures < 6 {
        // The address changes after every second failure. Calls that begin together have the same one.
        let expected = [BOB[1], BOB[0]][failures / 2 % 2];
        for (exchange, to, request) in next_requests(&mut ana) {
            assert_eq!(to.as_str(), expected, "after {failures} failures");
            // A request for a vote goes with the gossip of a round, and their failures count as one.
            failures += usize::from(!matches!(request, MeshRequest::Vote { .. }));
            let answer = Err(RequestError::TimedOut);
            drop(ana.handle(ana.deadline(), Input::Answer { exchange, answer }));
        }
    }
}

#[test]
fn without_a_key_no_member_is_called_on_a_cable() {
    let (_, _, (_, to, _)) = join_over_cable(false);
    assert_eq!(to.as_str(), BOB[0]);
}
