#!/usr/bin/env python3
"""Checks that each mechanism of the protocol has a test that fails without it.

The script copies the tracked files and inserts a statement at the beginning of each function in the table. The statement
switches the mechanism off while an environment variable names it, so that one build is enough for all of them. Each test must
pass with its mechanism and fail without it.

    tests/checks/mechanisms.py              all mechanisms
    tests/checks/mechanisms.py tombstones   mechanisms whose name contains "tombstones"
"""

import os
import re
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

BUILD_TIMEOUT, TEST_TIMEOUT = 1800, 300  # seconds

# mechanism, file in maia/src, function, statement that switches it off, test file, test
MECHANISMS = [
    ("tombstones", "state_machine/membership_table/tombstones.rs", "block", "return false;",
     "membership::leaving", "a_node_that_missed_a_leave_does_not_bring_the_member_back"),
    ("tombstones against pushed records", "state_machine/membership_table/tombstones.rs", "block", "return false;",
     "membership::leaving", "old_gossip_does_not_bring_back_removed_members"),
    ("contacting lost members", "state_machine/gossip.rs", "find_lost", "return;",
     "membership::partition", "a_ten_minute_partition_heals_without_the_seed"),
    ("deployments stay apart", "state_machine/node/misdirected.rs", "may_be_of_other_deployment", "return false;",
     "membership::two_meshes", "replicas_of_two_deployments_stay_apart_if_one_gets_an_address_of_the_other"),
    ("finding a restarted member", "state_machine/node/misdirected.rs", "may_be_of_other_deployment", "return true;",
     "membership::two_meshes", "a_node_that_restarts_without_a_seed_is_found_again_if_a_name_identifies_it"),
    ("greeting a restarted seed", "state_machine/node/responses.rs", "greet_restarted_seed", "return;",
     "membership::join::former_members", "a_seed_that_restarts_without_its_folder_hears_of_a_member_within_a_round"),
    ("no search at the address of a member", "state_machine/membership_table/tombstones.rs", "to_contact",
     "return self.urls().take(1).cloned().collect();",
     "gossip::idle_cost", "each_event_ends_in_a_small_mesh"),
    ("local health", "state_machine/failure_detector/local_health.rs", "is_strained", "return false;",
     "failure_detection::late_answers", "late_answers_do_not_multiply_the_calls_of_thirty_members"),
    ("local health: longer timeouts", "state_machine/failure_detector/local_health.rs", "timeout", "return usual;",
     "failure_detection::late_answers", "a_slow_seed_lets_a_hundred_members_join"),
    ("local health: fewer exchanges", "state_machine/failure_detector/local_health.rs", "fanout", "return usual;",
     "failure_detection::late_answers", "eighty_members_form_a_mesh_with_twice_the_time_that_they_need_when_idle"),
    ("local health: timeouts of helpers", "state_machine/failure_detector/local_health.rs", "counts_helpers", "return true;",
     "failure_detection::late_answers", "the_timeout_of_a_helper_causes_no_probe_of_that_helper"),
    ("local health: not in small meshes", "state_machine/failure_detector/local_health.rs", "is_mesh_small", "return false;",
     "failure_detection::late_answers", "a_small_mesh_soon_avoids_machines_that_are_off_and_soon_finds_them_again"),
    ("the end of introductions", "state_machine/join/progress.rs", "next_introduction", "return self.introductions.front();",
     "failure_detection::late_answers", "a_newcomer_on_a_slow_link_introduces_itself_for_only_a_round"),
    ("mass start: few introductions", "state_machine/join/mass_start.rs", "is_mass_start", "return false;",
     "membership::join::mass_start", "a_node_calls_few_members_in_a_mass_start"),
    ("mass start: few announcements", "state_machine/join/mass_start.rs", "is_part_of_mass_start", "return false;",
     "membership::join::mass_start", "newcomers_that_complete_their_records_call_few_members"),
    ("mass start: extra gossip", "state_machine/join/mass_start.rs", "plan_extra_gossip", "return;",
     "membership::join::mass_start", "extra_gossip_completes_a_mass_start_within_a_round"),
    ("mass start: only new members count", "state_machine/join/mass_start.rs", "is_new", "return true;",
     "membership::join::mass_start", "a_few_newcomers_are_known_at_once"),
    ("the driver yields", "runtimes/driver.rs", "yield_now", "return;",
     "embedding::driver", "queued_requests_do_not_keep_the_driver_on_its_thread"),
    ("aligned rounds", "state_machine/gossip.rs", "align_rounds", "return;",
     "gossip::exchange", "different_start_times_do_not_make_digests_larger"),
    ("compact digests", "state_machine/gossip/sync.rs", "takes_digests", "return false;",
     "gossip::exchange", "an_idle_mesh_of_a_hundred_nodes_sends_few_bytes"),
    ("direct probes", "state_machine/failure_detector/probe.rs", "probe_silent",
     "self.table.update(id, |member| member.probe = ProbeState::Failed); return self.check_silence_soon();",
     "failure_detection::suspicion", "probes_keep_false_suspicions_rare_when_gossip_is_slow"),
    ("indirect probes", "state_machine/failure_detector/probe.rs", "probe_indirectly", "return self.probes_failed(id);",
     "failure_detection::suspicion", "a_member_that_only_some_can_reach_is_not_suspected"),
    ("indirect probes under loss", "state_machine/failure_detector/probe.rs", "probe_indirectly", "return self.probes_failed(id);",
     "failure_detection::suspicion", "a_healthy_member_is_rarely_suspected_at_thirty_percent_loss"),
    ("sleep of the node itself", "state_machine/failure_detector.rs", "woke_up", "return;",
     "failure_detection::suspicion::pauses", "a_node_whose_network_returns_some_seconds_after_its_sleep_marks_no_member"),
    ("pauses: probes begin again", "state_machine/failure_detector/pause.rs", "repeat_probes", "return;",
     "failure_detection::suspicion::pauses", "a_probe_that_a_pause_has_interrupted_begins_again"),
    ("pauses: suspects are probed again", "state_machine/failure_detector/pause.rs", "repeat_probes", "return;",
     "failure_detection::suspicion::pauses", "a_suspect_is_probed_again_after_a_pause"),
    ("pauses: probes that have just failed begin again", "state_machine/failure_detector/pause.rs", "awaits_verdict", "return member.probe.is_in_flight();",
     "failure_detection::suspicion::pauses", "a_member_whose_probes_failed_just_before_a_pause_is_probed_again"),
    ("probes when many members are silent", "state_machine/failure_detector/probe.rs", "probe_silent_directly", "return;",
     "failure_detection::suspicion::pauses", "each_member_behind_a_large_partition_is_probed_in_time"),
    ("time for a new connection to a seed", "state_machine/join.rs", "join_timeout", "return self.config.exchange_timeout;",
     "membership::join::slow_networks", "nodes_join_over_tls_with_a_round_trip_of_600_ms"),
    ("former members: called at the start", "state_machine/join/recall.rs", "set_former_members", "return;",
     "membership::join::former_members", "a_restarted_node_without_seeds_has_joined_only_when_it_knows_its_members"),
    ("former members: forgotten addresses", "state_machine/forget.rs", "forget_addresses", "return;",
     "membership::join::former_members", "no_member_calls_a_node_that_has_left_for_good"),
    ("former members: a mesh that was left is rejected", "state_machine/join/recall.rs", "is_from_former_mesh", "return false;",
     "membership::join::former_members", "a_member_that_missed_the_leave_does_not_merge_the_two_meshes"),
    ("former members: no old list after a leave", "state_machine/leave.rs", "drop_outdated_members", "return;",
     "membership::join::former_members", "a_node_that_rejoins_after_long_does_not_trust_its_old_members"),
    ("members taken from the answer of a member", "state_machine/merge.rs", "may_take_via_member", "return false;",
     "security::vouched", "a_mass_join_costs_each_node_a_limited_number_of_exchanges"),
    ("limit on members taken from answers", "state_machine/merge.rs", "may_take_via_member", "return true;",
     "membership::two_meshes", "a_node_that_invents_members_does_not_fill_the_member_list"),
    ("verification of new members", "state_machine/membership_table/member.rs", "is_confirmed", "return true;",
     "security::forged", "a_forged_node_never_becomes_a_member"),
    ("refuting forged records", "state_machine/merge.rs", "refute", "return;",
     "security::forged", "a_node_refutes_a_forged_record_once"),
    ("stable leader", "state_machine/election.rs", "leader", "return contenders.next().map(|greatest| greatest.id);",
     "leader::election", "a_node_that_keeps_crashing_does_not_become_leader"),
    ("address conflicts", "state_machine/address_conflict.rs", "may_take_address", "return true;",
     "membership::restart", "two_nodes_that_share_an_address_are_reported"),
    ("limit on new ids", "state_machine/merge/newcomers.rs", "admit", "return true;",
     "security::bounds", "unknown_ids_beyond_the_burst_limit_are_rejected"),
    ("verification that a member left", "state_machine/merge.rs", "check_leave", "return self.mark_left(id, record.as_deref());",
     "membership::leaving", "a_reported_leave_is_ignored_if_the_member_answers"),
    ("unreachable members", "state_machine/failure_detector/probe.rs", "request_failed", "return;",
     "failure_detection::suspicion", "a_member_that_nobody_can_reach_is_sent_no_requests"),
    ("one machine runs a list", "jobs/schedule.rs", "is_runner", "return list.is_open();",
     "replicated_work::jobs", "only_the_first_replica_runs_a_batch"),
    ("results that stay", "jobs.rs", "result_id", "return ResultId { is_failure, run: self.run };",
     "replicated_work::jobs", "results_stay_when_the_first_machine_comes_back"),
    ("end dates", "jobs.rs", "may_be_over", "return false;",
     "replicated_work::jobs", "a_machine_that_was_off_for_months_neither_runs_nor_removes_its_lists_at_once"),
    ("deleted lists stay deleted", "jobs.rs", "end", "return;",
     "replicated_work::jobs", "lists_are_finished_in_spite_of_random_faults"),
    ("seeds that lead to several nodes", "state_machine/join.rs", "shared_seeds", "return Vec::new();",
     "membership::join", "nodes_whose_only_seed_is_a_load_balancer_find_each_other"),
    ("no leader after a long sleep", "state_machine/election/leader.rs", "long_sleep", "return Duration::MAX;",
     "leader::election", "a_paused_leader_does_not_name_itself_when_it_resumes"),
    ("no leader until a member answers", "state_machine/election/leader.rs", "has_nobody_to_ask", "return true;",
     "leader::leases", "a_node_that_resumes_without_network_names_no_leader_until_the_members_are_dead"),
    ("leases: short votes are renewed in time", "state_machine/election/voting.rs", "renew_in_time", "return;",
     "failure_detection::mixed_timers", "a_leader_keeps_its_lease_among_members_with_any_other_timers"),
    ("leases need a majority", "state_machine/election/voting.rs", "quorum", "return None;",
     "leader::leases", "another_rule_and_another_detector_give_no_second_leader"),
    ("leases: one vote at a time", "state_machine/election/voter.rs", "is_free_for", "return true;",
     "leader::leases", "a_member_refuses_its_vote_while_another_candidate_has_it"),
    ("leases: no vote after a start", "state_machine/election/voter.rs", "new", "return Self { promise: None, abstains_until: now };",
     "leader::leases", "voters_that_restart_elect_no_second_leader"),
    ("leases: returned votes", "state_machine/election/voter.rs", "release_if_withdrawn", "return;",
     "leader::leases", "a_leader_that_leaves_returns_its_votes"),
    ("leases: time of a suspension", "state_machine/election/campaign.rs", "was_suspended", "return;",
     "leader::leases", "a_short_suspension_counts_against_the_lease"),
    ("leases: turns in a vacancy", "state_machine/election/succession.rs", "take_turns", "return;",
     "leader::failover", "a_partition_that_takes_the_next_candidates_too_costs_a_step_for_each"),
    ("leases: polls", "state_machine/election/succession.rs", "has_won_poll", "return true;",
     "leader::failover", "a_member_without_a_link_to_the_leader_disturbs_nothing"),
    ("leases: a leader without votes gives up", "state_machine/election/succession.rs", "give_up", "return;",
     "leader::failover", "a_leader_with_a_link_to_only_one_member_is_replaced"),
    ("leases: a node that is behind asks nobody", "state_machine/election/succession.rs", "is_behind", "return false;",
     "leader::failover", "a_starved_node_does_not_pile_up_requests"),
    ("leases: takeover", "state_machine/election/succession.rs", "yields_to", "return false;",
     "leader::failover", "a_greater_id_takes_over_with_a_short_gap"),
    ("leases: members without candidacy", "state_machine/election/leader.rs", "mode", "if self.local.record.candidacy().is_some() { return Mode::ByVotes; }",
     "leader::failover", "beside_a_member_without_candidacy_the_leader_is_replaced_when_it_is_dead"),
    ("leases: members with the task", "values/record.rs", "has_leader_task", "return false;",
     "leader::candidates", "a_member_without_the_task_does_not_take_it_away"),
    ("leases: young claims", "values/record.rs", "is_young", "return false;",
     "leader::candidates", "the_starts_of_a_node_without_seeds_do_not_disturb_the_leader"),
    ("leases: crashed members are not too many", "state_machine/election/quorum.rs", "run_together", "return true;",
     "leader::expected_nodes", "the_replacement_of_a_crashed_member_is_not_one_too_many"),
    ("terms of other members", "state_machine/election/term.rs", "observe", "return false;",
     "leader::leases", "a_term_rises_after_a_leader_whose_clock_was_ahead"),
    ("stale records", "state_machine/merge/staleness.rs", "is_stale", "return false;",
     "membership::ghosts", "a_member_that_dies_in_a_deployment_is_gone_within_both_timeouts"),
    ("missed rounds", "state_machine/local_member.rs", "skip_rounds", "return;",
     "membership::ghosts", "a_node_that_was_away_passes_no_dead_member_on_to_a_new_one"),
    ("limits of a failure detector", "state_machine/failure_detector/policy.rs", "limited", "return self;",
     "failure_detection::failure_detector", "a_patient_detector_keeps_no_member_beyond_the_dead_timeout"),
    ("refused connections", "state_machine/failure_detector/probe.rs", "connection_refused", "return;",
     "failure_detection::failure_detector", "a_crashed_process_is_dead_after_seven_to_nine_seconds"),
    ("merge policy for seeds", "state_machine/join.rs", "admits_seed", "return true;",
     "gossip::merge_policy", "a_node_does_not_join_through_a_seed_that_it_does_not_admit"),
    ("poison jobs", "jobs/crashes.rs", "is_poison", "return false;",
     "replicated_work::poison", "a_job_that_ends_its_process_fails_after_three_crashes_and_no_other_does"),
    ("suspected jobs run alone", "jobs/crashes.rs", "must_run_alone", "return false;",
     "replicated_work::jobs::crashes", "each_poison_request_fails_after_a_few_crashes_and_no_other_does"),
    ("other replicas count crashes", "jobs/crashes.rs", "count_crash", "return;",
     "replicated_work::jobs::crashes", "crashes_are_counted_although_each_restart_has_an_empty_disk"),
    ("claims are acknowledged first", "jobs/schedule.rs", "is_acknowledged", "return true;",
     "replicated_work::jobs::crashes", "the_last_member_finishes_the_other_requests_and_waits_with_the_suspects"),
    ("the last member runs no suspect", "jobs/crashes.rs", "endangers_last_machine", "return false;",
     "replicated_work::jobs::crashes", "a_poison_job_leaves_one_of_three_members_without_a_supervisor"),
    ("a process that answers has not crashed", "jobs/crashes.rs", "is_running", "return false;",
     "replicated_work::jobs::crashes", "a_machine_that_was_only_cut_off_has_not_crashed"),
    ("others run the batches of an isolating machine", "jobs/schedule.rs", "has_room", "return self.places > 0;",
     "replicated_work::jobs::crashes", "other_machines_run_the_batches_while_a_suspect_runs_alone"),
    ("replicas move", "jobs/placement.rs", "choose_replicas", "return terms.keepers.clone();",
     "replicated_work::jobs::replaced", "batches_survive_the_replacement_of_all_machines"),
    ("handover of replicas", "jobs/placement.rs", "is_handed_over", "return true;",
     "replicated_work::jobs::replaced", "all_replicas_can_leave_at_once_if_one_machine_stays"),
    ("spare replicas are removed", "jobs/placement.rs", "remove_spare_replicas", "return;",
     "replicated_work::jobs::replaced", "a_machine_stands_in_until_the_absent_one_is_back"),
    ("bandwidth of moving replicas", "jobs/copies.rs", "pace", "return Duration::ZERO;",
     "replicated_work::jobs::replaced", "replicas_move_slowly_unless_a_machine_waits_for_them"),
    ("updates have only the changes", "jobs/list.rs", "describe", "if acknowledged > 0 { return self.describe(0); }",
     "replicated_work::jobs::messages", "messages_stay_short_while_a_long_batch_runs"),
    ("results are read after a start only when they are final", "jobs.rs", "knows_results", "return true;",
     "replicated_work::jobs::replaced", "a_machine_that_starts_again_hears_the_others_before_clients_read_its_results"),
    ("admission waits for a replica", "jobs/admission.rs", "judge", "return Admission::Accepted;",
     "replicated_work::jobs::admission", "a_batch_is_refused_and_never_runs_if_the_other_machines_have_stopped_answering"),
    ("a paused machine asks before it answers", "jobs/reading.rs", "freshness", "return Freshness::Current;",
     "replicated_work::jobs::reading", "a_machine_that_was_paused_asks_before_it_answers"),
    ("requests that may have begun", "jobs/repeats.rs", "may_have_begun", "return false;",
     "replicated_work::jobs::repeats", "no_request_is_new_twice_in_spite_of_random_faults"),
    ("jobs are lent to members with free places", "jobs/sharing.rs", "lend_jobs", "return;",
     "replicated_work::jobs::sharing", "members_that_join_later_share_a_backlog_within_their_limits"),
    ("finished batches are settled", "jobs/review.rs", "is_settled", "return false;",
     "replicated_work::jobs::many", "finished_batches_cost_nothing_after_the_start"),
    ("unchanged jobs are not examined", "jobs/schedule.rs", "stays_due", "return true;",
     "replicated_work::jobs::many", "a_new_job_makes_the_scheduler_examine_no_other_open_job"),
    ("copied folders of jobs", "runtimes/tokio/jobs/identity.rs", "has_copy", "return false;",
     "replicated_work::lasting_jobs", "a_member_with_a_copied_folder_is_a_replica_of_its_own"),
    ("one name for all seeds", "runtimes/tokio/network/transport.rs", "is_for_any_node", "return false;",
     "membership::seed_names", "an_instance_has_joined_only_when_it_knows_another_one_that_runs"),
    ("metadata: the library's pairs stay", "values/reserved_keys.rs", "is_reserved", "return false;",
     "gossip::commands", "new_metadata_keeps_the_pairs_of_the_library"),
    ("metadata: no change, no message", "state_machine/local_member.rs", "publishes", "return false;",
     "gossip::commands", "commands_that_change_nothing_send_nothing"),
    ("announcements: one in flight", "state_machine/node/pending.rs", "is_announcing_to", "return false;",
     "gossip::commands", "a_member_has_one_announcement_in_flight_and_then_gets_the_newest_record"),
    ("announcements: rate limit", "state_machine/gossip/announcement_queue.rs", "take_change", "return std::mem::take(&mut self.has_change);",
     "gossip::commands", "a_hundred_changes_in_a_second_take_few_bytes"),
    ("merge policy: asked in each round", "state_machine/merge/removal.rs", "review_members", "return;",
     "gossip::merge_policy", "a_member_that_the_policy_no_longer_admits_is_removed_and_learns_why"),
    ("merge policy: a new record removes its member", "state_machine/merge/removal.rs", "review_answer", "return;",
     "gossip::merge_policy", "a_member_whose_new_record_is_not_admitted_is_removed_at_once"),
    ("merge policy: gossip of a removed member is rejected", "state_machine/merge/removal.rs", "check_sender_of_list", "return Ok(());",
     "gossip::merge_policy", "a_member_that_the_policy_no_longer_admits_is_removed_and_learns_why"),
    ("merge policy: the removed member reports it", "state_machine/merge/removal.rs", "note_rejection", "return;",
     "gossip::merge_policy", "a_member_that_the_policy_no_longer_admits_is_removed_and_learns_why"),
    ("merge policy: a rejected node does not lead", "state_machine/merge/removal.rs", "review_rejections", "return;",
     "gossip::merge_policy::rejection", "a_follower_does_not_lead_while_its_ban_is_rolled_out_or_after_a_restart"),
    ("merge policy: only all members stop a node", "state_machine/merge/removal.rs", "do_all_members_reject", "return true;",
     "gossip::merge_policy::rejection", "one_wrong_list_stops_no_healthy_member"),
    ("merge policy: a rejected node asks the others", "state_machine/merge/removal.rs", "ask_next_member", "return;",
     "gossip::merge_policy::rejection", "a_follower_among_many_members_learns_of_its_ban_within_three_rounds"),
    ("merge policy: a rejection expires", "state_machine/merge/rejection.rs", "begin_round", "return;",
     "gossip::merge_policy::rejection", "a_node_leads_again_after_the_end_of_its_only_member_that_rejected_it"),
    ("merge policy: a removed member stops no node", "state_machine/merge/removal.rs", "has_removed", "return false;",
     "gossip::merge_policy::rejection", "two_nodes_that_reject_each_other_are_two_meshes"),
    ("merge policy: the removed member returns", "state_machine/merge/removal.rs", "note_admission", "return;",
     "gossip::merge_policy", "a_removed_member_returns_when_it_is_admitted_again"),
    ("selectors have the last word", "load_balancing/selector/selection.rs", "accepts", "return true;",
     "load_balancing::client::late_binding::selectors", "a_waiting_request_goes_to_no_refused_member_even_if_its_own_drains"),
    ("selectors get no empty list", "load_balancing/selector/selection.rs", "select", "return self.selector.select(request, members, &mut self.rng);",
     "load_balancing::balancer", "a_selector_is_not_asked_to_choose_among_none"),
    ("selectors get the next members", "load_balancing/selector/selection.rs", "pass_over", "return false;",
     "load_balancing::balancer", "a_selector_that_accepts_no_healthy_member_is_offered_the_others"),
    ("the port is closed with the server", "runtimes/tokio/inbound/shared_listener.rs", "drop", "return;",
     "embedding::tokio", "the_port_is_free_when_the_server_has_been_dropped"),
    ("mixed timers: time for slower members", "state_machine/failure_detector/policy.rs", "for_interval_of", "return self;",
     "failure_detection::mixed_timers", "a_rolling_update_of_the_timers_raises_no_alarm"),
    ("mixed timers: rounds follow the same interval", "state_machine/gossip.rs", "has_same_interval", "return true;",
     "failure_detection::mixed_timers", "one_node_with_half_the_interval_adds_little_traffic"),
    ("mixed timers: a record of unknown age is probed", "state_machine/merge/staleness.rs", "can_judge", "return true;",
     "failure_detection::mixed_timers", "new_nodes_do_not_pass_on_the_last_slow_member_after_its_crash"),
    ("calling a member with a forged leave", "state_machine/gossip.rs", "call_if_not_left", "return;",
     "security::forged_leaves", "the_mesh_converges_after_mutual_forged_leaves"),
    ("seeded choices", "runtimes/driver.rs", "request_rng", "return Rng::random();",
     "embedding::driver", "the_same_seed_gives_the_same_choices"),
    ("queue: late binding with one member", "load_balancing/choice.rs", "expecting_members", "return self;",
     "load_balancing::client::late_binding::changing_members", "a_new_member_shares_the_backlog_of_the_only_one"),
    ("queue: returned by a member that leaves", "runtimes/tokio/inbound/limited_service.rs", "can_move", "return false;",
     "load_balancing::client::late_binding::changing_members", "a_member_that_leaves_returns_its_queue_beyond_retries_and_their_budget"),
    ("queue: kept by the last member", "runtimes/tokio/inbound/limited_service.rs", "can_move", "return true;",
     "load_balancing::client::late_binding::changing_members", "the_last_member_works_off_its_queue_after_it_has_left"),
    ("queue: moved to the last member", "runtimes/tokio/outbound/client/attempts/late_binding.rs", "is_shutting_down", "return false;",
     "load_balancing::client::late_binding::changing_members", "the_last_member_gets_the_requests_that_have_waited_for_it_when_it_drains"),
    ("queue: rejected before the end", "runtimes/tokio/inbound/shutdown.rs", "reject_queued_requests", "return;",
     "load_balancing::client::late_binding::changing_members", "a_request_that_gets_no_slot_before_the_end_of_a_shutdown_is_rejected"),
    ("queue: room for the first request", "load_balancing/selector/concurrency_limit.rs", "first_size", "return None;",
     "load_balancing::fair_queueing", "small_requests_pass_a_large_one_only_while_they_leave_room_for_it"),
    ("queue: published slots", "load_balancing/selector/concurrency_limit.rs", "of_member", "return Arc::new(Self::unpublished(slots, max_queued, now));",
     "load_balancing::client::late_binding::changing_members", "a_new_number_of_slots_is_published"),
    ("ids: a vote is for one process", "state_machine/election/voter.rs", "is_for", "return self.candidate.node == record.id;",
     "membership::kept_ids", "two_processes_with_one_id_never_both_lead"),
    ("ids: the number of a process", "values/process_id.rs", "of", "return Self { node: record.id.clone(), mark: Mark::Address(record.info.url.clone()) };",
     "membership::kept_ids", "two_processes_with_one_id_and_one_address_never_both_lead"),
    ("ids: the leader renews beside a duplicate", "state_machine/election/succession.rs", "is_hidden_leader", "return false;",
     "membership::kept_ids", "two_processes_with_one_id_never_both_lead"),
    ("ids: no support for a duplicate", "state_machine/election/succession.rs", "supported_towards", "return self.voter.holder(self.now).cloned();",
     "membership::kept_ids", "the_second_process_with_the_id_of_the_leader_does_not_claim_to_lead"),
    ("ids: duplicates are reported", "state_machine/merge/duplicates.rs", "count", "return false;",
     "membership::kept_ids", "both_processes_name_the_other_one_once"),
    ("ids: a duplicate as the seed", "state_machine/node/responses.rs", "duplicate_in", "return None;",
     "membership::kept_ids", "a_node_does_not_take_a_seed_with_its_id_for_itself"),
    ("ids: restarts are reported", "state_machine/merge.rs", "report_update", "return;",
     "membership::kept_ids", "a_restart_is_reported_once_with_the_new_address"),
    ("protocol thread", "runtimes/tokio/protocol_thread.rs", "runtime", "return Handle::current();",
     "failure_detection::busy", "a_job_that_occupies_the_only_thread_runs_once_and_its_member_stays_alive"),
    ("protocol thread: reservations", "runtimes/tokio/protocol_thread.rs", "runtime", "return Handle::current();",
     "load_balancing::client::late_binding::runtimes", "a_request_gets_a_slot_although_the_runtime_that_has_reserved_it_stands_still"),
    ("protocol thread: held slots", "runtimes/tokio/protocol_thread.rs", "runtime", "return Handle::current();",
     "load_balancing::client::late_binding::runtimes", "a_held_slot_expires_after_the_end_of_the_runtime_that_has_granted_it"),
    ("broken connections to dead members", "runtimes/tokio/outbound/breaker.rs", "break_connection", "return;",
     "failure_detection::busy", "requests_to_a_frozen_member_end_when_it_is_dead"),
    ("unreached: no rival of the leader", "state_machine/election/voting.rs", "is_rival",
     "if !member.is_confirmed() { return member.stated().is_rival_of(&self.local.record); }",
     "leader::small_networks", "three_members_from_the_start"),
    ("unreached: reported", "state_machine/node/reachability.rs", "check_reachability", "return;",
     "failure_detection::unreached", "an_instance_that_nobody_reaches_learns_of_it_once_each_time"),
    ("unreached: time for slower members", "state_machine/node/reachability.rs", "slower_interval", "return self.config.gossip_interval;",
     "failure_detection::unreached", "a_member_that_gossips_seldom_is_not_taken_for_a_firewall"),
    ("updates: a pair keeps a leader", "state_machine/merge/removal.rs", "note_refusal", "return;",
     "gossip::merge_policy::rejection", "the_old_half_of_a_pair_leads_while_the_other_has_a_new_schema"),
    ("updates: a refused leader still stops a node", "state_machine/merge/removal.rs", "note_refusal",
     "self.rejections.refused.insert(record.id.clone(), Duration::ZERO);",
     "gossip::merge_policy::rejection", "a_banned_process_does_not_lead_when_its_fleet_is_replaced"),
    ("rollouts: roll call", "state_machine/election/roll_call.rs", "uncleared_roll", "return None;",
     "leader::rollouts", "a_rollout_with_a_short_lease_hardly_pauses_the_task"),
    ("rollouts: a roll call as soon as all are listed", "state_machine/election/roll_call.rs", "has_new_roll", "return false;",
     "leader::rollouts", "a_short_surge_is_enough_for_a_roll_call"),
    ("rollouts: a roll call lists all expected nodes", "state_machine/election/roll_call.rs", "lists_all_expected_nodes", "return true;",
     "leader::rollouts::safety", "a_majority_with_a_shorter_lease_waits_for_a_leader_that_it_does_not_know"),
    ("rollouts: a roll call needs each answer", "state_machine/election/campaign.rs", "is_complete", "return 2 * self.promises.len() > self.roll.len();",
     "leader::rollouts::safety", "a_majority_with_a_shorter_lease_waits_for_a_leader_that_does_not_answer"),
    ("rollouts: a roll call needs each answer, in any partition", "state_machine/election/campaign.rs", "is_complete", "return 2 * self.promises.len() > self.roll.len();",
     "leader::rollouts::safety", "restarts_during_a_partition_give_no_second_lease"),
    ("rollouts: a promise alone is no vote", "state_machine/election/voter.rs", "validity", "return duration;",
     "leader::rollouts::safety", "a_new_process_does_not_renew_the_lease_of_a_minority"),
    ("rollouts: a roll call drops earlier votes", "state_machine/election/campaign.rs", "replace_votes", "return self.votes.extend(call.promises.clone());",
     "leader::rollouts::safety", "a_roll_call_ends_the_votes_of_earlier_processes"),
    ("rollouts: a roll call drops late votes", "state_machine/election/campaign.rs", "counts_request", "return true;",
     "leader::rollouts::safety", "a_vote_of_an_earlier_process_does_not_count_if_it_arrives_after_the_roll_call"),
    ("rollouts: only listed processes answer a roll call", "state_machine/election/campaign.rs", "proves_presence", "return true;",
     "leader::rollouts::safety", "only_the_listed_process_answers_a_roll_call"),
    ("rollouts: a clearance is for one process", "state_machine/election/roll_call.rs", "accept_clearance", "return self.voter.end_abstention();",
     "leader::rollouts::safety", "a_clearance_is_for_one_process"),
    ("rollouts: a shorter lease is published", "state_machine/election/voting.rs", "must_publish", "return renewed.expires > lease.expires;",
     "leader::rollouts::safety", "a_lease_that_a_roll_call_shortens_is_published_at_once"),
    ("rollouts: handover without votes", "state_machine/election/handover.rs", "follows_handover", "return false;",
     "leader::rollouts", "a_rollout_without_expected_nodes_hardly_pauses_the_task"),
    ("rollouts: no handover from a dead leader", "state_machine/election/handover.rs", "follows_handover", "return true;",
     "leader::rollouts", "the_successor_of_a_dead_leader_waits_for_a_rival"),
    ("rollouts: a unanimous ballot does not wait", "state_machine/election/handover.rs", "is_unanimous", "return false;",
     "leader::rollouts", "a_rollout_with_the_default_lease_hardly_pauses_the_task"),
    ("rollouts: a handover needs each promise", "state_machine/election/handover.rs", "is_unanimous", "return true;",
     "leader::rollouts", "without_the_promise_of_a_member_the_successor_waits_and_asks_seldom"),
    ("rollouts: an early ballot", "state_machine/election/handover.rs", "ask_again_early", "return;",
     "leader::rollouts", "a_rollout_with_the_default_lease_hardly_pauses_the_task"),
    ("rollouts: an early poll", "state_machine/election/handover.rs", "poll_again_early", "return;",
     "leader::rollouts", "a_rollout_with_the_default_lease_hardly_pauses_the_task"),
    ("rollouts: early requests become rare", "state_machine/election/handover.rs", "next_early_request", "return self.now + self.config.gossip_interval / FIRST_PAUSE_DIVISOR;",
     "leader::rollouts", "without_the_promise_of_a_member_the_successor_waits_and_asks_seldom"),
    ("rollouts: a refused instance does not lead", "state_machine/merge/removal.rs", "note_refusing_seed", "return;",
     "membership::readiness", "an_instance_that_its_seed_refuses_neither_leads_nor_is_ready"),
    ("rollouts: a stranger stops no leader", "state_machine/merge/removal.rs", "is_established", "return false;",
     "membership::readiness", "a_stranger_at_the_address_of_a_seed_does_not_stop_a_lone_leader"),
    ("rollouts: the first instance is ready", "state_machine/join/progress.rs", "note_if_alone", "return false;",
     "membership::readiness", "the_first_instance_is_ready_when_all_its_seeds_are_silent_although_it_has_no_majority"),
]


# Added to the copy of maia/src/lib.rs. It reads the variable once, because some of the functions are called very often.
IS_OFF = """
pub(crate) fn is_off(mechanism: &str) -> bool {
    static OFF: std::sync::OnceLock<String> = std::sync::OnceLock::new();
    OFF.get_or_init(|| std::env::var("MECHANISM_OFF").unwrap_or_default()) == mechanism
}
"""


def copy_tracked_files(root: Path, copy: Path) -> None:
    listed = subprocess.run(["git", "ls-files", "-z"], cwd=root, check=True, capture_output=True, text=True)
    for name in filter(None, listed.stdout.split("\0")):
        (copy / name).parent.mkdir(parents=True, exist_ok=True)
        # The copy needs a new modification time. Otherwise cargo would reuse an earlier build.
        shutil.copyfile(root / name, copy / name)


def insert_switch(source: Path, mechanism: str, file: str, function: str, statement: str) -> None:
    path = source / file
    switch = f'if crate::is_off("{mechanism}") {{ {statement} }}'
    # The signature ends at the first brace. A declaration in a trait has a semicolon before it, and an example a slash.
    signature = rf"(?m)^[^/\n]*\bfn {function}\b[^;{{]*\{{\n"
    text, count = re.subn(signature, lambda found: f"{found[0]}{switch}\n", path.read_text())
    if count != 1:
        sys.exit(f"{mechanism}: expected one function {function} in {file}, found {count}")
    path.write_text(text)


def main() -> int:
    root = Path(__file__).resolve().parents[2]
    chosen = [row for row in MECHANISMS if all(word in row[0] for word in sys.argv[1:])]
    if not chosen:
        sys.exit("no mechanism has this name")
    with tempfile.TemporaryDirectory() as copy:
        copy_tracked_files(root, Path(copy))
        source = Path(copy, "maia/src")
        with open(source / "lib.rs", "a") as lib:
            lib.write(IS_OFF)
        for row in chosen:
            insert_switch(source, *row[:4])

        def cargo_test(timeout: int, *arguments: str, off: str = "", **options) -> subprocess.CompletedProcess:
            # `timeout` also stops the test, not only cargo.
            command = ["timeout", str(timeout), "cargo", "test", "--locked", "--quiet", "-p", "maia-tests", *arguments]
            env = os.environ | {"CARGO_TARGET_DIR": str(root / "target/mechanisms"), "MECHANISM_OFF": off}
            return subprocess.run(command, cwd=copy, env=env, text=True, check=False, **options)

        def outcome(file: str, test: str, off: str) -> str:
            selection = ["--test", "maia", "--", "--include-ignored", "--exact", f"{file}::{test}"]
            result = cargo_test(TEST_TIMEOUT, *selection, off=off, capture_output=True)
            if result.returncode == 124:
                return f"does not end within {TEST_TIMEOUT} s"
            return "passes" if "1 passed" in result.stdout else "fails" if "1 failed" in result.stdout else "does not run"

        if cargo_test(BUILD_TIMEOUT, "--no-run", "--test", "maia").returncode != 0:
            sys.exit("the tests do not compile with the switches")
        problems = 0
        for mechanism, *_, file, test in chosen:
            with_it, without_it = outcome(file, test, off=""), outcome(file, test, off=mechanism)
            is_ok = (with_it, without_it) == ("passes", "fails")
            problems += not is_ok
            print(f"{'ok' if is_ok else 'FAILED'}: {mechanism}: {file} {test} {with_it}; without it, {without_it}", flush=True)
    print(f"{len(chosen)} mechanisms, {problems} problems")
    return min(problems, 1)


if __name__ == "__main__":
    sys.exit(main())
