//! The node as a state machine: it processes inputs and returns outputs.
//!
//! Three rules hold everywhere. Only a node itself writes its record. Each node determines for itself whether other
//! nodes are alive. Records that a node requested are trusted, while records that others push are verified first.
//!
//! Programs use this state machine through `proto`, whose inputs and outputs hide the messages.
//!
//! This file has the dispatcher and the timers. The rules are in the modules `join`, `leave`, `forget`, `gossip`, `merge`,
//! `failure_detector`, `election`, `address_conflict`, `local_member`, and in `legacy` for nodes of version 0.40.

mod incoming_calls;
pub(crate) mod io;
mod misdirected;
mod other_meshes;
pub(crate) mod pending;
mod publication;
mod reachability;
mod requests;
mod responses;

pub use io::{Input, Output, RequestId};

use crate::state_machine::address_conflict::claims::Claims;
use crate::state_machine::election::campaign::Campaign;
use crate::state_machine::election::leadership::Leadership;
use crate::state_machine::election::quorum_check::QuorumCheck;
use crate::state_machine::election::succession_state::Succession;
use crate::state_machine::election::term::HighestTerm;
use crate::state_machine::election::voter::Voter;
use crate::state_machine::election::{Bully, Election};
use crate::state_machine::failure_detector::local_health::LocalHealth;
use crate::state_machine::failure_detector::probe_queue::Probes;
use crate::state_machine::failure_detector::{DetectorState, FailureDetector};
use crate::state_machine::gossip::announcement_queue::AnnouncementQueue;
use crate::state_machine::join::extra_gossip::ExtraGossip;
use crate::state_machine::join::progress::Join;
use crate::state_machine::local_member::LocalMember;
use crate::state_machine::membership_table::MembershipTable;
use crate::state_machine::membership_table::member::{MemberState, Verification};
use crate::state_machine::membership_table::tombstones::Tombstones;
use crate::state_machine::merge::duplicates::Duplicates;
use crate::state_machine::merge::newcomers::Newcomers;
use crate::state_machine::merge::policy::Admission;
use crate::state_machine::merge::rejection::Rejections;
use crate::values::address::Url;
use crate::values::config::{Config, ENVELOPE_BYTES};
use crate::values::error::Invalid;
use crate::values::event::Event;
use crate::values::id::NodeId;
use crate::values::identity::{Command, Identity, Metadata};
use crate::values::message::{MemberUpdate, MeshRequest, Reply, Sender, Status};
use crate::values::process_id;
use crate::values::reserved_keys;
use crate::values::rng::Rng;
use crate::values::time::{Instant, UnixTime};
use crate::values::view::{Counters, Member, View};
use incoming_calls::IncomingCalls;
use other_meshes::OtherMeshes;
use pending::{Pending, PendingRequest, Purpose};
use publication::Publication;
use std::sync::Arc;
use std::time::Duration;

/// One node of a mesh, as a state machine: no clock, no socket, no thread.
///
/// The caller passes [`Input::Tick`] to [`Node::handle`] when [`Node::deadline`] comes, and every other input when it
/// happens, and carries out the outputs. The same inputs at the same moments give the same outputs.
/// ```
/// use maia::node::{Input, Node, Output};
/// use maia::{Config, Identity, Instant, Rng, UnixTime};
///
/// let mut config = Config::default();
/// config.seeds.push("http://10.0.0.1:8000".parse()?);
/// let me = Identity::new("b3c1".parse()?, "billing".parse()?, "http://10.0.0.2:8000".parse()?);
/// let wall = UnixTime::from_unix_millis(1_767_225_600_000);
/// let mut node = Node::new(config, me, Instant::START, wall, Rng::from_seed(7))?;
///
/// // At its first deadline, the node sends a join request.
/// let outputs = node.handle(node.deadline(), Input::Tick { wall });
/// assert!(matches!(&outputs[0], Output::Send { to, .. } if to.as_str() == "http://10.0.0.1:8000"));
/// # Ok::<(), maia::Invalid>(())
/// ```
#[derive(Debug)]
pub struct Node {
    pub(super) config: Config,
    pub(super) local: LocalMember,
    pub(super) table: MembershipTable,
    pub(super) tombstones: Tombstones,
    pub(super) detector: DetectorState,
    pub(super) health: LocalHealth,
    pub(super) pending: Pending,
    pub(super) rng: Rng,
    /// The moment of the input that is being handled.
    pub(super) now: Instant,
    pub(super) started: Instant,
    /// The next gossip round.
    pub(super) next_round: Instant,
    /// The next heartbeat for 0.40 nodes.
    pub(super) next_legacy_heartbeat: Instant,
    pub(super) announcements: AnnouncementQueue,
    pub(super) join: Join,
    pub(super) extra_gossip: ExtraGossip,
    pub(super) probes: Probes,
    pub(super) leadership: Leadership,
    pub(super) campaign: Campaign,
    pub(super) voter: Voter,
    pub(super) succession: Succession,
    pub(super) quorum_check: QuorumCheck,
    pub(super) highest_term: HighestTerm,
    pub(super) newcomers: Newcomers,
    pub(super) duplicates: Duplicates,
    pub(super) admission: Admission,
    pub(super) rejections: Rejections,
    incoming_calls: IncomingCalls,
    pub(super) claims: Claims,
    pub(super) other_meshes: OtherMeshes,
    /// Requests to leave that are answered once the other members know.
    pub(super) leaving: Vec<RequestId>,
    /// When this node left last.
    pub(super) left_at: Instant,
    pub(super) publication: Publication,
    pub(super) counters: Counters,
    pub(super) outputs: Vec<Output>,
}

impl Node {
    /// Creates a node that joins at its first deadline. `now` is the current time, and `wall` the time of day. All
    /// random numbers come from `rng`.
    ///
    /// # Errors
    /// Names the invalid setting, the part of the identity that other nodes would reject (an unspecified URL, a record
    /// over `limits.record_bytes`), or `wall` if it is past the year 2099.
    pub fn new(
        config: Config,
        me: Identity,
        now: Instant,
        wall: UnixTime,
        mut rng: Rng,
    ) -> Result<Self, Invalid> {
        me.check(&config)?;
        let round = now + config.gossip_interval.mul_f64(rng.fraction());
        let process = process_id::draw_number(rng.clone(), &me.url, wall);
        let local = LocalMember::new(me, &config, now, wall, round, process)
            .ok_or_else(|| Invalid::new("wall", "the time of day is past the year 2099"))?;
        let mut node = Self {
            local,
            table: MembershipTable::default(),
            tombstones: Tombstones::default(),
            detector: DetectorState::new(&config, now),
            health: LocalHealth::default(),
            pending: Pending::default(),
            now,
            started: now,
            next_round: round,
            next_legacy_heartbeat: now + config.heartbeat_interval,
            announcements: AnnouncementQueue::default(),
            join: Join::new(&config, now),
            extra_gossip: ExtraGossip::default(),
            probes: Probes::default(),
            leadership: Leadership::new(Box::new(Bully::new(config.stable_after)), now),
            campaign: Campaign::default(),
            voter: Voter::new(now),
            succession: Succession::default(),
            quorum_check: QuorumCheck::default(),
            highest_term: HighestTerm::default(),
            newcomers: Newcomers::new(&config.limits, now),
            duplicates: Duplicates::default(),
            admission: Admission::default(),
            rejections: Rejections::default(),
            incoming_calls: IncomingCalls::default(),
            claims: Claims::default(),
            other_meshes: OtherMeshes::default(),
            leaving: Vec::new(),
            left_at: now,
            publication: Publication::new(now),
            counters: Counters::default(),
            outputs: Vec::new(),
            rng,
            config,
        };
        node.elect_leader();
        Ok(node)
    }

    /// Replaces the rule that names the leader, which is [`Bully`] by default. Call it before the first
    /// [`Node::handle`].
    #[must_use]
    pub fn with_election(mut self, election: impl Election + 'static) -> Self {
        self.set_election(Box::new(election));
        self
    }

    pub(crate) fn set_admission(&mut self, admission: Admission) {
        self.admission = admission;
    }

    pub(crate) fn set_failure_detector(&mut self, rule: Option<Box<dyn FailureDetector>>) {
        self.detector.rule = rule;
    }

    pub(crate) fn metadata(&self) -> &Metadata {
        self.local.record.metadata()
    }

    pub(crate) fn set_election(&mut self, election: Box<dyn Election>) {
        // The default rule may have named a leader already. Neither its claim nor its event has left this node.
        self.leadership = Leadership::new(election, self.now);
        self.outputs.clear();
        self.elect_leader();
    }

    /// Processes an input at the time `now`, and returns the resulting outputs in order.
    ///
    /// `now` must not be earlier than in the previous call.
    #[must_use = "outputs that are not carried out are messages that are never sent"]
    pub fn handle(&mut self, now: Instant, input: Input) -> Vec<Output> {
        self.now = now;
        self.notice_sleep(&input);
        match input {
            Input::Tick { wall } => self.tick(wall),
            Input::Receive {
                call,
                caller,
                request,
            } => self.receive(call, &caller, request),
            Input::Answer { exchange, answer } => self.answered(exchange, answer),
            Input::Command(command) => self.command(command),
        }
        self.conclude_recall();
        self.publication.changed_if(self.join.note_if_alone());
        if self.publication.is_due() {
            self.review_rejections();
            self.elect_leader_if_due();
        }
        self.update_lease();
        self.continue_announcements();
        self.plan_extra_gossip();
        if self.publication.begin(now) {
            self.outputs.push(Output::Changed);
        }
        std::mem::take(&mut self.outputs)
    }

    /// Changes the number of requests in the load that this node reports.
    pub(crate) fn set_active_requests(&mut self, active: u32) {
        self.local.set_active_requests(active);
    }

    /// When the next [`Input::Tick`] is due. A late tick is allowed: the node takes the delay into account.
    pub fn deadline(&self) -> Instant {
        if self.local.has_left() {
            return self.pending.deadline().unwrap_or(self.next_round);
        }
        [
            self.next_join(),
            self.extra_gossip.deadline(),
            self.announcements.deadline(),
            self.probes.deadline(),
            self.pending.deadline(),
            self.campaign.deadline(),
            self.succession.deadline(),
        ]
        .into_iter()
        .flatten()
        .chain([self.next_legacy_heartbeat, self.detector.deadline()])
        .fold(self.next_round, Instant::min)
    }

    fn tick(&mut self, wall: UnixTime) {
        let due = self.deadline().min(self.now);
        let suspended = self.local.set_wall(self.now, wall);
        self.campaign.was_suspended(suspended);
        let overslept = self.now.since(due).max(suspended);
        if self.is_pause(overslept) && !self.local.has_left() {
            self.repeat_probes(due);
        }
        self.detector
            .woke_up(self.now, due, self.config.dead_timeout);
        self.note_sleep(overslept);
        for exchange in self.pending.overdue(self.now) {
            self.outputs.push(Output::Abandon { exchange });
            self.timed_out(exchange);
        }
        if self.local.has_left() {
            let interval = self.config.gossip_interval;
            self.next_round = self.next_round.max(self.now + interval);
            self.drop_outdated_members();
            return;
        }
        self.end_overdue_probes();
        self.conclude_recall();
        if self.next_join().is_some_and(|due| self.now >= due) {
            self.try_to_join();
        }
        if self.now >= self.next_round {
            self.round();
        }
        if self.extra_gossip.take_turn(self.now) {
            self.gossip_extra();
        }
        if self.now >= self.next_legacy_heartbeat {
            self.send_legacy_heartbeats();
        }
        if self.now >= self.detector.deadline() {
            self.check_silence();
        }
    }

    /// This node's id. It changes only if a forged record uses up all incarnations until the year 2100.
    pub fn id(&self) -> &NodeId {
        self.local.id()
    }

    /// The sender of this node's requests and answers.
    pub fn sender(&self) -> Sender {
        Sender {
            id: self.local.id().clone(),
            mesh: self.config.mesh.clone(),
            recipient: None,
        }
    }

    /// The status of a member; `None` if no member has this id, or it is unverified.
    pub fn status(&self, id: &NodeId) -> Option<Status> {
        if id == self.id() {
            return Some(self.local.status());
        }
        let member = self.table.get(id).filter(|member| member.is_confirmed());
        member.map(|member| member.status)
    }

    /// The mesh as this node sees it now.
    pub fn view(&self) -> Arc<View> {
        let others = self.table.iter();
        let others = others.filter(|member| member.status != Status::Left);
        let mut members = Vec::with_capacity(self.table.len() + 1);
        members.push(self.view_of_self());
        members.extend(others.map(|member| self.view_of(member)));
        Arc::new(View {
            version: self.publication.version(),
            published: self.publication.time(),
            members,
            leader: self.leadership.leader().cloned(),
            leader_since: self.leadership.since(),
            joined: self.join.has_joined(),
            left: self.local.has_left(),
            seeds: self.join.seed_views(),
            counters: self.counters,
        })
    }

    fn view_of_self(&self) -> Member {
        let record = &self.local.record;
        Member {
            status: self.local.status(),
            since: self.started,
            heard: self.started,
            is_local: true,
            lease: self.campaign.lease,
            needs_votes: self.quorum().is_some(),
            quorum_problems: self.quorum_check.reported.clone(),
            seed_failures: Some(Arc::new(self.join.seed_failures())),
            rejects_this_node: self.rejections.is_unanimous,
            last_called: self.incoming_calls.last,
            is_unreached: self.incoming_calls.are_overdue,
            sees_mass_start: self.is_mass_start(),
            has_been_alone: self.join.has_been_alone(),
            ..Member::with_record(Arc::clone(record))
        }
    }

    fn view_of(&self, member: &MemberState) -> Member {
        let load = member.load();
        Member {
            record: Arc::clone(member.stated()),
            reached_at: member.found_at().cloned(),
            #[cfg(feature = "sim")]
            round: member.round(),
            load: load.load,
            load_round: load.round as u32,
            status: member.status,
            since: member.since,
            heard: member.last_heard() + self.detector.slept(),
            confirmed: member.is_confirmed(),
            verified: member.verification == Verification::Verified,
            is_unreachable: member.is_unreachable || member.rejects_this_node,
            is_local: false,
            lease: None,
            needs_votes: false,
            quorum_problems: None,
            seed_failures: None,
            rejects_this_node: member.rejects_this_node,
            last_called: None,
            is_unreached: false,
            sees_mass_start: false,
            has_been_alone: false,
            reason: member.reason,
        }
    }

    /// This node's own record, as it is sent to others.
    pub(crate) fn own_entry(&self) -> MemberUpdate {
        MemberUpdate {
            record: Arc::clone(&self.local.record),
            status: self.local.status(),
            leader: self.leadership.leader() == Some(self.id()),
        }
    }

    /// The records of one message to `recipient`: this node's own, the tombstone of the recipient if there is one, and
    /// `others`. If they take more than [`Config::max_message_bytes`], a random part of `others` is left out.
    pub(crate) fn message_to(
        &mut self,
        recipient: Option<&NodeId>,
        mut others: Vec<MemberUpdate>,
    ) -> Vec<MemberUpdate> {
        let mut entries = vec![self.own_entry()];
        // A forged record can make newer records of the recipient look outdated. Only the recipient can refute it.
        if let Some(last) = recipient.and_then(|id| self.tombstones.last_record(id)) {
            others.retain(|entry| entry.record.id != last.id);
            entries.push(MemberUpdate {
                record: Arc::clone(last),
                status: Status::Dead,
                leader: false,
            });
        }
        let size = |entry: &MemberUpdate| entry.record.size_bytes();
        let used: usize = ENVELOPE_BYTES + entries.iter().map(size).sum::<usize>();
        let mut room = self.config.max_message_bytes.saturating_sub(used);
        if others.iter().map(size).sum::<usize>() > room {
            let count = others.len();
            others = self.rng.sample(others, count);
            others.retain(|entry| {
                let fits = size(entry) <= room;
                room -= if fits { size(entry) } else { 0 };
                fits
            });
        }
        entries.append(&mut others);
        entries
    }

    pub(crate) fn report(&mut self, event: Event) {
        self.outputs.push(Output::Report(event));
    }

    pub(crate) fn reply(&mut self, call: RequestId, reply: Reply) {
        self.outputs.push(Output::Reply { call, reply });
    }

    /// Sends a request with the usual timeout, or with a longer one if it is gossip and answers are late.
    pub(crate) fn send(&mut self, to: Url, request: MeshRequest, purpose: Purpose) {
        let mut timeout = self.config.exchange_timeout;
        if matches!(purpose, Purpose::Gossip | Purpose::Digest) {
            timeout = self.health.timeout(timeout);
        }
        self.send_within(timeout, to, request, purpose);
    }

    pub(crate) fn send_within(
        &mut self,
        timeout: Duration,
        to: Url,
        request: MeshRequest,
        purpose: Purpose,
    ) {
        let recipient = match &purpose {
            // Any node may answer at the address of a seed.
            Purpose::Join => None,
            _ => self.expected_at(&to),
        };
        self.send_to(recipient, timeout, to, request, purpose);
    }

    /// The node that is at `url`, or was there last.
    pub(crate) fn expected_at(&self, url: &Url) -> Option<NodeId> {
        let member = self.table.at(url).map(MemberState::id);
        member
            .or_else(|| self.tombstones.at(url))
            .or_else(|| self.join.former.id_at(url))
            .cloned()
    }

    /// Sends a request that any other node than `recipient` rejects.
    pub(crate) fn send_to(
        &mut self,
        recipient: Option<NodeId>,
        timeout: Duration,
        to: Url,
        request: MeshRequest,
        purpose: Purpose,
    ) {
        let member = self.table.at(&to);
        let incarnation = member.map(|member| (member.id().clone(), member.incarnation()));
        let exchange = self.pending.begin(PendingRequest {
            to: to.clone(),
            purpose,
            recipient: incarnation,
            sent: self.now,
            until: self.now + timeout,
        });
        let from = Sender {
            recipient,
            ..self.sender()
        };
        self.outputs.push(Output::Send {
            exchange,
            from,
            to,
            request,
        });
    }

    fn command(&mut self, command: Command) {
        let is_urgent = matches!(command, Command::Drain);
        match self.apply(command) {
            Ok(true) => {
                self.publication.changed();
                if self.local.has_left() {
                    return;
                }
                self.elect_leader();
                if is_urgent {
                    self.notify_members();
                } else {
                    self.announcements.add_change();
                }
            }
            Ok(false) => {}
            Err(reason) => self.report(Event::CommandRejected(reason)),
        }
    }

    /// Applies a command. True if other members must be notified at once.
    fn apply(&mut self, command: Command) -> Result<bool, Invalid> {
        let mut info = self.local.info().clone();
        let mut metadata = self.local.record.metadata().clone();
        match command {
            Command::Load(load) => {
                self.local.set_load(load);
                return Ok(false);
            }
            Command::Seeds(urls) => {
                self.take_seeds(urls);
                return Ok(false);
            }
            Command::Metadata(pairs) => metadata = reserved_keys::keep(&metadata, &pairs)?,
            Command::UpdateMetadata(changes) => metadata = metadata.updated(&changes)?,
            Command::Forget(id) => return self.forget(&id),
            Command::ForgetAddress(url) => return Ok(self.forget_everywhere(&url)),
            Command::Decommission => return Ok(self.publish_forgotten(&info.url)),
            Command::Services(services) => info.services = services,
            Command::Agents(agents) => info.agents = agents,
            Command::Url(url) => info.url = url,
            Command::Drain => return Ok(self.local.set_draining(true)),
            Command::Undrain => return Ok(self.local.set_draining(false)),
            Command::AddLeaderTask => return Ok(self.local.count_leader_task(1)),
            Command::RemoveLeaderTask => return Ok(self.local.count_leader_task(-1)),
            Command::LeaderTaskReturned { term } => {
                self.report(Event::LeaderTaskReturned { term });
                return Ok(false);
            }
            Command::LeaderTaskPanicked { message, pause } => {
                self.report(Event::LeaderTaskPanicked { message, pause });
                return Ok(false);
            }
        }
        if self.local.publishes(&info, &metadata) {
            return Ok(false);
        }
        self.local.set_info(info, metadata)?;
        Ok(true)
    }
}
