//! Many daemons on one machine that start at once.

use super::serf_start;
use crate::case_run::{CaseResult, CaseRun};
use crate::cgroup::Cgroup;
use crate::findings::{Findings, Limit};
use crate::member_log::{MemberLog, wait_for_pairs};
use astromesh_core::http::{Answer, Client};
use benches::machine::processor_time;
use benches::quantile;
use hyper::Method;
use lab::{free_port, within};
use maia::Url;
use maia::key::Key;
use std::fs::File;
use std::process::Stdio;
use std::time::{Duration, Instant};
use tempfile::TempDir;
use tokio::process::{Child, Command};
use tokio::time::sleep;

/// The most time until they see each other.
const LIMIT: Duration = Duration::from_secs(120);

/// How long the mesh is left alone after that, and then measured without requests.
const SETTLING: Duration = Duration::from_secs(15);
const IDLE: Duration = Duration::from_secs(20);

/// The daemons of a case.
#[derive(Clone, Copy)]
pub(crate) struct Daemons {
    pub(crate) count: usize,
    pub(crate) has_key: bool,
    /// The percent of a core for each, if they do not share all cores.
    pub(crate) percent: Option<u32>,
    /// The aim for the time until all see each other.
    pub(crate) aim_seconds: Option<f64>,
}

/// Starts the daemons at once. Measures when all see each other, how long the first of them takes to answer meanwhile, and what they
/// cost afterwards. If they share all cores, as many agents of serf follow.
pub(crate) async fn start(run: CaseRun, wanted: Daemons) -> CaseResult {
    let (count, key) = (wanted.count, Key::generate());
    let hosts: Vec<_> = (0..count)
        .map(|n| format!("127.0.{}.{}", 3 + n / 250, 1 + n % 250))
        .collect();
    let port = free_port(&Vec::from_iter(hosts.iter().map(String::as_str)));
    let url = |host: &String| Url::new(&format!("http://{host}:{port}")).expect("a URL");
    let urls: Vec<_> = hosts.iter().map(url).collect();
    // Dropped after the processes.
    let mut groups = Vec::new();
    let mut daemons: Vec<(Child, TempDir)> = Vec::new();
    let mut logs = Vec::new();
    for (host, own) in hosts.iter().zip(&urls) {
        // In memory, as the folders of added workers in the recipes are.
        let folder = TempDir::new_in("/dev/shm").expect("a temporary folder");
        let seeds = [&urls[0]];
        let seeds = if *own == urls[0] { &[][..] } else { &seeds };
        let api = format!("host: {host}, port: {port}");
        let head = "apiVersion: astromesh/v1\nkind: RuntimeConfig\nmetadata: {name: test}";
        let text = format!("{head}\nspec:\n{}", lab::spec(host, &api, "", "", seeds));
        std::fs::write(folder.path().join("runtime.yaml"), text).expect("a new folder");
        let mut command = lab::program(&run.program);
        command.arg("--config").arg(folder.path());
        command.env("HOME", folder.path());
        if wanted.has_key {
            command.env("ASTROMESH_KEY", key.expose());
        }
        // Each waits for the end of its input. Otherwise the first daemons would delay the start of the others.
        command = lab::wrap(&["sh", "-c", r#"read -r _; exec "$@""#, "sh"], &command);
        if let Some(percent) = wanted.percent {
            let group = Cgroup::with_processor_percent(percent)?;
            command = group.wrap(&command);
            groups.push(group);
        }
        let log = folder.path().join("log");
        let mut command = Command::from(command);
        command.stdin(Stdio::piped()).stdout(Stdio::null());
        command.stderr(File::create(&log).expect("a new folder"));
        logs.push(MemberLog::open(&log));
        let child = command.kill_on_drop(true).spawn();
        daemons.push((child.expect("it is a program"), folder));
    }
    let begun = Instant::now();
    for (child, _) in &mut daemons {
        drop(child.stdin.take());
    }
    let mut found = Findings::default();
    let client = Client::new(LIMIT);
    within(LIMIT, "the first one answers", async || {
        get(&client, &urls[0], "/healthz").await.is_some()
    })
    .await;
    let mut health = Vec::new();
    let checks = async {
        loop {
            let sent = Instant::now();
            get(&client, &urls[0], "/healthz").await;
            health.push(sent.elapsed().as_secs_f64());
            sleep(Duration::from_millis(200)).await;
        }
    };
    let times = async {
        let nearly = wait_for_pairs(&mut logs, 99, begun, LIMIT).await;
        (nearly, wait_for_pairs(&mut logs, 100, begun, LIMIT).await)
    };
    let (nearly, whole) = tokio::select! {
        times = times => times,
        never = checks => never,
    };
    let used = || -> f64 {
        let pids = daemons.iter().filter_map(|(child, _)| child.id());
        pids.map(|pid| processor_time(pid).as_secs_f64()).sum()
    };
    found.say("99 % of the pairs after", " s", nearly);
    found.must(
        "whole after",
        " s",
        whole,
        Limit::AtMost(LIMIT.as_secs_f64()),
    );
    if let Some(aim) = wanted.aim_seconds {
        found.aim(
            "share of the aim",
            " %",
            100.0 * whole / aim,
            Limit::AtMost(100.0),
        );
    }
    found.say("processor time until then", " s", used());
    let median = quantile(&health, 0.5).unwrap_or(f64::NAN);
    found.aim(
        "/healthz meanwhile, median",
        " s",
        median,
        Limit::AtMost(0.1),
    );
    let slowest = health.into_iter().fold(0.0, f64::max);
    found.say("/healthz meanwhile, slowest", " s", slowest);
    sleep(SETTLING).await;
    let before = used();
    sleep(IDLE).await;
    let idle = 100.0 * (used() - before) / IDLE.as_secs_f64() / count as f64;
    found.aim(
        "CPU when idle, mean",
        " % of a core",
        idle,
        Limit::AtMost(1.0),
    );
    logs.iter_mut().for_each(MemberLog::update);
    let suspicions: usize = logs.iter().map(|log| log.suspicions).sum();
    found.say("false suspicions", "", suspicions as f64);
    found.never("false deaths", logs.iter().map(|log| log.deaths).sum());
    for (child, _) in &mut daemons {
        drop(child.kill().await);
    }
    if wanted.percent.is_none() {
        compare_with_serf(&mut found, &hosts, wanted.has_key, nearly).await;
    }
    Ok(found)
}

/// Adds the time of serf, which starts after the daemons have ended. Those have needed `seconds`.
async fn compare_with_serf(found: &mut Findings, hosts: &[String], has_key: bool, seconds: f64) {
    match serf_start::measure(hosts, has_key, LIMIT).await {
        Ok(serf) => {
            found.say("serf: 99 % of the pairs after", " s", serf);
            found.aim(
                "time beside serf",
                " times",
                seconds / serf,
                Limit::AtMost(2.0),
            );
        }
        Err(why) => found.remark(why.to_string()),
    }
}

async fn get(client: &Client, url: &Url, path: &str) -> Option<Answer> {
    client.send(url, Method::GET, path, None).await.ok()
}
