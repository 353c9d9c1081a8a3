//! The state of this node: liveness for supervisors, readiness for load balancers, and the status for operators.

use crate::administration::revocation;
use crate::api::batches;
use crate::api::call::{Call, HandlerResult};
use crate::app::App;
use crate::status::servers::{self, LIST_TIMEOUT};
use crate::status::{services, warnings};
use astromesh_core::api::{
    CLIENT_HEADER, Condition, HealthReport, MeshHealth, MeshStatus, NodeServers, NodeStatus,
    PeerStatus, Readiness, RequestStatus, SeedState, SeedStatus, SystemStatus, single_copies,
};
use astromesh_core::config::settings::{Service, StaticPeer};
use astromesh_core::http::response::common_error;
use astromesh_core::http::response::json;
use astromesh_core::report::health::summarize;
use astromesh_core::report::mesh_summary::{all_problems, left_hint, unable_to_store};
use astromesh_mesh::events::unix_seconds;
use astromesh_mesh::{Membership, Phase};
use astromesh_models::Providers;
use astromesh_router::Need;
use hyper::StatusCode;
use maia::Url;
use maia::view::{Member, Status, View};
use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// The version of this daemon.
pub(crate) const VERSION: &str = env!("CARGO_PKG_VERSION");

/// A node whose seeds are all silent is ready after this time.
const ALONE_AFTER: Duration = Duration::from_secs(5);

/// `GET /healthz`
pub(crate) async fn health(call: Call<'_>) -> HandlerResult {
    let health = HealthReport {
        status: "healthy".to_owned(),
        version: VERSION.to_owned(),
        uptime_seconds: call.app.context.lifecycle.uptime().as_secs_f64(),
    };
    Ok(json(StatusCode::OK, &health))
}

/// `GET /health`, which programs for llama.cpp and vLLM call before their first request.
pub(crate) async fn as_model_server(call: Call<'_>) -> HandlerResult {
    if !is_ready(call.app) {
        return Err(common_error(
            StatusCode::SERVICE_UNAVAILABLE,
            "this node accepts no requests now: see /readyz",
        ));
    }
    Ok(json(StatusCode::OK, &serde_json::json!({"status": "ok"})))
}

/// Whether this node accepts traffic.
pub(crate) fn is_ready(app: &App) -> bool {
    readiness(app).ready
}

/// `GET /readyz`
pub(crate) async fn ready(call: Call<'_>) -> HandlerResult {
    // Our own programs ask, too.
    if !call.headers().contains_key(CLIENT_HEADER) {
        call.app.context.lifecycle.record_check();
    }
    let readiness = readiness(call.app);
    let status = if readiness.ready {
        StatusCode::OK
    } else {
        StatusCode::SERVICE_UNAVAILABLE
    };
    Ok(json(status, &readiness))
}

fn readiness(app: &App) -> Readiness {
    let phase = app.context.lifecycle.phase();
    let view = app.view();
    let has_left = phase == Phase::Left || view.as_ref().is_some_and(|view| view.left);
    let seeds = |view: &View| app.mesh.as_ref().map(|mesh| mesh.seeds.status(&view.seeds));
    let seeds = view.as_deref().and_then(seeds).unwrap_or_default();
    let has_been_reached = |view: &View| {
        let mesh = app.mesh.as_ref();
        mesh.is_none_or(|mesh| mesh.has_been_reached(view))
    };
    // Otherwise the last of several machines would never be ready after a restart.
    let is_alone = |view: &View| {
        let is_alone = app.mesh.as_ref().is_some_and(|mesh| mesh.is_alone(view));
        is_alone && app.context.lifecycle.uptime() >= ALONE_AFTER
    };
    // A slow link can take longer for this than requests wait. A node that already has clients keeps them.
    let is_learning = |view: &View| {
        !app.has_been_ready.load(Ordering::Relaxed) && revocation::is_learning(app, view)
    };
    let problem = |view: &View| app.mesh.as_ref()?.address_problem(view);
    let is_isolated = !has_left && view.as_deref().is_some_and(|view| is_isolated(app, view));
    let mesh = match view.as_deref() {
        Some(view) if !has_left && problem(view).is_some() => Condition {
            name: "mesh".to_owned(),
            ok: false,
            detail: problem(view).unwrap_or_default(),
        },
        _ if is_isolated => Condition {
            name: "mesh".to_owned(),
            ok: false,
            detail: "all other members are dead, and this node has no agent or model itself: check its network, start a member, or remove the dead ones with astromeshctl mesh forget".to_owned(),
        },
        Some(view) if view.joined && !has_left && !has_been_reached(view) => Condition {
            name: "mesh".to_owned(),
            ok: false,
            detail: match view.is_unreached() {
                true => format!(
                    "joined, but no other node has reached this one at {}: open its TCP port there, or set ASTROMESH_ADVERTISE",
                    app.url()
                ),
                false => format!("joined; no other node has called {} yet", app.url()),
            },
        },
        Some(view) if !has_left && is_learning(view) => Condition {
            name: "mesh".to_owned(),
            ok: false,
            detail: "learning from a member which clients are revoked".to_owned(),
        },
        Some(view) if is_alone(view) => Condition {
            name: "mesh".to_owned(),
            ok: true,
            detail: format!("alone; {}", joining(&seeds)),
        },
        view => mesh_condition(view, &seeds, has_left, &app.url()),
    };
    let traffic = Condition {
        name: "traffic".to_owned(),
        ok: phase == Phase::Running && !has_left,
        detail: match phase {
            _ if has_left => "takes no requests",
            Phase::Running => "takes requests",
            _ => "finishes requests in flight and accepts no new ones",
        }
        .to_owned(),
    };
    let status = match phase {
        _ if has_left => "left",
        Phase::Draining => "draining",
        _ if is_isolated => "isolated",
        _ if !mesh.ok => "joining",
        _ => "ready",
    };
    let ready = mesh.ok && traffic.ok;
    app.has_been_ready.fetch_or(ready, Ordering::Relaxed);
    Readiness {
        ready,
        status: status.to_owned(),
        conditions: vec![mesh, traffic],
    }
}

/// Whether this node could only refuse requests. Its quick errors would draw the clients of a load balancer from the other gateways.
fn is_isolated(app: &App, view: &View) -> bool {
    let has_lost_all = app
        .mesh
        .as_ref()
        .is_some_and(|mesh| mesh.has_lost_all_members(view));
    has_lost_all
        && app.agents.hosted.registry().names().is_empty()
        && app.models.providers_here().servers().is_empty()
}

fn mesh_condition(
    view: Option<&View>,
    seeds: &[SeedStatus],
    has_left: bool,
    url: &Url,
) -> Condition {
    let (ok, detail) = match view {
        None => (true, "off: this node has no mesh".to_owned()),
        Some(_) if has_left => (false, left_hint("this node", url.as_str())),
        Some(view) if view.joined => (true, format!("joined: {} members", living(view))),
        Some(_) => (false, joining(seeds)),
    };
    Condition {
        name: "mesh".to_owned(),
        ok,
        detail,
    }
}

fn living(view: &View) -> usize {
    let lives = |seen: &&Member| {
        (seen.confirmed || seen.is_local) && matches!(seen.status, Status::Alive | Status::Suspect)
    };
    view.members.iter().filter(lives).count()
}

/// Describes the state of each seed.
fn joining(seeds: &[SeedStatus]) -> String {
    let each = seeds.iter().map(|seed| match (&seed.reason, &seed.status) {
        (Some(why), _) => format!("seed {} fails: {why}", seed.url),
        (None, SeedState::Joined) => format!("seed {} answered", seed.url),
        (None, SeedState::Itself) => format!("seed {} is this node", seed.url),
        (None, _) => format!("connecting to seed {}", seed.url),
    });
    match each.collect::<Vec<_>>() {
        none if none.is_empty() => "starting to join".to_owned(),
        each => format!("trying to join: {}", each.join("; ")),
    }
}

/// `GET /v1/system/status`, with `?recent` also the queues and the requests in flight of the members.
pub(crate) async fn status(call: Call<'_>) -> HandlerResult {
    let app = call.app;
    let providers = app.models.providers_for(call.is_local());
    // The load costs a request to each member, and `doctor` asks every member for its status.
    let has_load = wants_recent(call.request.uri().query());
    let nodes = if has_load {
        servers::all(app, &providers, LIST_TIMEOUT).await
    } else {
        app.router.queries.request_servers(Need::Health);
        app.router.inventory.wait(LIST_TIMEOUT).await;
        servers::known(app, &providers)
    };
    let (mut status, _) = system_status(app, &providers, &nodes);
    if has_load && let Some(mesh) = &mut status.mesh {
        servers::add_load(app, mesh, &nodes);
    }
    status.batches = batches::running(app).await;
    Ok(json(StatusCode::OK, &status))
}

/// Generated clients cannot send a parameter without a value, so `recent=true` counts too.
fn wants_recent(query: Option<&str>) -> bool {
    form_urlencoded::parse(query.unwrap_or_default().as_bytes())
        .any(|(name, value)| name == "recent" && matches!(&*value, "" | "true"))
}

/// This node with the model servers that the client may use, the mesh as it sees it, and all problems. Also returns the health behind these.
/// `nodes` are the lists of all nodes.
pub(crate) fn system_status(
    app: &App,
    providers: &Providers,
    nodes: &[NodeServers],
) -> (SystemStatus, MeshHealth) {
    let (mesh, health) = match &app.mesh {
        Some(mesh) => {
            let (mesh, health) = mesh_with_health(app, mesh, nodes.to_vec());
            (Some(mesh), health)
        }
        None => (None, services::assess(app, nodes.to_vec(), None)),
    };
    let running = app.context.local_load.from_here();
    let status = SystemStatus {
        node: node(app),
        requests: RequestStatus {
            active: running,
            forwarded: app.context.loads.total().saturating_sub(running),
            total: outcomes(app),
            turned_away: app.server.rejections.counters.snapshot(),
        },
        problems: all_problems(mesh.as_ref(), &health.services, nodes),
        mesh,
        peers: app.settings.peers.iter().map(peer).collect(),
        providers: providers.status(),
        batches: Vec::new(),
    };
    (status, health)
}

/// The finished requests by outcome.
pub(crate) fn outcomes(app: &App) -> BTreeMap<String, u64> {
    let mut outcomes = app.context.outcomes.snapshot();
    // Prometheus does not see an increase if a series starts with 1.
    outcomes.insert("lost".to_owned(), app.models.continued.lost_total());
    outcomes
}

pub(crate) fn node(app: &App) -> NodeStatus {
    let services = app.settings.services.iter();
    let agents = app.agents.hosted.registry();
    NodeStatus {
        name: app.name().to_owned(),
        role: app.settings.role.to_string(),
        url: app.url().to_string(),
        version: VERSION.to_owned(),
        uptime_seconds: app.context.lifecycle.uptime().as_secs_f64(),
        services: services.map(ToString::to_string).collect(),
        agents: agents.names().iter().map(ToString::to_string).collect(),
        withheld: agents.unavailable(),
        rejected_files: app.agents.rejected_files(),
        settings_source: Some(app.settings.origin.absolute().to_string()),
        settings_generated: app.settings.is_generated,
        settings_note: app.settings.hidden_file_note.clone(),
        loopback_note: app.settings.loopback_note(),
        agents_dir: (app.settings.agents_dir.as_ref()).map(|dir| dir.display().to_string()),
        sessions: app.agents.hosted.session_status(),
        time: Some(unix_seconds()),
        warnings: warnings::all(app),
        needs_restart: app.needs_restart.load().to_vec(),
        certificate_ends: app.server.certificate_ends(),
        outdated_tokens: app.access.outdated_tokens(),
    }
}

fn peer(peer: &StaticPeer) -> PeerStatus {
    let services = peer.services.iter();
    PeerStatus {
        name: peer.name.to_string(),
        url: peer.url.to_string(),
        services: match peer.services.len() == Service::ALL.len() {
            true => Vec::new(),
            false => services.map(ToString::to_string).collect(),
        },
    }
}

/// The mesh as this node sees it. `providers` are those of this node that the client may use.
pub(crate) fn mesh_status(app: &App, mesh: &Membership, providers: &Providers) -> MeshStatus {
    mesh_with_health(app, mesh, servers::known(app, providers)).0
}

fn mesh_with_health(
    app: &App,
    mesh: &Membership,
    nodes: Vec<NodeServers>,
) -> (MeshStatus, MeshHealth) {
    let mut status = services::members(app, mesh);
    let removal = app.settings.removal().map(str::to_owned);
    status.problem = status.problem.or(removal);
    status.continued = app.models.continued.recent();
    status.lost = app.models.continued.lost();
    status.single_copies = single_copies(nodes.iter());
    status.cannot_store = unable_to_store(&status, &nodes);
    let health = services::assess(app, nodes, Some(&status));
    status.health = Some(summarize(&health));
    if let Some(batches) = &app.batches {
        status.batch_replicas = batches.replicas();
    }
    (status, health)
}
