//! The routes for messages between nodes, `/v1/mesh/…`. Each request is passed to the protocol library, which makes the
//! response.

use crate::api::call::{Call, HandlerResult, refuse_proxied};
use crate::app::App;
use crate::joining::leave_and_join;
use astromesh_core::api::Done;
use astromesh_core::http::body_limit::Longest;
use astromesh_core::http::response::{
    Response, json, mesh_off, not_found, unavailable, wrong_method,
};
use astromesh_core::http::{Body, full};
use astromesh_mesh::{Membership, Phase};
use astromesh_server::ClientAddr;
use hyper::body::{Body as _, Bytes};
use hyper::{Request, StatusCode};
use maia::wire::{Endpoint, Peer};
use serde::Deserialize;
use std::sync::Arc;
use std::time::Duration;

/// Responds to a request below `/v1/mesh/`.
pub(crate) async fn receive(call: Call<'_>) -> HandlerResult {
    let (app, client, request) = (call.app, call.client, call.request);
    let path = request.uri().path();
    let endpoint = Endpoint::at(path).ok_or_else(|| not_found(path))?;
    if let Some(error) = wrong_method(request.method(), endpoint.method()) {
        return Err(error);
    }
    let mesh = app.mesh.as_ref().ok_or_else(mesh_off)?;
    let path = endpoint.path();
    let received = request.body().size_hint().lower();
    let answer = enabled(app, mesh, client, endpoint, request).await;
    let answer = answer.unwrap_or_else(|refusal| refusal);
    let (sent, taken) = (
        answer.body().size_hint().lower(),
        answer.status().is_success(),
    );
    app.context
        .metrics
        .count_gossip_request(endpoint, received + sent, taken);
    if !answer.status().is_success() {
        app.context.outcomes.count("mesh_refused");
    }
    let is_expected = match answer.status() {
        // The node itself reports another mesh, with both names.
        StatusCode::MISDIRECTED_REQUEST => true,
        // Other nodes call until they know that this one has left.
        StatusCode::CONFLICT => app.context.lifecycle.phase() != Phase::Running,
        status => status.is_success(),
    };
    if !is_expected {
        let what = format!(
            "sent a request to {path} that was rejected: {}",
            answer.status()
        );
        app.server.rejections.log(client.ip(), &what);
    }
    Ok(answer)
}

/// Responds to a request on a node with a mesh.
async fn enabled(
    app: &Arc<App>,
    mesh: &Membership,
    client: &ClientAddr,
    endpoint: Endpoint,
    request: Request<Body>,
) -> HandlerResult {
    let is_local = app.is_local(client, &request);
    let is_administrator = app.is_administrator(client, request.headers());
    let (head, body) = request.into_parts();
    let body = read(app, endpoint, body).await?;
    // The permit is taken after the body has arrived, so that slow clients do not block others.
    let permit = || app.gossip_requests.try_acquire();
    let Ok(_permit) = is_costly(endpoint).then(permit).transpose() else {
        return Err(busy(app));
    };
    let _turn = match is_large(endpoint) {
        true => app.member_lists.acquire().await.ok(),
        false => None,
    };
    let is_own = is_about_this_node(app, endpoint, &body);
    if is_own {
        refuse_proxied(&head.headers)?;
    }
    if !is_local && !is_own {
        note_address(mesh, client, endpoint);
    }
    let node = &mesh.node;
    let peer = Peer {
        address: client.ip(),
        // Clients with a token may read the state.
        is_verified: client.is_verified() || endpoint == Endpoint::State,
    };
    let asked = node.answer_http(endpoint, peer, is_administrator, &head.headers, &body);
    let written = |response: hyper::Response<Vec<u8>>| response.map(full);
    let answer = match endpoint {
        Endpoint::Leave if is_own && is_administrator => {
            let left = leave_and_join::leave_for_good(app).await;
            left.map(|()| json(StatusCode::OK, &Done::default()))
        }
        Endpoint::Join if is_own && is_administrator => {
            leave_and_join::rejoin(app, asked).await.map(written)
        }
        _ => asked.await.map(written),
    };
    if answer.as_ref().is_some_and(|it| it.status().is_success()) {
        mesh.check_caller_address(client.ip(), &head.headers, &body);
    }
    answer.ok_or_else(|| unavailable("this node is stopping", Duration::from_secs(1)))
}

/// Whether a request asks this node itself to leave, or to join again.
fn is_about_this_node(app: &App, endpoint: Endpoint, body: &[u8]) -> bool {
    #[derive(Deserialize)]
    struct MemberRequest {
        node_id: String,
    }
    if !matches!(endpoint, Endpoint::Leave | Endpoint::Join) {
        return false;
    }
    let subject = serde_json::from_slice::<MemberRequest>(body);
    subject.is_ok_and(|MemberRequest { node_id }| {
        node_id == "self" || endpoint == Endpoint::Leave && node_id == app.context.node.id.as_str()
    })
}

fn busy(app: &App) -> Response {
    app.server.rejections.counters.count("concurrent_gossip");
    let most = app.settings.limits.concurrent_gossip;
    let detail = format!("{most} gossip requests are in progress (limits.concurrent_gossip)");
    unavailable(detail, Duration::from_secs(1))
}

/// Whether the size of the response depends on the size of the mesh.
fn is_costly(endpoint: Endpoint) -> bool {
    is_large(endpoint) || matches!(endpoint, Endpoint::Join | Endpoint::Exchange)
}

/// Whether the request contains a full member list.
fn is_large(endpoint: Endpoint) -> bool {
    matches!(endpoint, Endpoint::Gossip | Endpoint::Reconcile)
}

/// Reads the body of a request.
async fn read(app: &App, endpoint: Endpoint, body: Body) -> Result<Bytes, Response> {
    let limits = &app.settings.limits;
    let (bytes, limit) = if is_large(endpoint) {
        (limits.gossip_body_bytes, "gossip_body_bytes")
    } else {
        (limits.body_bytes, "body_bytes")
    };
    let longest = Longest { bytes, limit };
    app.context
        .bodies
        .read(body, longest, limits.body_timeout)
        .await
}

/// Records the address at which another host reached this node. The node advertises it if it had to guess its address.
fn note_address(mesh: &Membership, client: &ClientAddr, endpoint: Endpoint) {
    if matches!(
        endpoint,
        Endpoint::State | Endpoint::Leave | Endpoint::Election
    ) {
        return;
    }
    mesh.reached_at(client.local.ip());
}
