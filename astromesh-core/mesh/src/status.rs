//! The mesh for operators: members, leader, seeds and problems, as this node sees them.

use crate::Membership;
use crate::members::announced::drain_status;
use crate::members::departures::is_expected;
use crate::members::identity::{ROLE, Times};
use astromesh_core::api::{
    LeaderStatus, MemberStatus, MeshStatus, MeshTimes, QuorumProblem, RoutingStatus, Withheld,
};
use astromesh_core::config::settings::FailureDetectorKind;
use maia::view::{Counters, Member, Status, View};
use maia::{Instant, Label, NodeId};
use maia::{election, key};
use std::collections::BTreeMap;
use std::time::Duration;

impl Membership {
    /// Returns the state of the mesh. `is_draining` is the state of this node. `routing` says whether it forwards requests to a
    /// member, and which servers of that member fail.
    pub fn status(
        &self,
        is_draining: bool,
        routing: impl Fn(&NodeId) -> (RoutingStatus, Vec<Withheld>),
    ) -> MeshStatus {
        // Before the view, so that a machine that wakes up in this moment is in at least one of them.
        let departed = self.departed_nodes();
        let (view, now) = (self.view(), self.now());
        let name = |id: &NodeId| view.member(id).map(|member| member.name().to_string());
        let leader = view.leader.as_ref().map(|id| LeaderStatus {
            node_id: id.to_string(),
            name: name(id).unwrap_or_else(|| id.to_string()),
            since_seconds: now.since(view.leader_since).as_secs_f64(),
        });
        let members = view.members.iter();
        let members = members
            .filter(|member| member.confirmed || member.is_local)
            .filter(|member| !is_expected(member, &view));
        MeshStatus {
            name: self.config.mesh.to_string(),
            node_id: view.me().map_or_else(String::new, |me| me.id().to_string()),
            joined: view.joined,
            left: view.left,
            draining: is_draining,
            leader,
            seeds: self.seeds.status(&view.seeds),
            members: members
                .map(|member| self.member_status(&view, member, now, routing(member.id())))
                .collect(),
            counters: counters(&view.counters),
            unreachable: self.unreachable_nodes(),
            unreached: view.joined && view.is_unreached(),
            configured: self.is_configured,
            problem: self.address_problem(&view),
            clashes: self.clashes(&view),
            quorum_problems: view.quorum_problems().iter().map(quorum_problem).collect(),
            departed,
            times: Some(MeshTimes {
                gossip_interval: self.config.gossip_interval.as_secs_f64(),
                failure_timeout: self.config.failure_timeout.as_secs_f64(),
                dead_timeout: self.config.dead_timeout.as_secs_f64(),
            }),
            continued: Vec::new(),
            lost: Vec::new(),
            single_copies: BTreeMap::new(),
            cannot_store: Vec::new(),
            batch_replicas: Default::default(),
            health: None,
        }
    }

    /// The members whose times do not go together with those of this node: one side suspects the other although it is healthy.
    fn clashes(&self, view: &View) -> Vec<String> {
        let own = Times::of(&self.config);
        let others = view.members.iter().filter(|member| !member.is_local);
        let clashing = others.filter_map(|member| {
            let other = Times::of_member(member);
            let (suspecting, silent) = match (own.suspects(&other), other.suspects(&own)) {
                (true, _) => ("this node", member.name().as_str()),
                (_, true) => (member.name().as_str(), "this node"),
                _ => return None,
            };
            Some(format!(
                "{suspecting} suspects {silent}, which gossips too rarely for its failure_timeout: set the same times under spec.mesh on all nodes"
            ))
        });
        clashing.collect()
    }

    fn member_status(
        &self,
        view: &View,
        member: &Member,
        now: Instant,
        (routing, troubles): (RoutingStatus, Vec<Withheld>),
    ) -> MemberStatus {
        let texts = |labels: &[Label]| labels.iter().map(ToString::to_string).collect();
        let silent = match member.is_local {
            true => Duration::ZERO,
            false => now.since(member.heard),
        };
        let (reason, next) = self.outlook(member, now, silent);
        let sent = self.loads.member(member.id()).from_here();
        let (active_requests, forwarded_requests) = match member.is_local {
            true => (sent, 0),
            // The report of the member may be older than the last requests.
            false => (member.load.active_requests().max(sent), sent),
        };
        MemberStatus {
            node_id: member.id().to_string(),
            name: member.name().to_string(),
            url: member.url().to_string(),
            status: member.status.into(),
            since_seconds: now.since(member.since).as_secs_f64(),
            silent_seconds: silent.as_secs_f64(),
            draining: member.is_draining(),
            drain: drain_status(member),
            leader: view.leader.as_ref() == Some(member.id()),
            here: member.is_local,
            services: texts(member.services()),
            agents: texts(member.agents()),
            in_flight_requests: None,
            recent_requests: Vec::new(),
            queued_requests: 0,
            cpu_percent: member.load.cpu_percent(),
            memory_percent: member.load.memory_percent(),
            active_requests,
            forwarded_requests,
            role: member.metadata().get(ROLE).map(str::to_owned),
            version: member.release().map(ToString::to_string),
            keys: key::ids(member.metadata()).map(str::to_owned).collect(),
            routing,
            troubles,
            reason,
            next,
        }
    }

    /// Returns why a member is not alive, and when its status will change.
    fn outlook(
        &self,
        member: &Member,
        now: Instant,
        silent: Duration,
    ) -> (Option<String>, Option<String>) {
        let left = |whole: Duration, gone: Duration| whole.saturating_sub(gone).as_secs();
        let next = match member.status {
            Status::Alive => return (None, None),
            Status::Suspect => match left(self.config.dead_timeout, silent) {
                0 => "becomes dead any moment".to_owned(),
                seconds if self.failure_detector == FailureDetectorKind::FastFail => {
                    format!("becomes dead in {seconds}s at the latest")
                }
                seconds => format!("becomes dead in {seconds}s"),
            },
            Status::Dead | Status::Left => {
                let seconds = left(self.config.forget_after, now.since(member.since));
                format!("forgotten in {seconds}s")
            }
        };
        let silence = format!("last heartbeat {}s ago", silent.as_secs());
        (Some(silence), Some(next))
    }
}

fn quorum_problem(problem: &election::QuorumProblem) -> QuorumProblem {
    let kind = match problem {
        election::QuorumProblem::TooManyMembers { .. } => "too_many_members",
        election::QuorumProblem::OtherSetting { .. } => "other_setting",
        election::QuorumProblem::NoMajority { .. } => "no_majority",
        election::QuorumProblem::MajorityOutOfReach { .. } => "majority_out_of_reach",
        election::QuorumProblem::NoSpareMember { .. } => "no_spare_member",
        _ => "other",
    };
    QuorumProblem {
        kind: kind.to_owned(),
        message: problem.to_string(),
    }
}

/// Returns the counters of rejected and failed gossip by name.
pub(crate) fn counters(counters: &Counters) -> BTreeMap<String, u64> {
    let named = [
        ("refused_requests", counters.refused_requests),
        ("skipped_records", counters.skipped_records),
        ("forbidden_addresses", counters.forbidden_addresses),
        ("rationed", counters.rationed),
        ("crowded_out", counters.crowded_out),
        ("failed_exchanges", counters.failed_exchanges),
        ("refutations", counters.refutations),
    ];
    let named = named.into_iter();
    named
        .map(|(name, count)| (name.to_owned(), count))
        .collect()
}
