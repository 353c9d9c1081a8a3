//! `POST /v1/mesh/begin`: a running node that nobody has configured gets a mesh, as `--invite` and `--join` make one. It starts again as a
//! member, also if it is a service. A container counts as configured, by the file that its entrypoint writes.

use crate::Daemon;
use crate::api::call::{Call, HandlerResult, conflict};
use crate::app::App;
use astromesh_core::api::{BeginAnswer, BeginRequest};
use astromesh_core::config::settings::{Flags, MeshSettings, Settings};
use astromesh_core::http::response::json;
use astromesh_mesh::joining::own_mesh::{self, Membership, Start};
use astromesh_mesh::{OwnFolder, is_own};
use hyper::StatusCode;

/// For programs on the machine of the node.
pub(crate) async fn create_or_join(call: Call<'_>) -> HandlerResult {
    let app = call.app;
    let BeginRequest { code } = call.read_from_administrator().await?;
    let answer = begin(app, code.as_deref()).await.map_err(conflict)?;
    // The response is in flight, and the node finishes it first.
    app.restart.notify_one();
    Ok(json(StatusCode::OK, &answer))
}

async fn begin(app: &App, code: Option<&str>) -> Result<BeginAnswer, String> {
    let settings = &app.settings;
    let may_change = settings.is_new() || code.is_some() && is_alone(app);
    if !may_change {
        return Err(match is_own(settings) {
            // Beside a stopped service, the next try would be about another node.
            true if settings.environment.has_service_folder() => advice_for_service(settings),
            // The next try without the node says how to leave its mesh.
            true => "stop it first".to_owned(),
            false => format!("it is configured by {} already", settings.origin),
        });
    }
    let folder = OwnFolder::of(&settings.environment);
    let folder = folder.ok_or("there is no home folder for the configuration: set HOME")?;
    if settings.is_new() && folder.has_mesh() {
        // The caller has shown no key, so it may neither replace that mesh nor get its key.
        let path = folder.path().display();
        return Err(format!("it does not use the mesh in {path}: stop it first"));
    }
    let start = match code {
        Some(code) => Start::Join(code.parse().map_err(|error| format!("{error}"))?),
        None => Start::Invite,
    };
    let (flags, environment) = (Flags::default(), &settings.environment);
    let port = settings.api.port;
    let membership = own_mesh::begin(&start, settings, &flags, environment, port).await?;
    Ok(BeginAnswer {
        node: match membership {
            Membership::Joined(node) => Some(node),
            Membership::Invites | Membership::Member(_) => None,
        },
        key: folder.keys()?.expose(),
    })
}

/// The service keeps the seeds of its start until the next one, also after `mesh leave`.
fn advice_for_service(settings: &Settings) -> String {
    let commands = match std::env::consts::OS {
        "linux" => "sudo astromeshctl mesh leave && sudo systemctl restart astromeshd",
        "windows" => "astromeshctl mesh leave, and then astromeshctl service install",
        _ => "sudo astromeshctl mesh leave && sudo astromeshctl service install",
    };
    let mut seeds = settings
        .mesh
        .iter()
        .flat_map(MeshSettings::configured_seeds);
    let first = match seeds.next() {
        Some(_) => "remove spec.mesh.seeds and ASTROMESH_SEEDS, and ",
        None => "",
    };
    format!("it has a mesh. Before it can take a code, {first}let it leave and restart: {commands}")
}

/// Whether the mesh of this node has never had another member, and nobody has configured it.
fn is_alone(app: &App) -> bool {
    let has_seeds = |mesh: &MeshSettings| !mesh.seeds.is_empty();
    let has_others = app.view().is_some_and(|view| view.members.len() > 1);
    is_own(&app.settings) && !has_others && !app.settings.mesh.as_ref().is_some_and(has_seeds)
}

impl Daemon {
    /// Waits until the node has got a mesh, or has lost it. Stop it then, and start it with the settings that are valid now.
    pub async fn needs_restart(&self) {
        self.app.restart.notified().await;
    }
}
