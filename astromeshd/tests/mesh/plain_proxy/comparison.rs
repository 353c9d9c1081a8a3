//! Plays a scene on both sides, and judges the mesh: its losses, its time and its shutdowns.

use super::clients::{Results, play};
use super::mesh::Mesh;
use super::proxies::Proxies;
use super::scene::{Event, Kind, Scene};
use std::time::Duration;

/// How many times as long requests may take through a mesh.
pub(super) const MAX_RATIO: f64 = 1.2;

/// How long a node may need to stop after its last request, with round trips of up to 200 ms.
const MAX_STOP: Duration = Duration::from_secs(4);

/// The same if a member may be silent. Docker kills a container after 10 s.
const MAX_STOP_IN_PAUSE: Duration = Duration::from_secs(8);

/// By then the gateways know that a machine is killed or has moved.
const NOTICE: Duration = Duration::from_secs(1);

/// The results of one scene.
pub(super) struct Comparison {
    pub(super) mesh: Results,
    pub(super) plain: Results,
    /// The requests that the mesh should not have lost, and the shutdowns that took too long.
    pub(super) faults: Vec<String>,
}

impl Comparison {
    /// Also returns the mesh, which still runs.
    pub(super) async fn of(scene: &Scene) -> (Self, Mesh) {
        // The first node limits the steps of the clock, which the proxies need too.
        let daemons = Mesh::start(scene).await;
        let proxies = Proxies::start(scene).await;
        let (mesh, plain) = tokio::join!(play(scene, &daemons), play(scene, &proxies));
        assert_eq!(plain.failures(), [""; 0]);
        let mut unavoidable = unavoidable_losses(scene, &mesh);
        // If the only other node is killed, the client of a refused request gets the error of that one.
        let refused = daemons
            .nodes
            .iter()
            .filter_map(|it| it.servers.model.engine.refused());
        unavoidable.extend(refused.filter_map(|name| name.parse::<usize>().ok()));
        let mut faults = mesh.failures_except(&unavoidable);
        faults.extend(slow_stops(scene, &daemons, &mesh));
        (
            Self {
                mesh,
                plain,
                faults,
            },
            daemons,
        )
    }

    pub(super) fn ratio(&self) -> f64 {
        self.mesh.total_seconds() / self.plain.total_seconds()
    }

    #[track_caller]
    pub(super) fn assert_no_worse(&self) {
        self.assert_at_most(MAX_RATIO);
    }

    #[track_caller]
    pub(super) fn assert_at_most(&self, ratio: f64) {
        assert_eq!(self.faults, [""; 0]);
        assert!(self.ratio() <= ratio, "{:.2} times as long", self.ratio());
    }
}

/// The numbers of the failed requests that may not run twice, and that a machine can have had when it was killed or moved: one in each slot,
/// and one on its way to it. A plain proxy loses them too.
fn unavoidable_losses(scene: &Scene, results: &Results) -> Vec<usize> {
    let mut lost = Vec::new();
    for (at, event) in &scene.events {
        let (Event::Kill(machine) | Event::Move(machine)) = *event else {
            continue;
        };
        let known_at = scene.end_of_pause(machine).unwrap_or_default().max(*at) + NOTICE;
        for kind in [Kind::AgentRun, Kind::ToolCall] {
            let mut room = 2 * scene.machines[machine].slots;
            for (number, (call, result)) in scene.calls.iter().zip(&results.0).enumerate() {
                let Err(failure) = result else {
                    continue;
                };
                let was_open = call.at <= known_at && call.at + failure.after >= *at;
                if call.kind == kind && was_open && room > 0 && !lost.contains(&number) {
                    lost.push(number);
                    room -= 1;
                }
            }
        }
    }
    lost
}

/// Describes the shutdowns that went on for too long after the last request of their node.
fn slow_stops(scene: &Scene, mesh: &Mesh, results: &Results) -> Vec<String> {
    let limit = if scene.has_pause() {
        MAX_STOP_IN_PAUSE
    } else {
        MAX_STOP
    };
    let mut slow = Vec::new();
    for (at, event) in &scene.events {
        let Event::Stop(machine) = *event else {
            continue;
        };
        let node = &mesh.nodes[machine];
        // Requests may be on their way for as long as its link pauses.
        let mut busy_until = scene.end_of_pause(machine).unwrap_or_default().max(*at);
        for number in node.requests() {
            if let Ok(took) = results.0[number] {
                busy_until = busy_until.max(scene.calls[number].at + took);
            }
        }
        let idle = (*at + node.stopped_after.get().unwrap()).saturating_sub(busy_until);
        if idle > limit {
            slow.push(format!(
                "machine {machine} stops {idle:.1?} after its last request"
            ));
        }
    }
    slow
}
