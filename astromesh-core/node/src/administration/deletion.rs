//! Deletes what all nodes keep about a client, or one session. A node that is off learns it when it is back: each node publishes a hash of
//! its [`Tombstones`](astromesh_core::tombstones::Tombstones), and asks for those of a node with another one.

use crate::api::call::{Call, HandlerResult, parse};
use crate::app::App;
use crate::status::usage;
use astromesh_agents::agent_name;
use astromesh_core::api::{
    DataToDelete, DeletionReceipt, DeletionRequest, HOPS_HEADER, NodeDeletion,
};
use astromesh_core::client_name::MachineClients;
use astromesh_core::http::response::{error_response, json};
use astromesh_core::mesh_summary::{by_number, count};
use astromesh_core::session_owner::SessionOwner;
use astromesh_core::tombstones::{DataId, Tombstones};
use astromesh_mesh::Membership;
use astromesh_router::{AskedNodes, NO_ANSWER, json_post};
use astromesh_telemetry::usage::MAX_DAYS;
use hyper::StatusCode;
use maia::view::{Member, Status};
use maia::{Command, Metadata, NodeId};
use percent_encoding::percent_decode_str;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;

/// The log target. Operators' filters name it, so it does not follow the module path.
const LOG: &str = "astromeshd::deletion";

/// The path at which nodes delete data, and tell each other what was deleted.
pub(crate) const PATH: &str = "/v1/mesh/deletion";

/// The key of the hash in the metadata of a node.
const HASH: &str = "deleted";

/// How often this node looks for others with another hash.
const INTERVAL: Duration = Duration::from_secs(1);

/// How long people wait for other nodes. These write to their disks.
const TIMEOUT: Duration = Duration::from_secs(10);

/// The longest answer of a node: all its tombstones.
const MAX_BYTES: usize = 4 * 1_024 * 1_024;

/// Why a node that is off has not deleted anything yet.
const NOT_IN_MESH: &str = "is not in the mesh";

/// `POST /v1/mesh/deletion`: an administrator has data deleted on all nodes, and another node on this one.
pub(crate) async fn delete_data(call: Call<'_>) -> HandlerResult {
    let app = call.app;
    let receipt = if call.headers().contains_key(HOPS_HEADER) {
        delete_for_node(app, parse(&call.read_from_member().await?)?).await
    } else {
        let wanted: DeletionRequest = call.read_from_administrator().await?;
        let missing = || {
            let detail = "expected a client: {\"client\":\"NAME\"}";
            error_response(StatusCode::BAD_REQUEST, detail)
        };
        delete_everywhere(app, wanted.data.ok_or_else(missing)?).await
    };
    Ok(json(StatusCode::OK, &receipt))
}

/// `DELETE /v1/agents/{name}/sessions/{id}`: a client deletes one of its own sessions.
pub(crate) async fn delete_session(call: Call<'_>) -> HandlerResult {
    let (agent, id) = call.name.split_once("/sessions/").unwrap_or_default();
    let (Some(agent), Ok(id)) = (agent_name(agent), percent_decode_str(id).decode_utf8()) else {
        let detail = "the path has no name of an agent, or no session in UTF-8";
        return Err(error_response(StatusCode::BAD_REQUEST, detail));
    };
    let session = DataToDelete::Session {
        agent: agent.to_string(),
        key: SessionOwner::of_run(call.headers()).session_key(&id),
    };
    let receipt = delete_everywhere(call.app, session).await;
    Ok(json(StatusCode::OK, &receipt))
}

async fn delete_everywhere(app: &App, data: DataToDelete) -> DeletionReceipt {
    let known = app.agents.tombstones();
    let mut tombstones = known.next(data.id());
    if let (DataToDelete::Client(client), Some(view)) = (&data, app.view()) {
        // The usage shows what was stored under these names as this client's.
        for name in MachineClients::of(&view).earlier_names(client) {
            tombstones.merge(known.next(DataId::of_client(name)));
        }
    }
    let wanted = DeletionRequest {
        data: Some(data),
        tombstones,
    };
    let (own, others) = tokio::join!(
        delete_here(app, wanted.clone()),
        ask(app, AskedNodes::All, &wanted)
    );
    let mut nodes = vec![own];
    nodes.extend(others.into_iter().map(|(node, answer)| {
        let deletion = answer.map(|receipt| receipt.nodes.into_iter().next().unwrap_or_default());
        let deletion = deletion.unwrap_or_else(without_deletion);
        NodeDeletion { node, ..deletion }
    }));
    nodes.extend(absent(app, &nodes));
    nodes.sort_by_cached_key(|deletion| by_number(&deletion.node));
    DeletionReceipt {
        nodes,
        ..DeletionReceipt::default()
    }
}

fn without_deletion(reason: &str) -> NodeDeletion {
    NodeDeletion {
        trouble: Some(reason.to_owned()),
        pending: matches!(reason, NO_ANSWER | NOT_IN_MESH),
        ..NodeDeletion::default()
    }
}

/// The nodes that have left the mesh, as far as this one remembers them, without those of this name that are back.
fn absent(app: &App, present: &[NodeDeletion]) -> Vec<NodeDeletion> {
    let departed = app.mesh.iter().flat_map(|mesh| mesh.departed_nodes());
    let departed = departed.map(|node| node.name);
    let mut names: BTreeSet<String> = departed.chain(usage::absent_nodes(app, MAX_DAYS)).collect();
    for node in present {
        names.remove(&node.node);
    }
    let absent = names.into_iter().map(|node| NodeDeletion {
        node,
        ..without_deletion(NOT_IN_MESH)
    });
    absent.collect()
}

async fn ask(
    app: &App,
    nodes: AskedNodes<'_>,
    wanted: &DeletionRequest,
) -> Vec<(String, Result<DeletionReceipt, &'static str>)> {
    let request = json_post(PATH, wanted);
    let answers = app.router.ask_nodes(nodes, &request, MAX_BYTES, TIMEOUT);
    answers.await
}

/// Deletes data on this node. A node that only tells what was deleted hears the same of this one.
async fn delete_for_node(app: &App, wanted: DeletionRequest) -> DeletionReceipt {
    let mut tombstones = Tombstones::default();
    if wanted.data.is_none() {
        tombstones = wanted.tombstones.clone().merge(app.agents.tombstones());
    }
    DeletionReceipt {
        nodes: vec![delete_here(app, wanted).await],
        tombstones,
    }
}

async fn delete_here(app: &App, wanted: DeletionRequest) -> NodeDeletion {
    let requests = app.models.usage.delete(wanted.tombstones.clone());
    if requests > 0 {
        usage::save(app).await;
    }
    let batches = match (&app.batches, &wanted.data) {
        (Some(batches), Some(DataToDelete::Client(client))) => batches.delete_all_of(client).await,
        _ => 0,
    };
    let deletion = NodeDeletion {
        node: app.name().to_owned(),
        requests,
        batches: batches as u64,
        ..app.agents.delete(wanted).await
    };
    let NodeDeletion { sessions, runs, .. } = deletion;
    if batches > 0 {
        log::info!(
            target: LOG,
            "deleted on request: {} of prompts",
            count(batches as u64, "list")
        );
    }
    if sessions + runs + requests > 0 {
        // The log does not name whose they were.
        log::info!(
            target: LOG,
            "deleted on request: {}, the logs of {}, and the usage of {}",
            count(sessions, "session"),
            count(runs, "run"),
            count(requests, "request")
        );
    }
    deletion
}

/// Learns from other nodes what was deleted while this one was off or did not reach them. Runs until it is dropped.
pub(crate) async fn follow(app: Arc<App>) {
    // The last process may have ended before it had stored this.
    app.models.usage.delete(app.agents.tombstones());
    let Some(mesh) = &app.mesh else {
        return;
    };
    let (mut published, mut asked) = (String::new(), BTreeSet::new());
    loop {
        let own = app.agents.tombstones().hash();
        if own != published
            && let Ok(metadata) = Metadata::new([(HASH, &*own)])
        {
            mesh.node.tell(Command::UpdateMetadata(metadata));
            published.clone_from(&own);
        }
        let others = others(mesh, &own);
        asked.retain(|other| others.contains(other));
        for other in others.difference(&asked.clone()) {
            if learn(&app, &other.0).await {
                asked.insert(other.clone());
                // The others probably have the same tombstones.
                break;
            }
        }
        sleep(INTERVAL).await;
    }
}

/// The other nodes whose tombstones do not have the hash `own`, each with its hash.
fn others(mesh: &Membership, own: &str) -> BTreeSet<(NodeId, String)> {
    let view = mesh.view();
    let members = view.members.iter();
    let can_answer =
        |member: &&Member| member.confirmed && !member.is_local && member.status == Status::Alive;
    let others = members.filter(can_answer).filter_map(|member| {
        let hash = member.metadata().get(HASH)?;
        (hash != own).then(|| (member.id().clone(), hash.to_owned()))
    });
    others.collect()
}

/// Exchanges tombstones with another node. Returns whether it has answered.
async fn learn(app: &App, id: &NodeId) -> bool {
    let wanted = DeletionRequest {
        tombstones: app.agents.tombstones(),
        ..DeletionRequest::default()
    };
    let answers = ask(app, AskedNodes::One(id), &wanted).await;
    let Some((_, Ok(receipt))) = answers.into_iter().next() else {
        return false;
    };
    let wanted = DeletionRequest {
        tombstones: receipt.tombstones,
        ..DeletionRequest::default()
    };
    delete_here(app, wanted).await;
    true
}
