//! A trial of Wake-on-LAN: lets this machine sleep, and sees whether another one wakes it.

use crate::api::to_json;
use crate::client::DaemonClient;
use crate::error::ClientError;
use astromesh_core::api::SleepRequest;
use astromesh_core::clock;
use std::fs;
use std::path::Path;
use std::time::Duration;
use tokio::time::sleep;

/// A machine that sleeps so much longer was woken by something else, probably a person.
const MAX_DELAY: Duration = Duration::from_secs(30);

/// How long the system may take until the machine sleeps.
const FALLING_ASLEEP: Duration = Duration::from_secs(45);

/// A break of the clock that is longer was a sleep, and not a busy processor.
const MIN_SLEEP: Duration = Duration::from_secs(5);

/// Sleeps for `wake_after` seconds. Returns how long this machine has slept, or what is missing.
///
/// # Errors
/// If the daemon does not respond, or the machine cannot sleep.
pub(super) async fn run(
    daemon: &DaemonClient,
    wake_after: u32,
) -> Result<Result<Duration, String>, ClientError> {
    let request = SleepRequest {
        asleep: true,
        wake_after: Some(wake_after),
    };
    let request = to_json(&request);
    let begun = clock::now();
    let clock = tokio::spawn(wait_for_sleep());
    // The answer may come before the machine sleeps, or afterwards.
    daemon.success(daemon.post("/v1/mesh/sleep", request).await?)?;
    let slept = clock.await.expect("it does not panic");
    let awake_after = begun.elapsed().unwrap_or_default();
    daemon.with_new_deadline().announce_sleep(false).await?;

    let expected = Duration::from_secs(wake_after.into());
    Ok(match slept {
        None => Err("this machine has not fallen asleep: a program may keep it awake, which systemd-inhibit --list shows".to_owned()),
        Some(_) if awake_after > expected + MAX_DELAY => Err(format!(
            "no other machine has woken this one: {}",
            missing(Path::new("/sys/class/net"))
        )),
        Some(_) if awake_after + MAX_DELAY < expected => {
            Err("something else has woken this machine early: try again".to_owned())
        }
        Some(slept) => Ok(slept),
    })
}

/// Waits until this machine has slept, and returns for how long. `None` if it stays awake.
async fn wait_for_sleep() -> Option<Duration> {
    const INTERVAL: Duration = Duration::from_millis(500);
    for _ in 0..FALLING_ASLEEP.as_millis() / INTERVAL.as_millis() {
        let before = clock::now();
        sleep(INTERVAL).await;
        let time = before.elapsed().unwrap_or_default();
        if time > MIN_SLEEP {
            return Some(time);
        }
    }
    None
}

/// What a machine lacks that did not wake up. `cards` is the folder in which Linux describes the network cards.
fn missing(cards: &Path) -> String {
    let entries = fs::read_dir(cards).into_iter().flatten().flatten();
    let wired = entries.filter(|card| {
        let card = card.path();
        card.join("device").exists() && !card.join("wireless").exists()
    });
    let wired: Vec<_> = wired.collect();
    let says = |card: &fs::DirEntry, file: &str, text: &str| {
        fs::read_to_string(card.path().join(file)).is_ok_and(|it| it.trim() == text)
    };
    let plugged = wired.iter().find(|card| says(card, "carrier", "1"));
    match plugged {
        None if cards.exists() => "it needs a network cable".to_owned(),
        Some(card) if says(card, "device/power/wakeup", "disabled") => {
            let name = card.file_name();
            let name = name.to_string_lossy();
            format!("its system has Wake-on-LAN off: sudo ethtool -s {name} wol g")
        }
        _ => "turn on Wake-on-LAN in the BIOS and in the system. Another node must be awake in the same network, and not in the network of a container".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_missing_is_named() {
        let folder = tempfile::tempdir().expect("a folder");
        let cards = folder.path();
        let card = |name: &str, carrier: &str, wakeup: &str| {
            let power = cards.join(name).join("device/power");
            fs::create_dir_all(&power).expect("writable");
            fs::write(cards.join(name).join("carrier"), carrier).expect("writable");
            fs::write(power.join("wakeup"), wakeup).expect("writable");
        };
        card("wlan0", "1\n", "enabled\n");
        fs::create_dir(cards.join("wlan0/wireless")).expect("writable");
        card("eth0", "0\n", "disabled\n");
        assert_eq!(missing(cards), "it needs a network cable");
        card("eth0", "1\n", "disabled\n");
        assert!(missing(cards).ends_with("sudo ethtool -s eth0 wol g"));
        card("eth0", "1\n", "enabled\n");
        assert!(missing(cards).contains("BIOS"));
        assert!(missing(&cards.join("not Linux")).contains("BIOS"));
    }
}
