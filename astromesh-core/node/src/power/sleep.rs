//! This machine falls asleep and wakes up. A program on it says so before and afterwards.

use crate::api::call::{Call, HandlerResult};
use crate::app::App;
use crate::joining::leave_and_join::{QUIET, finish_requests};
use crate::power::suspend::suspend;
use astromesh_core::api::{SleepAnswer, SleepRequest, WakeRequest};
use astromesh_core::clock;
use astromesh_core::http::response::{Response, error_response, json, mesh_off};
use astromesh_core::text::excerpt;
use astromesh_mesh::sleep::wake_on_lan;
use astromesh_mesh::{Membership, Phase};
use astromesh_models::HaltCause;
use hyper::StatusCode;
use std::sync::Arc;
use std::time::{Duration, SystemTime};
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep, timeout};

/// The log target. Operators' filters name it, so it does not follow the module path.
const LOG: &str = "astromeshd::sleep";

/// The system waits for so long until the requests in flight have gone elsewhere.
const HANDOVER: Duration = Duration::from_secs(3);

/// How often the node checks whether its machine was asleep.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// The clocks of a machine that has slept differ by more than this.
const MIN_SLEEP: Duration = Duration::from_secs(2);

/// A machine that is still running so long after it wanted to sleep has been kept awake.
const STILL_AWAKE: Duration = Duration::from_secs(60);

/// The most seconds that a node waits before it wakes another machine.
const MAX_PAUSE: u32 = 600;

/// For each machine that is to be woken after a pause.
static PAUSES: Semaphore = Semaphore::const_new(16);

/// `POST /v1/mesh/sleep`
pub(crate) async fn set_sleep(call: Call<'_>) -> HandlerResult {
    let app = call.app;
    let mesh = app.mesh.as_ref().ok_or_else(mesh_off)?;
    let wanted: SleepRequest = call.read_from_administrator().await?;
    match wanted.asleep {
        true => fall_asleep(app, mesh).await,
        false => wake_up(app, mesh).await,
    }
    if let Some(seconds) = wanted.wake_after
        && let Err(reason) = try_to_sleep(app, mesh, seconds).await
    {
        wake_up(app, mesh).await;
        return Err(impossible(reason));
    }
    let answer = SleepAnswer {
        name: app.name().to_owned(),
        asleep: mesh.has_announced_sleep(),
    };
    Ok(json(StatusCode::OK, &answer))
}

fn impossible(reason: impl Into<String>) -> Response {
    error_response(StatusCode::SERVICE_UNAVAILABLE, reason)
}

/// `POST /v1/mesh/wake`: wakes another machine, and answers when its node is back.
pub(crate) async fn wake(call: Call<'_>) -> HandlerResult {
    let app = call.app;
    let wanted: WakeRequest = call.read_from_administrator().await?;
    let name = wanted.who.unwrap_or_default();
    if let Some(cards) = wanted.cards {
        let busy = |_| impossible("this node is about to wake other machines: try again later");
        let permit = PAUSES.try_acquire().map_err(busy)?;
        let pause = wanted.after.map_or(0, |seconds| seconds.min(MAX_PAUSE));
        tokio::spawn(async move {
            sleep(Duration::from_secs(pause.into())).await;
            wake_on_lan::send(&cards);
            drop(permit);
        });
    } else {
        let mesh = app.mesh.as_ref().ok_or_else(mesh_off)?;
        let mut known = mesh.machines.all().into_iter();
        let Some((machine, _)) = known.find(|(_, machine)| machine.name == name) else {
            let name = excerpt(&name);
            let detail = format!(
                "this node knows no machine {name}: astromeshctl mesh status lists the machines that are asleep"
            );
            return Err(error_response(StatusCode::NOT_FOUND, detail));
        };
        app.router
            .wake_ups
            .wake(&machine)
            .await
            .map_err(impossible)?;
    }
    let asleep = false;
    Ok(json(StatusCode::OK, &SleepAnswer { name, asleep }))
}

/// Tells the other nodes that this machine is about to sleep, and has them go on with what it runs.
pub(crate) async fn fall_asleep(app: &App, mesh: &Membership) {
    let lifecycle = &app.context.lifecycle;
    let _guard = app.membership_change.lock().await;
    // NetworkManager says it for each connection, and systemd once more when the network is gone.
    let is_repeated = mesh.has_announced_sleep() && lifecycle.phase() == Phase::Draining;
    if is_repeated || lifecycle.phase() == Phase::Left {
        return;
    }
    mesh.announce_sleep();
    lifecycle.enter(Phase::Draining);
    mesh.wait_for_commands().await;
    log::info!(target: LOG, "this machine is about to sleep: other nodes go on with its answers");
    let reason = format!("the machine of {} is about to sleep", app.name());
    app.models.halt.begin(HaltCause::Sleep, reason);
    finish_requests(app, QUIET, HANDOVER).await;
    drop(timeout(HANDOVER, app.agents.hand_over_sessions()).await);
}

/// Tells the other nodes that this machine is awake.
pub(crate) async fn wake_up(app: &App, mesh: &Membership) {
    let _guard = app.membership_change.lock().await;
    if !mesh.has_announced_sleep() {
        return;
    }
    log::info!(target: LOG, "this machine is awake");
    if mesh.announce_awake() {
        app.context.lifecycle.enter(Phase::Running);
    }
    app.models.halt.end(HaltCause::Sleep);
    mesh.wait_for_commands().await;
}

/// Lets the machine sleep, and has the other nodes wake it.
async fn try_to_sleep(app: &App, mesh: &Membership, wake_after: u32) -> Result<(), String> {
    if !mesh.has_awake_neighbour() {
        return Err("no other machine is awake that could wake this one".to_owned());
    }
    let cards = mesh.own_cards();
    if cards.is_empty() {
        return Err(
            "this node sees no network card: in a container, it needs the network of the host"
                .to_owned(),
        );
    }
    app.router
        .wake_ups
        .send_wake_packets(&cards, Some(wake_after))
        .await;
    suspend().await
}

/// Notices that the machine is awake again, or has not slept, if nobody says so. Runs until it is dropped.
pub(crate) async fn watch(app: Arc<App>) {
    let Some(mesh) = &app.mesh else {
        return;
    };
    let (mut awake_for, mut updates) = (Duration::ZERO, mesh.updates());
    loop {
        if !mesh.has_announced_sleep() {
            awake_for = Duration::ZERO;
            // An announcement comes with a new view, so an awake node needs no timer.
            if updates.changed().await.is_err() {
                return;
            }
            continue;
        }
        let (start, start_of_day) = (Instant::now(), clock::now());
        app.context.node.ticker.tick(CHECK_INTERVAL).await;
        if !mesh.has_announced_sleep() {
            continue;
        }
        awake_for += start.elapsed();
        if has_slept(start, start_of_day) || awake_for > STILL_AWAKE {
            wake_up(&app, mesh).await;
        }
    }
}

/// Whether the machine was asleep since then. Meanwhile, only the time of day goes on.
pub(crate) fn has_slept(start: Instant, start_of_day: SystemTime) -> bool {
    let by_day = clock::now().duration_since(start_of_day);
    by_day.unwrap_or_default() > start.elapsed() + MIN_SLEEP
}
