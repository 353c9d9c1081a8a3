//! Finds another node behind a host name that stands for many, as a headless service of Kubernetes does.
//!
//! The system lists the address of this machine first, and a node cannot always tell its own address from others. So it calls the
//! addresses in random order, until a node with another id responds.

use crate::proto::exchange::Response;
use crate::values::id::NodeId;
use crate::values::rng::Rng;
use std::io;
use std::net::IpAddr;
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::timeout;

/// The most addresses that one search calls. The next search draws others.
const MAX_ADDRESSES: usize = 16;

/// The head start of a call before the next address is called too. Each call keeps its whole timeout, which a slow link needs.
const HEAD_START: Duration = Duration::from_millis(250);

/// A response, with the bytes of its body.
pub(super) type Outcome = io::Result<(Response, u64)>;

/// What is at an address. A search returns the outcome with the greatest one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Finding {
    NoListener,
    ThisNode,
    /// Members may be there, so this node must not take itself for the whole mesh.
    Silence,
    Rejection,
    OtherNode,
}

/// Calls `addresses` until another node than `own` accepts the request.
pub(super) async fn search<F>(
    own: &NodeId,
    addresses: Vec<IpAddr>,
    call: impl Fn(IpAddr) -> F,
) -> Outcome
where
    F: Future<Output = Outcome> + Send + 'static,
{
    let mut addresses = draw(addresses);
    let (mut calls, mut found) = (JoinSet::new(), Vec::new());
    while !addresses.is_empty() || !calls.is_empty() {
        if let Some(address) = addresses.pop() {
            let outcome = call(address);
            calls.spawn(async move { (address, outcome.await) });
        }
        if let Ok(Some(Ok((address, outcome)))) = timeout(HEAD_START, calls.join_next()).await {
            match judge(own, &outcome) {
                Finding::OtherNode => return outcome,
                finding => found.push((finding, address, outcome)),
            }
        }
    }
    // A name such as `localhost` also has an address of the other IP version, which need not work.
    if let Some(&(_, local, _)) = found
        .iter()
        .find(|(finding, ..)| *finding == Finding::ThisNode)
    {
        found.retain(|(_, address, _)| address.is_ipv4() == local.is_ipv4());
    }
    match found
        .into_iter()
        .max_by_key(|(finding, address, _)| (*finding, *address))
    {
        Some((.., outcome)) => outcome,
        None => Err(io::Error::other("its name has no address")),
    }
}

#[expect(
    clippy::disallowed_methods,
    reason = "connections are no part of the state machine"
)]
fn draw(addresses: Vec<IpAddr>) -> Vec<IpAddr> {
    Rng::random().sample(addresses, MAX_ADDRESSES)
}

fn judge(own: &NodeId, outcome: &Outcome) -> Finding {
    match outcome {
        Ok((response, _)) => match Response::answer(Ok(response.clone())) {
            Ok(reply) if reply.from.as_ref() == Some(own) => Finding::ThisNode,
            Ok(_) => Finding::OtherNode,
            Err(_) => Finding::Rejection,
        },
        Err(error) => match error.kind() {
            io::ErrorKind::ConnectionRefused => Finding::NoListener,
            io::ErrorKind::PermissionDenied | io::ErrorKind::InvalidData => Finding::Rejection,
            _ => Finding::Silence,
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::values::config::Config;
    use crate::values::message::{ReceivedReply, Reply};
    use io::ErrorKind::{AddrNotAvailable, ConnectionRefused, PermissionDenied, TimedOut};
    use tokio::time::{Instant, sleep};

    /// An address, the milliseconds until its outcome, and the node that responds there.
    type Place = (&'static str, u64, Result<&'static str, io::ErrorKind>);

    const OWN: Place = ("10.0.0.1", 0, Ok("ana"));

    async fn found_by_ana(places: &[Place]) -> Result<String, io::ErrorKind> {
        let address_of = |place: &Place| place.0.parse().expect("an address");
        let call = |address: IpAddr| {
            let (_, millis, node) = *places
                .iter()
                .find(|it| address_of(it) == address)
                .expect("it is listed");
            async move {
                sleep(Duration::from_millis(millis)).await;
                let reply = ReceivedReply {
                    from: node?.parse().ok(),
                    mesh: Config::default().mesh,
                    reply: Reply::Leave,
                };
                Ok((Response(Ok(reply)), 0))
            }
        };
        let own = "ana".parse().expect("an id");
        let outcome = search(&own, places.iter().map(address_of).collect(), call).await;
        let (response, _) = outcome.map_err(|error| error.kind())?;
        Ok(response
            .0
            .expect("a reply")
            .from
            .expect("a sender")
            .to_string())
    }

    #[tokio::test(start_paused = true)]
    async fn a_node_on_a_slow_link_is_found_among_silent_addresses() {
        let silent = |address| (address, 60_000, Err(TimedOut));
        let places = [
            OWN,
            silent("10.0.0.2"),
            silent("10.0.0.3"),
            ("10.0.0.4", 2_000, Ok("bob")),
        ];
        let start = Instant::now();
        assert_eq!(found_by_ana(&places).await, Ok("bob".into()));
        assert!(start.elapsed() <= Duration::from_millis(2_500));
    }

    #[tokio::test(start_paused = true)]
    async fn a_node_is_alone_only_if_no_other_one_can_be_there() {
        for (address, failure, expected) in [
            ("10.0.0.2", ConnectionRefused, Ok("ana".into())),
            ("::1", AddrNotAvailable, Ok("ana".into())),
            ("10.0.0.2", TimedOut, Err(TimedOut)),
            ("10.0.0.2", PermissionDenied, Err(PermissionDenied)),
        ] {
            assert_eq!(
                found_by_ana(&[OWN, (address, 1_000, Err(failure))]).await,
                expected
            );
        }
    }
}
