//! The APIs for models. Chat programs know nothing else, so they find the agents among them: `agent/NAME`.

use crate::app::App;
use astromesh_batches::is_background;
use astromesh_core::api::ModelList;
use astromesh_core::client_name::ClientName;
use astromesh_core::http::Body;
use astromesh_core::http::keep_alive::kept_alive;
use astromesh_core::http::response::Answer;
use astromesh_core::model_api::ModelApi;
use astromesh_models::{ApiFormat, ModelCall, ModelsRequest, Sender};
use astromesh_router::RequestOrigin;
use hyper::{Request, StatusCode};
use std::sync::Arc;

/// What the names of agents begin with.
const PREFIX: &str = "agent/";

/// Answers a request for models.
pub(crate) async fn answer(app: &Arc<App>, sender: Sender, request: Request<Body>) -> Answer {
    let call = match app.models.read(sender, request).await? {
        ModelsRequest::List(wanted) => {
            let mut list = app.models.list(&wanted).await;
            if wanted.is_for_people() && wanted.sender.may_run_agents {
                add_agents(app, &mut list);
            }
            return Ok(wanted.answer(&list));
        }
        ModelsRequest::Call(call) => *call,
    };
    if call.request.api == ModelApi::Responses
        && call.sender.origin == RequestOrigin::Client
        && let Some(batches) = &app.batches
        && is_background(&call.request.body)
    {
        // A node that has just started may not have the lists of its model servers yet.
        app.models.providers().refresh().await;
        if call.is_known() {
            let owner = ClientName::of_request(&call.head.headers);
            return Ok(batches.begin_response(owner, &call.request.body).await);
        }
    }
    if let Some(response) = app.copies.answer_stop(&call).await {
        return Ok(response);
    }
    let Some(agent) = agent_of(&call) else {
        return Ok(call.answer().await);
    };
    if !call.sender.may_run_agents {
        let model = &call.request.model;
        let message = format!("{model}: the token does not permit to run agents");
        let format = ApiFormat::of(call.request.api);
        let refusal = format.error(StatusCode::FORBIDDEN, &message);
        return Err(app.models.reject(refusal));
    }
    let (agents, keep_alive) = (Arc::clone(&app.agents), call.keep_alive);
    let run = async move {
        let body = &call.request.body;
        agents
            .chat(call.sender.address.as_ref(), &agent, call.head, body)
            .await
    };
    Ok(kept_alive(run, keep_alive).await)
}

/// The agent that a client means by the name of a model.
fn agent_of(call: &ModelCall) -> Option<String> {
    let is_chat = call.request.api == ModelApi::ChatCompletions
        && call.sender.origin == RequestOrigin::Client;
    let name = call.request.model.strip_prefix(PREFIX)?;
    // An agent never hides a model.
    (is_chat && !call.is_known()).then(|| name.to_owned())
}

fn add_agents(app: &App, list: &mut ModelList) {
    for name in app.agents.names() {
        let id = format!("{PREFIX}{name}");
        if !list.data.iter().any(|model| model.id == id) {
            let title = format!("{name} (agent)");
            list.data.push(astromesh_models::model(
                &id,
                None,
                "astromesh",
                Some(&title),
            ));
        }
    }
    list.first_id = list.data.first().map(|model| model.id.clone());
    list.last_id = list.data.last().map(|model| model.id.clone());
}
