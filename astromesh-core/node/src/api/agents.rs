//! The handlers for agents: runs, lists, MCP, channels, and the replication of sessions between members.

use crate::api::batches;
use crate::api::call::{Call, HandlerResult};
use astromesh_agents::{RunReply, agent_name};
use astromesh_core::http::response::{json, not_found};
use hyper::StatusCode;

/// `POST /v1/agents/{name}/run`
pub(crate) async fn run(call: Call<'_>) -> HandlerResult {
    let (app, request) = (call.app, call.request);
    let missing = || not_found(request.uri().path());
    let agent = agent_name(&call.name).ok_or_else(missing)?;
    let (client, origin) = (
        &call.client.header_value,
        app.router.origin(request.headers()),
    );
    let run = app
        .agents
        .answer_run(client, origin, agent.clone(), request);
    Ok(match run.await {
        RunReply::Response(response) => response,
        RunReply::Background(run) => Box::pin(batches::begin_run(app, &agent, run)).await,
    })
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
