//! The handlers by which gateways reserve slots of this node, and ask what its model servers have cached. Only members may call them:
//! a quote says whether somebody has sent a prompt.

use crate::api::call::{Call, HandlerResult, conflict, parse};
use astromesh_core::api::{SlotGrant, SlotReservation, SlotTarget};
use astromesh_core::http::response::{error_response, json};
use astromesh_router::Router;
use hyper::StatusCode;
use maia::wire::NODE_ID_HEADER;

/// `POST /v1/mesh/reserve`. If the gateway closes the connection, the reservation leaves the queue.
pub(crate) async fn reserve(call: Call<'_>) -> HandlerResult {
    let (app, gateway) = (call.app, Router::sender_id(call.headers()));
    let reservation: SlotReservation = parse(&call.read_from_member().await?)?;
    let queues = || match &reservation.target {
        SlotTarget::Agent(name) => app.agents.slot_queues(&name.parse().ok()?),
        SlotTarget::Model(model) => app.models.slot_queues(model, &reservation.client, false),
    };
    let gateway = gateway.ok_or_else(|| {
        error_response(
            StatusCode::BAD_REQUEST,
            format!("{NODE_ID_HEADER}: expected the id of the sender"),
        )
    })?;
    match app.router.gateway_queue.reserve(&gateway, &reservation, queues).await {
        Some(grant) => Ok(json(StatusCode::OK, &grant)),
        None => Err(conflict(
            "this node takes no such reservation now: it is draining, its queue is full, or none of its servers is ready".to_owned(),
        )),
    }
}

/// `POST /v1/mesh/release`
pub(crate) async fn release(call: Call<'_>) -> HandlerResult {
    let app = call.app;
    let grant: SlotGrant = parse(&call.read_from_member().await?)?;
    grant
        .slots()
        .for_each(|slot| app.router.slots.release(slot));
    Ok(json(StatusCode::OK, &grant))
}

/// `POST /v1/mesh/quote`
pub(crate) async fn quote(call: Call<'_>) -> HandlerResult {
    let app = call.app;
    let request = parse(&call.read_from_member().await?)?;
    Ok(json(StatusCode::OK, &app.models.quote(&request)))
}
