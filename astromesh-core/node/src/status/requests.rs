//! `GET /v1/mesh/requests`: the waiting, running and recent requests of all nodes.

use crate::api::call::{Call, HandlerResult};
use crate::app::App;
use astromesh_core::api::{HOPS_HEADER, MissingNode, RequestFilter, RequestList};
use astromesh_core::http::response::{error_response, json};
use astromesh_core::text::words::by_number;
use astromesh_router::AskedNodes;
use hyper::body::Bytes;
use hyper::{Request, StatusCode};
use std::time::Duration;

/// How long people wait for other nodes.
const TIMEOUT: Duration = Duration::from_secs(3);

/// The longest list of one node.
const MAX_BYTES: usize = 16 * 1_024 * 1_024;

/// Why a caller may not read the records.
pub(crate) fn why_closed(app: &App) -> String {
    let way_out = if app.settings.api.open {
        "give the mesh a key and leave out ASTROMESH_OPEN"
    } else {
        "give the mesh a key"
    };
    format!(
        "this node lets clients in without a token, so only programs on its own machine and other members may see the requests of all clients: use astromeshctl requests there, or {way_out}"
    )
}

/// Answers another node with the requests of this one, and everybody else with those of all.
pub(crate) async fn list(call: Call<'_>) -> HandlerResult {
    if !may_read(&call) {
        return Err(error_response(StatusCode::FORBIDDEN, why_closed(call.app)));
    }
    let filter = RequestFilter::parse(call.request.uri().query().unwrap_or_default());
    let filter = filter.map_err(|detail| error_response(StatusCode::BAD_REQUEST, detail))?;
    let list = match call.headers().contains_key(HOPS_HEADER) {
        true => own(call.app, &filter),
        false => all(call.app, &filter, TIMEOUT).await,
    };
    Ok(json(StatusCode::OK, &list))
}

/// Whether a caller that its route has admitted may read the records. They show who has used what, and which prompts were cached.
pub(crate) fn may_read(call: &Call<'_>) -> bool {
    let (app, client, headers) = (call.app, call.client, call.headers());
    let needs_token = app.settings.requires_key() && !app.settings.api.open;
    // Without a key, the id and the address of a member identify it.
    let is_member = client.is_verified()
        || !app.settings.requires_key() && app.router.is_forwarded(headers, client.ip());
    needs_token || is_member || call.is_local()
}

/// The requests of all nodes. Waits for the others, but at most for `limit`.
pub(crate) async fn all(app: &App, filter: &RequestFilter, limit: Duration) -> RequestList {
    let mut list = own(app, filter);
    // No record has a name that is too long for a URL.
    let Ok(request) =
        Request::get(format!("/v1/mesh/requests?{}", filter.query())).body(Bytes::new())
    else {
        return list;
    };
    for (node, answer) in app
        .router
        .queries
        .ask_nodes::<RequestList>(AskedNodes::All, &request, MAX_BYTES, limit)
        .await
    {
        match answer {
            Ok(other) => list.requests.extend(other.requests),
            Err(reason) => list.missing.push(MissingNode {
                node,
                reason: reason.to_owned(),
            }),
        }
    }
    list.missing
        .sort_by_cached_key(|missing| by_number(&missing.node));
    list.sort_and_cut(filter.limit);
    list
}

fn own(app: &App, filter: &RequestFilter) -> RequestList {
    let mut list = RequestList {
        requests: app.requests.list(app.name(), filter),
        missing: Vec::new(),
    };
    list.sort_and_cut(filter.limit);
    list
}
