//! The paths and headers that other nodes, proxies and the servers of programs rely on.

use maia::wire::{Endpoint, MESH_HEADER, NODE_ID_HEADER, Peer, RECIPIENT_HEADER};
use std::net::Ipv4Addr;

#[test]
fn the_endpoints_stay() {
    let endpoints = [
        Endpoint::State,
        Endpoint::Join,
        Endpoint::Gossip,
        Endpoint::Exchange,
        Endpoint::Reconcile,
        Endpoint::Heartbeat,
        Endpoint::Leave,
        Endpoint::Election,
    ];
    for endpoint in endpoints {
        let (method, path) = match endpoint {
            Endpoint::State => ("GET", "/v1/mesh/state"),
            Endpoint::Join => ("POST", "/v1/mesh/join"),
            Endpoint::Gossip => ("POST", "/v1/mesh/gossip"),
            Endpoint::Exchange => ("POST", "/v1/mesh/exchange"),
            Endpoint::Reconcile => ("POST", "/v1/mesh/reconcile"),
            Endpoint::Heartbeat => ("POST", "/v1/mesh/heartbeat"),
            Endpoint::Leave => ("POST", "/v1/mesh/leave"),
            Endpoint::Election => ("POST", "/v1/mesh/election"),
        };
        assert_eq!((endpoint.method(), endpoint.path()), (method, path));
        assert_eq!(Endpoint::at(path), Some(endpoint));
    }
    assert_eq!(Endpoint::at("/v1/agents"), None);
    // Proxies and servers of programs refer to these names.
    let headers = [NODE_ID_HEADER, MESH_HEADER, RECIPIENT_HEADER];
    let names = [
        "x-astromesh-node-id",
        "sec-astromesh-mesh",
        "x-astromesh-recipient",
    ];
    assert_eq!(headers, names);
    let client = Peer {
        address: Ipv4Addr::LOCALHOST.into(),
        is_verified: false,
    };
    assert_eq!(Peer::from(client.address), client);
}
