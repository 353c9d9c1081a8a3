//! The APIs for models. Chat programs know nothing else, so they find the agents among them: `agent/NAME`.

use crate::api::call::{Call, HandlerResult};
use crate::app::App;
use astromesh_core::api::{AGENT_PREFIX, ModelList, Refusal};
use astromesh_core::http::Body;
use astromesh_core::http::keep_alive::kept_alive;
use astromesh_core::http::response::Response;
use astromesh_core::model_api::ModelApi;
use astromesh_core::text::excerpt;
use astromesh_models::{ApiFormat, ListRequest, ModelCall, ModelsRequest, Sender};
use astromesh_router::RequestOrigin;
use astromesh_telemetry::requests::Recorder;
use hyper::{Request, StatusCode};
use std::collections::BTreeSet;
use std::sync::Arc;

/// Handles a call of a model API, or a request for the list of models.
pub(crate) async fn infer(call: Call<'_>) -> HandlerResult {
    let origin = call.app.router.origin(call.headers());
    let sender = Sender {
        origin,
        address: Some(call.client.header_value.clone()),
        is_local: !origin.is_node() && call.is_local(),
        may_run_agents: call.may_run_agents && origin == RequestOrigin::Client,
        is_background: false,
        may_continue: true,
    };
    serve(call.app, sender, call.request).await
}

/// Handles the calls by which Ollama's clients pull, copy, create and delete models.
pub(crate) async fn manage(call: Call<'_>) -> HandlerResult {
    let is_local = call.is_local();
    call.app.copies.manage(is_local, call.request).await
}

/// Sends a model to the member that asks for it.
pub(crate) async fn layers(call: Call<'_>) -> HandlerResult {
    let is_member = call.client.is_verified();
    call.app.copies.answer_layers(is_member, call.request).await
}

/// `/v2/{path}`: the registry that model servers push to and pull from during a transfer.
pub(crate) async fn registry(call: Call<'_>) -> HandlerResult {
    let copies = &call.app.copies;
    Ok(copies.answer_registry(&call.name, call.request).await)
}

/// Reads a request of `sender`, and has a model or an agent respond. The rare cases are boxed: each request would need room for them.
pub(crate) async fn serve(app: &Arc<App>, sender: Sender, request: Request<Body>) -> HandlerResult {
    let call = match app.models.read(sender, request).await? {
        ModelsRequest::List(wanted) => return Ok(Box::pin(list(app, &wanted)).await),
        ModelsRequest::Call(call) => call,
    };
    if call.request.is_background
        && call.request.api == ModelApi::Responses
        && call.sender.origin == RequestOrigin::Client
        && agent_of(app, &call).is_none()
    {
        return Box::pin(begin_in_background(app, &call)).await;
    }
    if call.request.api.is_ollama()
        && let Some(response) = Box::pin(app.copies.answer_stop(&call)).await
    {
        return Ok(response);
    }
    match agent_of(app, &call) {
        Some(agent) => Box::pin(chat_with_agent(app, agent, call)).await,
        None => Ok(call.respond().await),
    }
}

async fn list(app: &App, wanted: &ListRequest) -> Response {
    if let Some(name) = wanted.model().filter(|_| wanted.is_for_people()) {
        match name.strip_prefix(AGENT_PREFIX) {
            Some(agent) => app.agents.search(agent).await,
            None => app.models.search_by_name(&wanted.sender, &name).await,
        }
    }
    let mut list = app.models.list(wanted).await;
    if wanted.is_for_people() && wanted.sender.may_run_agents {
        add_agents(app, &mut list);
    }
    wanted.response(&list)
}

/// Stores a response that the client comes back for, or refuses it. No model server gets it as it is: no node could find the id that
/// the server would return.
async fn begin_in_background(app: &App, call: &ModelCall) -> HandlerResult {
    let Some(batches) = &app.batches else {
        let format = ApiFormat::of(call.request.api);
        let refusal = format.error(StatusCode::SERVICE_UNAVAILABLE, &app.why_no_batches());
        return Err(app.models.reject(refusal));
    };
    let checked = call.check_model().await;
    checked.map_err(|refusal| app.models.reject(refusal))?;
    let owner = call.client.clone();
    let (is_local, body) = (call.sender.is_local, &call.request.body);
    Ok(batches.begin_response(owner, is_local, body).await)
}

async fn chat_with_agent(app: &App, agent: String, call: Box<ModelCall>) -> HandlerResult {
    if !call.sender.may_run_agents {
        if let Some(recorder) = call.head.extensions.get::<Recorder>() {
            recorder.refuse(Refusal::MissingScope);
        }
        let model = excerpt(&call.request.model);
        let message = format!("{model}: the token does not permit to run agents");
        let format = ApiFormat::of(call.request.api);
        let refusal = format.error(StatusCode::FORBIDDEN, &message);
        return Err(app.models.reject(refusal));
    }
    if call.request.api != ModelApi::ChatCompletions {
        let (model, path) = (&call.request.model, call.head.uri.path());
        let message = format!(
            "{model} is an agent, and agents do not answer at {path}: use Chat Completions (POST /v1/chat/completions), or POST /v1/agents/{agent}/run"
        );
        let refusal = ApiFormat::of(call.request.api).invalid_request("model", &message);
        return Err(app.models.reject(refusal));
    }
    let (agents, keep_alive) = (Arc::clone(&app.agents), call.keep_alive);
    let run = async move {
        let call = *call;
        let body = &call.request.body;
        agents
            .chat(call.sender.address.as_ref(), &agent, call.head, body)
            .await
    };
    Ok(kept_alive(run, keep_alive).await)
}

/// The agent that a client means by the name of a model.
fn agent_of(app: &App, call: &ModelCall) -> Option<String> {
    let name = call.request.model.strip_prefix(AGENT_PREFIX)?;
    // In a chat, the error for an unknown agent suggests a similar name.
    let is_agent = call.request.api == ModelApi::ChatCompletions
        || call.sender.may_run_agents && app.agents.names().contains(name);
    let is_of_client = call.sender.origin == RequestOrigin::Client;
    // An agent never hides a model.
    (is_agent && is_of_client && !call.is_known()).then(|| name.to_owned())
}

fn add_agents(app: &App, list: &mut ModelList) {
    let ids = list.data.iter().map(|model| &model.id);
    let taken: BTreeSet<String> = ids
        .filter(|id| id.starts_with(AGENT_PREFIX))
        .cloned()
        .collect();
    for name in app.agents.names() {
        let id = format!("{AGENT_PREFIX}{name}");
        if !taken.contains(&id) {
            let title = format!("{name} (agent)");
            list.data.push(astromesh_models::model(
                &id,
                None,
                "astromesh",
                Some(&title),
            ));
        }
    }
    list.put_echo_last();
}
