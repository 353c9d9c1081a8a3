//! Lists of prompts: OpenAI's files and batches, and what nodes exchange of them.

use crate::api::call::{Call, FromNonMember, HandlerResult};
use crate::api::models;
use crate::app::App;
use astromesh_batches::{BackgroundRun, Batches, RunOptions, RunRequest};
use astromesh_core::api::BatchStatus;
use astromesh_core::http::response::{Response, common_error, error_response, json};
use astromesh_core::identity::client_name::ClientName;
use astromesh_mesh::NodeContext;
use astromesh_models::{Models, Sender};
use astromesh_router::RequestOrigin;
use astromesh_router::Router;
use hyper::body::Bytes;
use hyper::header::HeaderValue;
use hyper::{Request, StatusCode};
use maia::Label;
use maia::key::MachineId;
use maia::store::Disk;
use serde_json::json;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep};

/// How often a background run checks that its client is not revoked.
const REVOCATION_INTERVAL: Duration = Duration::from_millis(500);

/// Opens the lists of this machine. `None` if it has no folder for them.
pub(crate) async fn open(
    machine: MachineId,
    context: Arc<NodeContext>,
    router: Arc<Router>,
    models: Arc<Models>,
) -> Option<Arc<Batches>> {
    let opened = spawn_blocking(move || {
        let folder = context.folder.path().filter(|it| it.is_dir())?.to_owned();
        let batches = Batches::open(Disk::default(), &folder, machine, context, router, models);
        Some(Arc::new(batches))
    });
    opened.await.ok().flatten()
}

/// Runs a request of a batch with the rights of its client. If its client is revoked, the rest of the batch fails, and
/// the run of an agent ends.
pub(crate) fn runner(app: &Arc<App>) -> RunRequest {
    let app = Arc::clone(app);
    Arc::new(move |mut request| {
        let app = Arc::clone(&app);
        Box::pin(async move {
            let owner = ClientName::of_request(request.headers());
            let token = owner.as_str().split('/').next().unwrap_or_default();
            if app.access.is_revoked(token) {
                let detail = format!("the tokens of the client {token} are revoked");
                return common_error(StatusCode::FORBIDDEN, &detail);
            }
            if let Some(run) = request.extensions_mut().remove::<BackgroundRun>() {
                let Ok(agent) = Label::new(&run.agent) else {
                    // Another node has sent the list.
                    let detail = format!("{:?} is no name of an agent", run.agent);
                    return error_response(StatusCode::BAD_REQUEST, detail);
                };
                let (agents, id, may_have_begun) = (&app.agents, &run.id, run.may_have_begun);
                return tokio::select! {
                    biased;
                    response = agents.run_in_background(&agent, id, may_have_begun, request) => response,
                    response = wait_for_revocation(&app, token) => response,
                };
            }
            let options: RunOptions = request.extensions_mut().remove().unwrap_or_default();
            let sender = Sender {
                origin: RequestOrigin::Client,
                address: Some(HeaderValue::from_static("127.0.0.1")),
                is_local: options.is_local,
                may_run_agents: false,
                is_background: true,
                may_continue: options.has_reader,
            };
            let answer = models::serve(&app, sender, request).await;
            answer.unwrap_or_else(|refusal| refusal)
        })
    })
}

/// Waits until `client` is revoked, and returns the result of the run that this ends.
async fn wait_for_revocation(app: &App, client: &str) -> Response {
    while !app.access.is_revoked(client) {
        sleep(REVOCATION_INTERVAL).await;
    }
    let detail =
        format!("the run was stopped, because the tokens of the client {client} are revoked");
    json(
        StatusCode::FORBIDDEN,
        &json!({"detail": detail, "may_have_acted": true}),
    )
}

/// Begins a run of an agent whose client comes back for the answer.
pub(crate) async fn begin_run(app: &Arc<App>, agent: &Label, request: Request<Bytes>) -> Response {
    match &app.batches {
        Some(batches) => {
            let (head, body) = request.into_parts();
            batches.begin_run(agent, &head.headers, &body).await
        }
        None => error_response(StatusCode::SERVICE_UNAVAILABLE, app.why_no_batches()),
    }
}

/// Answers `/v1/files` and `/v1/batches`, and what is below.
pub(crate) async fn files_and_batches(call: Call<'_>) -> HandlerResult {
    let missing = || common_error(StatusCode::SERVICE_UNAVAILABLE, &call.app.why_no_batches());
    let batches = call.app.batches.as_ref().ok_or_else(missing)?;
    // A non-member may not name its client, so the owner check would fail and give a false 404.
    if call.request.extensions().get::<FromNonMember>().is_some() {
        let detail = "the node that has forwarded this request is not in the member list of this one: ask again";
        return Err(common_error(StatusCode::SERVICE_UNAVAILABLE, detail));
    }
    let is_node = call.app.router.origin(call.headers()).is_node();
    let is_local = !is_node && call.is_local();
    let run = runner(call.app);
    Ok(batches.answer(call.request, is_local, run).await)
}

/// The lists that are not finished, for people. Slow nodes are left out.
pub(crate) async fn running(app: &App) -> Vec<BatchStatus> {
    match &app.batches {
        Some(batches) => batches.running(Duration::from_millis(500)).await,
        None => Vec::new(),
    }
}

/// Hands the batches of a node that is draining over to other machines, within `limit`. Returns what is left of that time.
pub(crate) async fn hand_over(app: &App, limit: Duration) -> Duration {
    let start = Instant::now();
    if let Some(batches) = &app.batches {
        batches.hand_over(limit).await;
    }
    limit.saturating_sub(start.elapsed())
}

/// Waits for a slow member while this node has the only copy of a batch, but not beyond `deadline`.
pub(crate) async fn wait_for_last_copies(app: &App, deadline: Instant) {
    if let Some(batches) = &app.batches {
        batches.wait_for_last_copies(deadline).await;
    }
}

/// Refuses new batches on a node that is about to leave, and waits at most for `limit` until the last ones have their replicas.
pub(crate) async fn close(app: &App, limit: Duration) {
    if let Some(batches) = &app.batches {
        batches.close(limit).await;
    }
}

/// Answers another node.
pub(crate) async fn receive_from_member(call: Call<'_>) -> HandlerResult {
    let batches = call.app.batches.as_ref();
    let body = call.read_from_member().await?;
    let missing = || common_error(StatusCode::NOT_FOUND, "this node has no batches");
    Ok(batches.ok_or_else(missing)?.answer_node(body).await)
}

#[cfg(test)]
mod tests;
