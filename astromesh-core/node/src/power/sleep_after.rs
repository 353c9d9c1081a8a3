//! Lets this machine sleep if nobody uses it. On Linux, systemd's `logind` knows whether a person does, and can suspend the machine.

use crate::app::App;
use crate::power::sleep::{fall_asleep, has_slept, wake_up};
use crate::power::suspend::{run, suspend};
use astromesh_core::clock;
use std::sync::Arc;
use std::time::Duration;
use sysinfo::System;
use tokio::time::{Instant, sleep};

/// The log target. Operators' filters name it, so it does not follow the module path.
const LOG: &str = "astromeshd::sleep_after";

/// How often the node checks whether somebody uses the machine.
const INTERVAL: Duration = Duration::from_secs(10);

/// With this load average, a program computes all the time.
const BUSY: f64 = 0.8;

/// After this time, a node knows which others are about to sleep.
const GOSSIP: Duration = Duration::from_secs(4);

/// Asks `logind` about the whole machine.
const LOGIND: &str =
    "loginctl show-session --property=IdleHint --property=IdleSinceHint --property=BlockInhibited";

/// How each warning of this file begins.
const NO_EFFECT: &str = "spec.mesh.sleep_after has no effect";

/// `logind` knows only what the desktop tells it. (`SetIdleHint` in org.freedesktop.login1(5))
const NEVER_IDLE: &str = "the desktop has never told logind that it is idle (IdleHint). Either somebody has used it since it started, or it \
    never does, like KDE Plasma, its login screen and COSMIC: then let the power settings of the desktop suspend the machine";

/// Whether a person uses the machine, as far as `logind` knows.
#[derive(Debug, PartialEq, Eq)]
enum Presence {
    /// Nobody has for so long.
    Away(Duration),
    /// Somebody does, or a program keeps the machine awake.
    Here,
    /// The desktop has never said that it is idle.
    Unknown,
}

/// Lets the machine sleep whenever nobody has used it for as long as its settings say. Runs until it is dropped.
pub(crate) async fn watch(app: Arc<App>) {
    let settings = app.settings.mesh.as_ref();
    let (Some(mesh), Some(limit)) = (&app.mesh, settings.and_then(|mesh| mesh.sleep_after)) else {
        return;
    };
    let (mut last_use, mut requests) = (Instant::now(), 0);
    let mut obstacle = None;
    loop {
        publish(&app, obstacle.as_deref());
        let (start, start_of_day) = (Instant::now(), clock::now());
        app.context.node.ticker.tick(INTERVAL).await;
        let requests_before = std::mem::replace(&mut requests, app.recent_load.requests());
        let is_used = requests != requests_before
            || app.context.loads.total() > 0
            || System::load_average().is_ok_and(|load| load.one >= BUSY);
        // Without a neighbour, nobody could wake it.
        if is_used || has_slept(start, start_of_day) || !mesh.has_awake_neighbour() {
            last_use = Instant::now();
        }
        if last_use.elapsed() < limit {
            continue;
        }
        let found = match run(LOGIND).await.map(|text| Presence::read(&text)) {
            Ok(Presence::Away(time)) if time >= limit => {
                log::info!(target: LOG, "nobody has used this machine for {} s", limit.as_secs());
                fall_asleep(&app, mesh).await;
                sleep(GOSSIP).await;
                if !mesh.has_awake_neighbour() {
                    // The last two were about to sleep at the same time.
                    wake_up(&app, mesh).await;
                    continue;
                }
                let failure = suspend().await.err();
                if failure.is_some() {
                    wake_up(&app, mesh).await;
                }
                last_use = Instant::now();
                failure
            }
            Ok(Presence::Away(_) | Presence::Here) => {
                obstacle.clone().filter(|it| it != NEVER_IDLE)
            }
            Ok(Presence::Unknown) => Some(NEVER_IDLE.to_owned()),
            Err(reason) => {
                last_use = Instant::now();
                Some(reason)
            }
        };
        if let Some(reason) = found.as_ref().filter(|_| found != obstacle) {
            log::warn!(target: LOG, "{NO_EFFECT}: {reason}");
        }
        obstacle = found;
    }
}

/// Has the status of this node, and with it `astromeshctl doctor`, say why the machine does not sleep.
fn publish(app: &App, obstacle: Option<&str>) {
    let warning = obstacle.map(|reason| Arc::new(format!("{NO_EFFECT}: {reason}")));
    app.sleep_warning.store(warning);
}

impl Presence {
    /// Reads the answer of `logind`.
    fn read(properties: &str) -> Self {
        let get = |name: &str| {
            let mut lines = properties.lines().filter_map(|line| line.split_once('='));
            lines.find(|(key, _)| *key == name).map(|(_, value)| value)
        };
        let mut blocked = get("BlockInhibited").unwrap_or_default().split(':');
        // When the hint has last changed. This is 0 if it never has, and while nobody is logged in.
        let since = get("IdleSinceHint").and_then(|micros| micros.parse().ok());
        match (get("IdleHint"), since) {
            _ if blocked.any(|what| what == "sleep") => Self::Here,
            (Some("yes"), Some(micros)) => {
                let now = clock::unix_time();
                Self::Away(now.saturating_sub(Duration::from_micros(micros)))
            }
            (_, Some(1..)) => Self::Here,
            _ => Self::Unknown,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `loginctl` prints the properties in this order.
    fn presence(idle: &str, since: u128, blocked: &str) -> Presence {
        Presence::read(&format!(
            "BlockInhibited={blocked}\nIdleHint={idle}\nIdleSinceHint={since}\n"
        ))
    }

    #[test]
    fn a_machine_is_unused_if_no_person_and_no_program_needs_it() {
        let now = clock::unix_time();
        let idle = Duration::from_secs(600);
        let since = (now - idle).as_micros();
        let keys = "handle-power-key:handle-lid-switch";
        assert!(
            matches!(presence("yes", since, keys), Presence::Away(time) if (idle..now).contains(&time))
        );
        assert!(matches!(presence("yes", 0, ""), Presence::Away(time) if time >= now));
        assert_eq!(presence("no", since, ""), Presence::Here);
        assert_eq!(presence("yes", since, "shutdown:sleep"), Presence::Here);
    }

    #[test]
    fn a_desktop_that_was_never_idle_says_nothing_about_its_user() {
        assert_eq!(presence("no", 0, ""), Presence::Unknown);
        assert_eq!(Presence::read(""), Presence::Unknown);
    }

    #[tokio::test]
    async fn the_warnings_of_the_node_have_the_present_obstacle() {
        let daemon = crate::Daemon::alone().await;
        let app = &daemon.app;
        publish(app, Some("it was refused"));
        publish(app, Some(NEVER_IDLE));
        // As a reload does.
        app.warnings.store(Arc::new(vec!["another".to_owned()]));
        let warning = format!("{NO_EFFECT}: {NEVER_IDLE}");
        assert_eq!(crate::status::warnings::all(app), [&warning, "another"]);
        publish(app, None);
        assert_eq!(crate::status::warnings::all(app), ["another"]);
    }
}
