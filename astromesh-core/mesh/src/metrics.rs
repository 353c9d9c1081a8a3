//! The metrics of the mesh that are read when a request for them arrives.

use crate::members::departures::is_expected;
use crate::{Membership, status};
use astromesh_telemetry::metrics::Reading;
use maia::view::{Member, Status};
use std::time::Duration;

impl Membership {
    /// Adds the current values.
    pub fn read_metrics(&self, metrics: &mut Reading<'_>) {
        let (view, now) = (self.view(), self.now());
        let is_member = |member: &&Member| member.confirmed || member.is_local;
        let members = || view.members.iter().filter(is_member);
        let is_counted =
            |member: &&Member, status| member.status == status && !is_expected(member, &view);
        let count = |status| {
            members()
                .filter(|member| is_counted(member, status))
                .count() as f64
        };
        let statuses = [Status::Alive, Status::Suspect, Status::Dead];
        metrics.gauges(
            "members",
            "Members of the mesh as this node sees them, including itself",
            "status",
            statuses.map(|status| (status.to_string(), count(status))),
        );
        let asleep = self.sleeping_nodes();
        let asleep = asleep.map(|node| node.url.trim_start_matches("http://").to_owned());
        metrics.gauges(
            "asleep",
            "1 for each node whose machine is asleep, by its address",
            "address",
            asleep.map(|address| (address, 1.0)),
        );
        metrics.gauge(
            "members_unconfirmed",
            "Nodes that are not verified yet",
            (view.members.len() - members().count()) as f64,
        );
        let leader = view.leader.as_ref().map(|id| {
            let name = view.member(id).map(|member| member.name().to_string());
            (name.unwrap_or_else(|| id.to_string()), 1.0)
        });
        metrics.gauges(
            "leader",
            "1 for the leader, as this node sees it",
            "node",
            leader,
        );
        let leads = view.leader.is_some() && view.leader.as_ref() == view.me().map(Member::id);
        metrics.flag("leads", "1 if this node is the leader", leads);
        metrics.flag(
            "joined",
            "1 if this node has joined a mesh and not left it",
            view.joined && !view.left,
        );
        let others = members().filter(|member| !member.is_local && member.status == Status::Alive);
        let ages: Vec<Duration> = others.map(|member| now.since(member.heard)).collect();
        metrics.gauge(
            "heartbeat_age_mean_seconds",
            "Mean time since the last heartbeat of each alive member",
            ages.iter().sum::<Duration>().as_secs_f64() / ages.len().max(1) as f64,
        );
        metrics.gauge(
            "heartbeat_age_max_seconds",
            "Greatest time since the last heartbeat of an alive member",
            ages.iter().max().map_or(0.0, Duration::as_secs_f64),
        );
        metrics.gauge(
            "view_age_seconds",
            "Time since this node last updated its view of the mesh",
            self.view_age().as_secs_f64(),
        );
        metrics.counters(
            "mesh_refused",
            "Gossip that this node rejected, and failed exchanges, by cause",
            "what",
            status::counters(&view.counters),
        );
    }
}
