//! A mesh of daemons that each have a host in a virtual network, and what they report about each other.

use crate::case_run::CaseRun;
use crate::findings::{Findings, Limit};
use lab::{
    DaemonProcess, NotRun, VirtualNetwork, final_leader, is_one_mesh, throughout, wall, within,
};
use maia::Url;
use std::process::Command;
use std::slice::from_ref;
use std::time::Duration;

/// The limit for the recovery of a mesh after the end of a fault, in seconds.
pub(crate) const HEAL: f64 = 30.0;

/// The most time until the leader no longer changes.
pub(crate) const SETTLE: Duration = Duration::from_secs(60);

/// The daemons and their network.
pub(crate) struct HostMesh {
    // This field is dropped first: the processes must end before their namespaces are removed.
    pub(crate) daemons: Vec<DaemonProcess>,
    pub(crate) network: VirtualNetwork,
}

impl HostMesh {
    /// Starts eight daemons, each on a host of its own, and waits until the mesh is stable. The first is the seed.
    pub(crate) async fn of_eight(run: &CaseRun) -> Result<Self, NotRun> {
        Self::start(run, 8, "", |_, command| command).await
    }

    /// The same with another number of hosts, more settings for `mesh`, and a change of some commands.
    pub(crate) async fn start(
        run: &CaseRun,
        hosts: usize,
        settings: &str,
        change: impl Fn(usize, Command) -> Command,
    ) -> Result<Self, NotRun> {
        let network = VirtualNetwork::create(hosts)?;
        let mut daemons = Vec::new();
        let seed = Url::new(&format!("http://{}:8000", network.address(1))).expect("a URL");
        for host in 1..=hosts {
            let command = network.on_host(host, &lab::program(&run.program));
            let (name, url) = (
                format!("node-{host}"),
                format!("http://{}:8000", network.address(host)),
            );
            let seeds: &[&Url] = if host == 1 { &[] } else { &[&seed] };
            // As in containers, the daemon listens on all addresses and the default port.
            let spec = lab::spec(&name, "host: 0.0.0.0", "", settings, seeds);
            let daemon = DaemonProcess::start(change(host, command), &name, &url, &spec).await;
            daemons.push(daemon);
        }
        settle(&mut daemons).await;
        Ok(Self { daemons, network })
    }

    /// Ends all faults, measures how long the mesh takes to recover, and checks that it stays stable.
    pub(crate) async fn heal(&self, found: &mut Findings) {
        self.network.heal();
        found.must(
            "recovered after",
            " s",
            recovery(&self.daemons).await,
            Limit::AtMost(HEAL),
        );
        throughout(Duration::from_secs(5), "still one mesh", async || {
            is_one_mesh(&self.daemons).await
        })
        .await;
    }

    /// Returns how often the daemons reported an event of this kind about each other.
    pub(crate) fn count(&self, kind: &str) -> usize {
        count(&self.daemons, kind, &self.daemons)
    }

    /// Records false deaths and departures, which must be 0, and false suspicions.
    pub(crate) fn add_false_reports(&self, found: &mut Findings) {
        found.never("false deaths", self.count("dead"));
        found.never("false departures", self.count("left"));
        found.say("false suspicions", "", self.count("suspect") as f64);
    }
}

/// Waits until the mesh is stable, and records events from then on.
pub(crate) async fn settle(daemons: &mut [DaemonProcess]) {
    final_leader(daemons, SETTLE).await;
    within(SETTLE, "one mesh with one leader", async || {
        is_one_mesh(daemons).await
    })
    .await;
    for daemon in daemons {
        daemon.record_events().await;
    }
}

/// Waits until the daemons are one mesh, and returns the time in seconds.
pub(crate) async fn recovery(daemons: &[DaemonProcess]) -> f64 {
    let limit = Duration::from_secs_f64(2.0 * HEAL);
    let took = within(limit, "one mesh with one leader", async || {
        is_one_mesh(daemons).await
    });
    took.await.as_secs_f64()
}

/// Returns how often these daemons reported an event of this kind about these members.
pub(crate) fn count(daemons: &[DaemonProcess], kind: &str, about: &[DaemonProcess]) -> usize {
    let events = daemons.iter().flat_map(DaemonProcess::events);
    let of_kind = events.filter(|event| event.kind.as_str() == kind);
    of_kind
        .filter(|event| about.iter().any(|one| one.id == event.node_id))
        .count()
}

/// Returns when each of these daemons first reported this status, or `None` if it has not.
fn first_reports(daemons: &[DaemonProcess], kind: &str, id: &str) -> Vec<Option<f64>> {
    let first = |daemon: &DaemonProcess| {
        let mut events = daemon.events().into_iter();
        let first = events.find(|event| event.kind.as_str() == kind && event.node_id == id);
        first.map(|event| event.at)
    };
    daemons.iter().map(first).collect()
}

/// Waits until all these daemons have called `victim` dead. Records the times since its last heartbeat, with these limits for
/// suspicion and death. Returns when the last daemon called it dead.
pub(crate) async fn wait_until_dead(
    daemons: &[DaemonProcess],
    victim: &DaemonProcess,
    (suspect, dead): (Limit, Limit),
    found: &mut Findings,
) -> f64 {
    let reports = |kind| first_reports(daemons, kind, &victim.id);
    within(
        Duration::from_secs(45),
        "dead in all member lists",
        async || reports("dead").iter().all(Option::is_some),
    )
    .await;
    let last = last_heartbeat(daemons, victim).await;
    // The subtraction of floating-point numbers is not exact.
    let since = |at: f64| ((at - last) * 1_000.0).round() / 1_000.0;
    for at in reports("suspect") {
        let at = at.expect("a node is suspect before it is dead");
        found.must("suspect after", " s", since(at), suspect);
    }
    let dead_at: Vec<f64> = reports("dead").into_iter().flatten().collect();
    for at in &dead_at {
        found.must("dead after", " s", since(*at), dead);
    }
    found.never(
        "returns to alive",
        count(daemons, "alive", from_ref(victim)),
    );
    dead_at.into_iter().fold(f64::MIN, f64::max)
}

/// Returns the time of the last heartbeat that any of these daemons knows, by the clock of this machine.
async fn last_heartbeat(daemons: &[DaemonProcess], victim: &DaemonProcess) -> f64 {
    let mut last = f64::MIN;
    for daemon in daemons {
        let record = daemon
            .record(&victim.id)
            .await
            .expect("a dead node stays listed");
        last = last.max(record["last_heartbeat"].as_f64().expect("a time"));
    }
    let last = last - victim.clock_ahead;
    let ago = wall() - last;
    assert!(ago < 50.0, "its last heartbeat was {ago:.0} s ago");
    last
}
