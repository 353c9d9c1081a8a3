//! Lets this machine sleep if nobody uses it. On Linux, systemd's `logind` knows whether a person does, and can suspend the machine.

use crate::app::App;
use crate::power::sleep::{fall_asleep, has_slept, wake_up};
use crate::power::suspend::{run, suspend};
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};
use sysinfo::System;
use tokio::time::sleep;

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

/// Lets the machine sleep whenever nobody has used it for as long as its settings say. Runs until it is dropped.
pub(crate) async fn watch(app: Arc<App>) {
    let settings = app.settings.mesh.as_ref();
    let (Some(mesh), Some(limit)) = (&app.mesh, settings.and_then(|mesh| mesh.sleep_after)) else {
        return;
    };
    let (mut last_use, mut requests) = (Instant::now(), 0);
    loop {
        let (start, start_of_day) = (Instant::now(), SystemTime::now());
        sleep(INTERVAL).await;
        let requests_before = std::mem::replace(&mut requests, app.recent_load.requests());
        let is_used = requests != requests_before
            || app.router.loads.total() > 0
            || System::load_average().is_ok_and(|load| load.one >= BUSY);
        // Without a neighbour, nobody could wake it.
        if is_used || has_slept(start, start_of_day) || !mesh.has_awake_neighbour() {
            last_use = Instant::now();
        }
        if last_use.elapsed() < limit {
            continue;
        }
        let suspended = match run(LOGIND).await.map(|text| unused_for(&text)) {
            Ok(Some(time)) if time >= limit => {
                log::info!(target: LOG, "nobody has used this machine for {} s", limit.as_secs());
                fall_asleep(&app, mesh).await;
                sleep(GOSSIP).await;
                if !mesh.has_awake_neighbour() {
                    // The last two were about to sleep at the same time.
                    wake_up(&app, mesh).await;
                    continue;
                }
                suspend().await
            }
            Ok(_) => continue,
            Err(reason) => Err(reason),
        };
        if let Err(reason) = suspended {
            log::warn!(target: LOG, "spec.mesh.sleep_after has no effect: {reason}");
            wake_up(&app, mesh).await;
        }
        last_use = Instant::now();
    }
}

/// For how long no person has used the machine, by the answer of `logind`. `None` while somebody does, or a program keeps it awake.
fn unused_for(properties: &str) -> Option<Duration> {
    let get = |name: &str| {
        let mut lines = properties.lines().filter_map(|line| line.split_once('='));
        lines.find(|(key, _)| *key == name).map(|(_, value)| value)
    };
    let mut blocked = get("BlockInhibited").unwrap_or_default().split(':');
    if get("IdleHint") != Some("yes") || blocked.any(|what| what == "sleep") {
        return None;
    }
    // While nobody is logged in, this is 0.
    let since = Duration::from_micros(get("IdleSinceHint")?.parse().ok()?);
    (SystemTime::UNIX_EPOCH + since).elapsed().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_machine_is_unused_if_no_person_and_no_program_needs_it() {
        let now = SystemTime::UNIX_EPOCH.elapsed().expect("after 1970");
        let since = (now - Duration::from_secs(600)).as_micros();
        let keys = "handle-power-key:handle-lid-switch";
        for (idle, since, blocked, expected) in [
            ("yes", since, keys, Some(600)),
            ("yes", 0, "", Some(now.as_secs())),
            ("no", since, "", None),
            ("yes", since, "shutdown:sleep", None),
        ] {
            // `loginctl` prints them in this order.
            let text =
                format!("BlockInhibited={blocked}\nIdleHint={idle}\nIdleSinceHint={since}\n");
            let seconds = unused_for(&text).map(|time| time.as_secs());
            assert!(
                seconds.unwrap_or(1).abs_diff(expected.unwrap_or(1)) < 9,
                "{text}"
            );
            assert_eq!(seconds.is_some(), expected.is_some(), "{text}");
        }
        assert_eq!(unused_for(""), None);
    }
}
