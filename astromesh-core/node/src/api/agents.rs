//! The handlers for agents: runs, lists, MCP, channels, and the replication of sessions between members.

use crate::api::batches;
use crate::api::call::{Call, HandlerResult};
use crate::api::recorded_request::NotCounted;
use crate::app::App;
use astromesh_agents::{RunReply, agent_name};
use astromesh_core::api::{CLIENT_HEADER, ROUTED_TO_HEADER, ServiceKind};
use astromesh_core::http::response::{Response, json, not_found, unavailable};
use astromesh_models::ECHO;
use astromesh_router::FormerMembers;
use astromesh_telemetry::requests::Recorder;
use hyper::StatusCode;
use std::time::Duration;

/// `POST /v1/agents/{name}/run`
pub(crate) async fn run(call: Call<'_>) -> HandlerResult {
    let (app, request) = (call.app, call.request);
    let (client, origin) = (
        &call.client.header_value,
        app.router.origin(request.headers()),
    );
    // `astromeshctl run` does not know whether a name is an agent or a model, and tries the agent first.
    let program = request.headers().get(CLIENT_HEADER);
    let tries_model_next =
        program.is_some_and(|name| name.as_bytes().starts_with(b"astromeshctl/"));
    let Some(agent) = agent_name(&call.name) else {
        let mut response = not_found(request.uri().path());
        if tries_model_next {
            response.extensions_mut().insert(NotCounted);
        }
        return Err(response);
    };
    let reply = if tries_model_next && is_only_a_model(app, agent.as_str()).await {
        RunReply::Response(app.agents.not_found(agent.as_str()))
    } else {
        app.agents
            .answer_run(client, origin, agent.clone(), request)
            .await
    };
    let mut response = match reply {
        RunReply::Response(response) => response,
        RunReply::Background(run) => {
            if let Some(recorder) = run.extensions().get::<Recorder>() {
                recorder.set_target(ServiceKind::Agent, agent.as_str());
            }
            Box::pin(batches::begin_run(app, &agent, run)).await
        }
    };
    if tries_model_next
        && response.status() == StatusCode::NOT_FOUND
        && !response.headers().contains_key(ROUTED_TO_HEADER)
    {
        Box::pin(refuse_model_for_former_agent(app, agent.as_str())).await?;
        response.extensions_mut().insert(NotCounted);
    }
    Ok(response)
}

/// Returns 503 if a former member had the agent `name`, and a model would answer `astromeshctl run` in its place.
async fn refuse_model_for_former_agent(app: &App, name: &str) -> Result<(), Response> {
    if !is_known_agent(app, name) {
        return Ok(());
    }
    let reasons = app
        .router
        .absences
        .unavailable_nodes(FormerMembers::Remembered, |_, list| {
            list.agents
                .iter()
                .any(|agent| agent.name == name)
                .then_some(None)
        });
    if reasons.is_empty() || !app.models.may_answer(name).await {
        return Ok(());
    }
    let reasons = reasons.join("; ");
    let detail = format!("No available node provides agent {name:?} ({reasons})");
    Err(unavailable(&detail, Duration::from_secs(2)))
}

/// Whether this node is in no mesh, knows a model `name`, and has never known such an agent. Until it has found its mesh, and while
/// a static peer is off, it waits or answers 503 for any agent. That must not keep `astromeshctl run` from the models.
async fn is_only_a_model(app: &App, name: &str) -> bool {
    let has_joined = app.view().is_some_and(|view| view.joined);
    if has_joined && !app.context.is_searching() || name == ECHO {
        return false;
    }
    !is_known_agent(app, name) && Box::pin(app.models.is_listed(name)).await
}

/// Whether this node hosts the agent `name`, or another node has listed it.
fn is_known_agent(app: &App, name: &str) -> bool {
    let others = app.router.inventory.others();
    let peers = others.lists().map(|(_, list, _)| list);
    let hosted = app.agents.hosted.registry().servers();
    let lists = others.removed().chain(peers);
    let mut agents = lists.flat_map(|list| &list.agents).chain(&hosted);
    agents.any(|agent| agent.name == name)
}

/// `GET /v1/agents/{name}`
pub(crate) async fn describe(call: Call<'_>) -> HandlerResult {
    Ok(call.app.agents.answer_one(&call.name, call.headers()).await)
}

/// `GET /v1/agents`
pub(crate) async fn list(call: Call<'_>) -> HandlerResult {
    let list = call.app.agents.list(call.headers()).await;
    Ok(json(StatusCode::OK, &list))
}

/// `POST /mcp`
pub(crate) async fn mcp(call: Call<'_>) -> HandlerResult {
    let client = &call.client.header_value;
    call.app.agents.answer_mcp(client, call.request).await
}

/// `/v1/channels/{name}`: a message from a chat service or a webhook.
pub(crate) async fn channel(call: Call<'_>) -> HandlerResult {
    let agents = &call.app.agents;
    let answer = agents.answer_channel(call.client, &call.name, call.request);
    Ok(answer.await)
}

/// Responds to a member that asks for turns of a session, or sends some.
pub(crate) async fn replicate_session(call: Call<'_>) -> HandlerResult {
    call.check_member()?;
    call.app.agents.answer_session(call.request).await
}
