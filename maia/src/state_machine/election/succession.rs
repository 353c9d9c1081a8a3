//! Who asks for votes, in a mesh whose members all have `expected_nodes`.
//!
//! Here the votes say who leads, and the failure detector has no part in it. The leader renews its votes all the time. If they expire or
//! are returned, the office is vacant, whether the leader has crashed, has left or is badly connected.
//!
//! In a vacancy, the candidate that the rule names has the first turn. After each step without a leader, a node passes over one more
//! candidate, until the rule names the node itself. (The skew time of VRRP: RFC 9568, section 6.1.) A node whose turn has come polls
//! the members, and claims leadership only if the votes of a majority are free. A poll changes nothing, so a node that alone has lost
//! its link to the leader disturbs no other. (Pre-vote: Ongaro, “Consensus: Bridging Theory and Practice”, 2014, section 9.6.)
//!
//! A member that the rule prefers to the leader polls too. It takes over if it reaches a majority and the leader agrees.
//!
//! None of this is needed for the safety of leases, which rests on `voter.rs`, `voting.rs` and `roll_call.rs` alone.

use super::succession_state::{Answer, Polling, Succession};
use crate::state_machine::membership_table::member::MemberState;
use crate::state_machine::node::Node;
use crate::state_machine::node::pending::Purpose;
use crate::values::id::NodeId;
use crate::values::message::{MeshRequest, Reply, Status};
use crate::values::process_id::ProcessId;
use crate::values::record::Record;
use std::sync::Arc;
use std::time::Duration;

/// The gossip rounds within which a member that claims to lead must have been heard, so that the claim counts without a request for a vote.
const FRESH_ROUNDS: u32 = 3;

/// The polls that a member must leave unanswered to count as out of reach.
const UNANSWERED_POLLS: u32 = 3;

impl Node {
    /// The time for which each candidate has the turn.
    fn step(&self) -> Duration {
        self.lease_duration() / 10
    }

    /// The time after which a poll or a ballot is repeated. So a candidate has two attempts in its turn.
    pub(super) fn retry_interval(&self) -> Duration {
        (self.step() / 2).max(Duration::from_millis(1))
    }

    /// The time between two polls of a node that has polled for long.
    fn slow_poll_interval(&self) -> Duration {
        self.lease_duration().min(self.config.gossip_interval)
    }

    /// For how long an answer counts, and a claim without the support of a majority is kept.
    fn answer_lifetime(&self) -> Duration {
        self.lease_duration() / 2
    }

    fn claims_leadership(&self) -> bool {
        self.local.record.claims_leadership()
    }

    /// Whether a timeout has passed that this node has not handled yet. It then asks no member until its next tick: if each input
    /// takes it longer than the retry interval, each answer would cause another request to all members.
    fn is_behind(&self) -> bool {
        self.pending
            .deadline()
            .is_some_and(|until| until < self.now)
    }

    /// Applies the rule, gives up the claim if this node may no longer lead, and returns the leader.
    pub(super) fn elect_by_votes(&mut self) -> Option<NodeId> {
        self.succession.favourite = self.favourite();
        if self.claims_leadership() && self.succession.favourite.is_none() {
            self.withdraw_claim();
        }
        self.may_name_leader().then(|| self.claimant()).flatten()
    }

    /// The result of the rule. Only the claim of the incumbent counts: that of a crashed leader stays in the table until it is dead.
    fn favourite(&self) -> Option<NodeId> {
        let mut candidates = self.candidates();
        let may_lead = candidates.iter().any(|it| it.id() == self.local.id());
        if !may_lead || !self.may_name_leader() {
            return None;
        }
        let succession = &self.succession;
        candidates.retain(|it| !succession.passed_over.contains(it.id()));
        let is_incumbent = |id| succession.incumbent.as_ref() == Some(id);
        let candidates = candidates.iter();
        let mut candidates = candidates.map(|it| it.for_rule(is_incumbent(it.id())));
        self.leadership.elect(&mut candidates)
    }

    /// The member to name as the leader. A node without a link to the leader learns of its claim by gossip.
    fn claimant(&self) -> Option<NodeId> {
        if self.claims_leadership() {
            return Some(self.local.id().clone());
        }
        let claims = |member: &&MemberState| member.leadership_claim() == Some(true);
        let known = [self.voter.holder(self.now), self.leadership.leader()];
        let known = known.into_iter().filter_map(|id| self.table.get(id?));
        let detector_time = self.detector.time(self.now);
        let fresh = self.table.iter().rev().filter(|member| {
            member.status == Status::Alive
                && member.silent(detector_time) < FRESH_ROUNDS * self.config.gossip_interval
        });
        let claimant = known.chain(fresh).find(claims);
        claimant.map(|member| member.id().clone())
    }

    /// Follows the votes, takes turns, polls, and asks for votes. It runs after each input.
    pub(super) fn update_succession(&mut self) {
        self.follow_incumbent();
        if self.claims_leadership() && !self.keeps_claim() {
            self.give_up();
        }
        if !self.claims_leadership() {
            self.take_turns();
            self.poll();
        }
        if self.claims_leadership() {
            self.run_ballot();
        }
        self.succession.vote_expires = self.voter.expires(self.now);
    }

    /// Begins or ends a vacancy if the incumbent has changed.
    fn follow_incumbent(&mut self) {
        self.release_returned_vote();
        let own = self.local.id();
        let holder = self.voter.holder(self.now).filter(|id| *id != own);
        let incumbent = self.claims_leadership().then_some(own).or(holder);
        if incumbent == self.succession.incumbent.as_ref() {
            return;
        }
        let last = self.succession.incumbent.take();
        let last = last.filter(|id| incumbent.is_none() && id != own);
        self.succession = Succession {
            incumbent: incumbent.cloned(),
            changed_at: self.now,
            passed_over: last.into_iter().collect(),
            failed_at: self.succession.failed_at,
            waits_until: self.succession.waits_until,
            ..Succession::default()
        };
        self.elect_leader();
    }

    /// In a vacancy, passes over the favourite when its turn has ended.
    fn take_turns(&mut self) {
        if self.succession.turn_ends.is_some_and(|end| self.now >= end) {
            let succession = &mut self.succession;
            let favourite = succession.favourite.take();
            let favourite = favourite.filter(|id| id != self.local.id());
            succession.passed_over.extend(favourite);
            succession.turn_ends = None;
            self.elect_leader();
        }
        let end = self.now + self.step();
        let succession = &mut self.succession;
        let waits_for_other = succession.incumbent.is_none()
            && (succession.favourite.as_ref()).is_some_and(|id| id != self.local.id());
        succession.turn_ends = waits_for_other.then(|| succession.turn_ends.unwrap_or(end));
    }

    /// While the rule names this node, asks the members whom they support, and claims leadership if their answers allow it.
    fn poll(&mut self) {
        if self.succession.favourite.as_ref() != Some(self.local.id()) {
            self.succession.polling = None;
            return;
        }
        if self.has_won_poll() {
            self.local.claim_leadership(true, false);
            self.publication.changed();
            self.follow_incumbent();
            return;
        }
        let began = self.now.max(self.succession.waits_until);
        let first = Polling { began, next: began };
        let mut polling = self.succession.polling.unwrap_or(first);
        if self.now >= polling.next && !self.is_behind() {
            let has_just_begun = self.now.since(polling.began) < self.lease_duration();
            polling.next = if has_just_begun {
                self.now + self.retry_interval()
            } else {
                self.now + self.slow_poll_interval()
            };
            let answers = &mut self.succession.answers;
            answers.retain(|id, _| self.table.get(id).is_some());
            for url in self.choose_voters(None) {
                // The record does not claim to lead, which makes the request a poll.
                let candidate = self.own_entry();
                let request = MeshRequest::Vote {
                    candidate,
                    term: 0,
                    cleared: None,
                };
                self.send_within(self.vote_timeout(), url, request, Purpose::Poll);
            }
        }
        self.succession.polling = Some(polling);
    }

    /// Whether the votes of a majority are free, or a majority has answered and the leader agrees that this node takes over.
    fn has_won_poll(&self) -> bool {
        let is_for_this_node = |answer: &Answer| answer.supports.as_ref() == Some(self.local.id());
        let is_free = |answer: &Answer| answer.supports.is_none() || is_for_this_node(answer);
        let answers = || self.recent_answers(self.answer_lifetime());
        let own_vote = usize::from(self.succession.incumbent.is_none());
        let free = own_vote + answers().filter(|(_, answer)| is_free(answer)).count();
        let leads = |id| self.table.get(id).and_then(MemberState::leadership_claim) == Some(true);
        let is_invited = answers().any(|(id, answer)| is_for_this_node(answer) && leads(id));
        self.is_majority(free) || is_invited && self.is_majority(1 + answers().count())
    }

    fn recent_answers(&self, age: Duration) -> impl Iterator<Item = (&NodeId, &Answer)> {
        let answers = self.succession.answers.iter();
        answers.filter(move |(_, answer)| self.now.since(answer.arrived) < age)
    }

    fn is_majority(&self, count: usize) -> bool {
        self.quorum().is_some_and(|quorum| count >= quorum)
    }

    /// How many members this node reaches, itself included, if it polls and they are no majority.
    pub(super) fn reached_minority(&self) -> Option<usize> {
        self.succession.polling?;
        let age = UNANSWERED_POLLS * self.slow_poll_interval();
        let reached = 1 + self.recent_answers(age).count();
        (!self.is_majority(reached)).then_some(reached)
    }

    /// Notes the `reply` of `member` to a poll.
    pub(crate) fn count_poll(&mut self, member: &NodeId, reply: &Reply) {
        if self.succession.polling.is_none() {
            return;
        }
        self.note_answer(member, reply);
        let is_taken = matches!(
            reply,
            Reply::Vote {
                leader: Some(_),
                ..
            }
        );
        if is_taken && self.succession.incumbent.is_none() {
            self.poll_again_early();
        }
    }

    /// Notes whom `member` supports, by its `reply` to a poll or to a request for a vote.
    pub(super) fn note_answer(&mut self, member: &NodeId, reply: &Reply) {
        let (Reply::Vote { leader, .. } | Reply::Election(leader)) = reply else {
            return;
        };
        if let Reply::Vote { vote, .. } = reply {
            self.highest_term
                .observe(vote.highest_term, None, self.wall());
        }
        if self.is_confirmed(member) {
            let answer = Answer {
                arrived: self.now,
                supports: leader.clone(),
            };
            self.succession.answers.insert(member.clone(), answer);
        }
    }

    /// Whether a majority supports the claim of this node. A member that may not vote yet can do that, too.
    fn is_supported(&self) -> bool {
        let answers = self.recent_answers(self.answer_lifetime());
        let own = Some(self.local.id());
        let support = answers.filter(|(_, answer)| answer.supports.as_ref() == own);
        self.campaign.lease.is_some() || self.is_majority(1 + support.count())
    }

    /// Renews the lease. False if it has expired, or if the claim has found no majority.
    fn keeps_claim(&mut self) -> bool {
        if self.campaign.lease.is_some() {
            self.renew_lease();
            return self.campaign.lease.is_some();
        }
        let is_new = self.now.since(self.succession.changed_at) < self.answer_lifetime();
        self.is_supported() || is_new && !self.has_rival()
    }

    /// Whether a member has answered that it keeps a claim of its own.
    fn has_rival(&self) -> bool {
        let mut answers = self.succession.answers.iter();
        answers.any(|(id, answer)| answer.supports.as_ref() == Some(id))
    }

    /// Withdraws the claim after a failure, and leaves the first turn to another candidate.
    fn give_up(&mut self) {
        // The pause is random, so that two candidates that have split the votes do not meet again.
        let pause = self.step().mul_f64(1.0 + 2.0 * self.rng.fraction());
        self.succession.waits_until = self.now + pause;
        // A node whose links have failed it does not take over again at once. One that was only slower than a rival may.
        if !self.has_rival() {
            self.succession.failed_at = self.now;
        }
        self.withdraw_claim();
    }

    /// Ends the lease. The withdrawn claim returns the votes, so that the next leader need not wait until they expire.
    fn withdraw_claim(&mut self) {
        self.local.claim_leadership(false, false);
        self.end_campaign();
        self.publication.changed();
        if !self.local.has_left() {
            self.notify_members();
        }
        self.follow_incumbent();
    }

    /// Asks for votes if that is due, and begins the lease a moment after a majority has voted. In that moment the other answers
    /// arrive with their terms, and a leader that has just returned its votes ends its task. A [unanimous](super::handover) ballot
    /// needs no such moment, unless the program has no task: it then checks the lease before each action, which may still run.
    fn run_ballot(&mut self) {
        let is_due = self.campaign.next_request.is_none_or(|due| self.now >= due);
        if (is_due || self.has_new_roll()) && !self.is_behind() {
            self.request_votes();
        }
        if self.campaign.lease.is_some() {
            return;
        }
        self.ask_again_early();
        let lease = self.won_lease();
        let begins = self.succession.lease_begins.take();
        let begins = begins.unwrap_or(self.now + self.retry_interval());
        let may_begin_early = self.local.record.has_leader_task() && self.is_unanimous();
        match lease {
            Some(_) if self.now < begins && !may_begin_early => {
                self.succession.lease_begins = Some(begins);
            }
            Some(lease) => {
                self.campaign.lease = Some(lease);
                self.publication.changed();
            }
            None => {}
        }
    }

    /// Answers a poll or a request for a vote with the candidate that this node supports, and the time for which it promises its vote to the sender.
    pub(super) fn answer_candidate(
        &mut self,
        sender: &Arc<Record>,
        term: u64,
    ) -> (Option<NodeId>, Duration) {
        self.follow_incumbent();
        let member = self.table.get(&sender.id);
        let asks_for_vote = sender.claims_leadership()
            && (member.and_then(MemberState::leadership_claim) == Some(true)
                || self.is_hidden_leader(sender));
        if asks_for_vote && self.claims_leadership() && self.yields_to(sender, term) {
            self.withdraw_claim();
        }
        if self.claims_leadership() {
            let favourite = self.succession.favourite.as_ref();
            let invited = favourite.filter(|id| **id == sender.id && !sender.claims_leadership());
            let supported = invited.unwrap_or(self.local.id());
            return (Some(supported.clone()), Duration::ZERO);
        }
        let valid_for = if asks_for_vote {
            self.vote_for(sender)
        } else {
            Duration::ZERO
        };
        (self.supported_towards(sender), valid_for)
    }

    /// Whether `sender` has the vote of this node, while the member list has the record of another process with its id.
    fn is_hidden_leader(&self, sender: &Record) -> bool {
        let is_other =
            |member: &MemberState| ProcessId::of(member.stated()) != ProcessId::of(sender);
        self.voter.is_held_by(sender, self.now) && self.table.get(&sender.id).is_some_and(is_other)
    }

    /// The candidate that this node names to `sender`. If another process with the id of `sender` has the vote, this node names
    /// itself. Otherwise both processes would count on its support, and neither would give up after they have split the votes.
    fn supported_towards(&self, sender: &Record) -> Option<NodeId> {
        let holder = self.voter.holder(self.now)?;
        if *holder == sender.id && !self.voter.is_held_by(sender, self.now) {
            return Some(self.local.id().clone());
        }
        Some(holder.clone())
    }

    /// Whether this node withdraws its claim for `rival`: the rule prefers the rival, or both have begun at once and the rival
    /// comes first. The term tells a new rival from an earlier leader whose request arrives late.
    fn yields_to(&self, rival: &Arc<Record>, term: u64) -> bool {
        let ballot = self.campaign.ballot.as_ref();
        let takes_over = self.succession.favourite.as_ref() == Some(&rival.id)
            && ballot.is_none_or(|ballot| term > ballot.term);
        let has_own_vote = self.voter.holder(self.now) == Some(self.local.id());
        takes_over || has_own_vote && !self.is_supported() && self.is_outranked_by(rival)
    }
}
