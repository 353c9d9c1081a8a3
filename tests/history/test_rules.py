#!/usr/bin/env python3
"""Tests the rules on hand-made histories, and the plans of faults. It starts no node."""

import pathlib
import sys
import tempfile
import unittest

sys.dont_write_bytecode = True

import faults
import rules
from history import Execution, Fault, History, Operation

ALL_NODES = faults.NODES


class Scene(unittest.TestCase):
    """Builds a history. Each request takes 0.1 s, and the next one begins a minute later."""

    def setUp(self):
        self.history, self.time = History(), 100

    def add(self, kind, subject, status=200, is_final=False, seconds=0.1, **facts):
        self.history.operations.append(Operation(kind, subject, "g1", self.time, self.time + seconds, status, facts, is_final))
        self.time += 60

    def fault(self, kind, *nodes):
        """A fault that is active during the next request."""
        self.history.faults.append(Fault(kind, list(nodes or ["w1"]), self.time - 1, self.time + 1))

    def execute(self, kind, subject, key=None, after=0.05):
        self.history.executions.append(Execution(kind, subject, "w1", self.time + after, key))

    def turn(self, question, seen="", session="s", **more):
        self.execute("chat", question)
        self.add("turn", session, question=question, seen=seen.split(), worker="w1", **more)

    def create(self, agent="response", subject="job", text="job", **more):
        self.add("create", subject, agent=agent, text=text, **more)

    def inspect(self, files=None, panics=()):
        self.add("inspect", "w1", is_final=True, files=files or {}, panics=panics)

    def expect(self, *violated):
        self.assertEqual([it.rule for it in rules.judge(self.history)], list(violated))


class Sessions(Scene):
    def test_a_whole_history_holds(self):
        self.turn("a")
        self.turn("b", "a")
        self.turn("c", "a b", is_final=True)
        self.expect()

    def test_a_turn_without_a_response_may_be_stored_or_not(self):
        self.turn("a", status=0)
        self.turn("b", status=502)
        self.turn("c", "b", is_final=True)
        self.expect()

    def test_a_stale_history_is_a_violation(self):
        self.turn("a")
        self.fault("kill", "w2")
        self.turn("b")
        self.expect("a turn does not see earlier ones")

    def test_a_partition_or_a_stall_excuses_a_stale_history_but_no_loss(self):
        for kind in ("partition", "stall"):
            self.setUp()
            self.turn("a")
            self.fault(kind)
            self.turn("b")
            self.expect()
            self.turn("c", "b", is_final=True)
            self.expect("a session has lost turns")

    def test_a_run_that_has_waited_for_its_replicas_may_be_stale(self):
        self.turn("a")
        self.execute("chat", "b", after=0.4)
        self.turn("b", seconds=0.5)
        self.expect()

    def test_a_turn_may_die_with_a_worker_that_was_alone(self):
        for kinds, violated in [(["isolate", "kill"], []), (["kill"], ["a session has lost turns"])]:
            self.setUp()
            for kind in kinds:
                self.fault(kind)
            self.turn("a")
            self.turn("b", is_final=True)
            self.expect(*violated)

    def test_only_the_last_look_of_the_audit_counts(self):
        self.turn("a")
        self.turn("b", is_final=True)
        self.assertTrue(rules.judge(self.history)[0].may_heal)
        self.turn("c", "a b", is_final=True)
        self.expect()
        self.turn("d", is_final=True, status=503)
        self.expect("a session fails after the faults")

    def test_a_turn_is_stored_once_however_often_it_has_run(self):
        self.turn("a")
        self.turn("b", "a a")
        self.expect("a turn is stored twice")
        self.history.executions.append(Execution("chat", "a", "w2", 100.06))
        self.expect("a turn is stored twice")

    def test_a_turn_that_has_run_twice_may_move(self):
        self.turn("a")
        self.turn("b", "a")
        self.turn("c", "b a", is_final=True)
        self.expect("turns are out of order")
        self.history.executions.append(Execution("chat", "a", "w2", 100.06))
        self.expect()

    def test_turns_may_be_interleaved_but_not_reversed(self):
        for seen, violated in [("b a c", []), ("c b a", ["turns are out of order"])]:
            self.setUp()
            self.turn("a")
            self.fault("partition")
            self.turn("b")
            self.fault("partition")
            self.turn("c", "a")
            self.turn("d", seen, is_final=True)
            self.expect(*violated)

    def test_sessions_do_not_mix(self):
        self.turn("a", session="other")
        self.turn("b", "a")
        self.expect("a session has turns of another one")


class DeletedSessions(Scene):
    def test_a_deleted_session_begins_again(self):
        self.turn("a")
        self.add("delete_session", "s", deleted_on=ALL_NODES)
        self.turn("b")
        self.turn("c", "b", is_final=True)
        self.expect()
        self.turn("d", is_final=True)
        self.expect("a session has lost turns")

    def test_a_deletion_excuses_no_loss_in_another_session(self):
        self.turn("a")
        self.add("delete_session", "other", deleted_on=ALL_NODES)
        self.turn("b", is_final=True)
        self.expect("a session has lost turns")

    def test_a_complete_deletion_holds_at_once(self):
        self.turn("a")
        self.add("delete_session", "s", deleted_on=ALL_NODES)
        self.turn("b", "a")
        self.expect("a deleted turn is back")

    def test_a_deletion_that_a_node_has_missed_holds_in_the_end(self):
        self.turn("a", client="eve")
        self.add("forget", "eve", deleted_on=ALL_NODES[1:])
        self.fault("isolate")
        self.turn("b", "a", client="eve")
        self.expect()
        self.turn("c", "a", client="eve", is_final=True)
        self.inspect({"sessions.jsonl": ["a"]})
        self.expect("a deleted turn is back", "deleted data is on a disk")

    def test_a_deletion_without_a_response_may_have_happened_or_not(self):
        for seen in ("", "a"):
            self.setUp()
            self.turn("a")
            self.add("delete_session", "s", status=0)
            self.turn("b", seen, is_final=True)
            self.expect()


class Runs(Scene):
    def test_only_an_agent_with_keys_may_execute_twice(self):
        for agent, violated in [("once", ["a run has executed twice"]), ("tool", ["a run has executed twice"]), ("keyed", [])]:
            self.setUp()
            self.execute(agent, "r", "r")
            self.execute(agent, "r", "r")
            self.add("run", "r", status=502, agent=agent)
            self.expect(*violated)

    def test_a_background_run_keeps_its_key(self):
        self.execute("keyed", "job")
        self.create("keyed")
        self.expect("a background run has lost its Idempotency-Key")

    def test_a_success_needs_an_execution(self):
        self.add("run", "r", agent="once", end="done", answer="r")
        self.create("once")
        self.add("read", "job", state="completed")
        self.expect("a run has succeeded without executing", "a background run has succeeded without executing")

    def test_a_client_gets_its_own_answer(self):
        self.execute("once", "r")
        self.add("run", "r", agent="once", end="done", answer="other")
        self.expect("an answer is wrong")

    def test_a_stream_is_whole_or_has_an_error(self):
        for text, status, has_error, violated in [
            ("ab", 200, False, []),
            ("a", 200, True, []),
            ("a", 0, False, []),
            ("a", 200, False, ["a stream ends early without an error"]),
            ("aa", 0, False, ["an answer is wrong"]),
        ]:
            self.setUp()
            self.add("stream", "s", status, expected="ab", text=text, has_error=has_error)
            self.expect(*violated)


class Objects(Scene):
    def test_an_object_may_be_unavailable_but_not_missing(self):
        self.create()
        self.add("read", "job", 503)
        self.add("read", "job", 0)
        self.expect()
        self.fault("partition")
        self.add("read", "job", 404)
        self.add("read", "job", 404, is_final=True)
        self.expect("an acknowledged object is lost", "404 for a stored object")

    def test_only_the_disk_of_a_node_that_was_alone_may_lose_an_object(self):
        for kinds, violated in [(["stall", "wipe"], []), (["wipe"], ["an acknowledged object is lost"]), (["stall"], ["an acknowledged object is lost"])]:
            self.setUp()
            for kind in kinds:
                self.fault(kind, "g1")
            self.create()
            self.add("read", "job", 404, is_final=True)
            self.expect(*violated)

    def test_an_object_ends(self):
        self.create()
        self.add("read", "job", state="in_progress", is_final=True)
        self.expect("an object never ends")
        self.add("read", "job", state="completed", is_final=True)
        self.expect()

    def test_a_final_state_stays(self):
        self.create()
        self.add("read", "job", state="completed")
        self.add("read", "job", state="in_progress")
        self.expect("a final state has changed")

    def test_a_crash_may_fail_a_run_but_maintenance_may_not(self):
        for kind, violated in [("kill", []), ("drain", ["work has failed without a cause"]), ("terminate", ["work has failed without a cause"])]:
            self.setUp()
            self.fault(kind)
            self.create("once")
            self.add("read", "job", state="failed")
            self.expect(*violated)

    def test_a_deleted_object_stays_deleted(self):
        self.create()
        self.add("delete", "job")
        self.fault("isolate")
        self.add("read", "job", state="completed")
        self.add("read", "job", 404, is_final=True)
        self.expect()
        self.add("read", "job", state="completed", is_final=True)
        self.expect("a deleted object is back")

    def test_a_replica_that_returns_does_not_serve_a_deleted_object(self):
        self.create()
        self.add("delete", "job")
        self.fault("kill")
        self.add("read", "job", state="completed")
        self.expect("a deleted object is back")

    def test_the_text_of_a_file_may_stay_on_a_disk_as_long_as_its_batch(self):
        self.create("file", "file", "text")
        self.create("batch", "batch", "text")
        self.add("delete", "file")
        self.inspect({"lines": ["text"]})
        self.expect()
        self.add("delete", "batch")
        self.inspect({"lines": ["text"]})
        self.expect("deleted data is on a disk")
        self.inspect()
        self.expect()

    def test_a_batch_has_one_right_result_for_each_request(self):
        for results, violated in [
            (["aa", "bb"], []),
            (["aa"], ["a batch has not one result for each request"]),
            (["aa", "bb", "bb"], ["a batch has not one result for each request"]),
            (["aa", "ba"], ["an answer is wrong"]),
            (["aa", ["b", None]], ["work has failed without a cause"]),
        ]:
            self.setUp()
            self.create("batch", prompts=["a", "b"])
            self.add("download", "job", is_final=True, results=[list(it) for it in results])
            self.expect(*violated)


class Nodes(Scene):
    def test_a_node_ends_only_when_it_is_told_to(self):
        self.add("exit", "w1", signal="SIGKILL", code=-9)
        self.add("exit", "w1", signal="SIGTERM", code=0)
        self.add("recovery", "mesh", problems=[])
        self.expect()
        self.add("exit", "w1", signal="SIGTERM", code=None)
        self.add("exit", "w1", signal=None, code=1)
        self.add("recovery", "mesh", problems=["no leader"])
        self.inspect(panics=["thread 'main' panicked"])
        self.expect("a graceful shutdown has failed", "a node has exited", "the mesh does not recover", "a node has panicked")

    def test_a_mesh_that_refuses_everything_proves_nothing(self):
        self.turn("a")
        self.add("run", "r", 503, agent="once")
        self.assertEqual(rules.gaps(self.history), ["run", "stream", "create", "read"])

    def test_a_stored_history_is_the_same(self):
        self.fault("kill")
        self.turn("a", "b c")
        with tempfile.TemporaryDirectory() as folder:
            path = pathlib.Path(folder, "history.jsonl")
            self.history.save(path)
            self.assertEqual(History.load(path), self.history)


class Plans(unittest.TestCase):
    def test_a_seed_has_one_plan(self):
        short, long, other = (faults.plan(seed, seconds, faults.KINDS, 3) for seed, seconds in [(1, 60), (1, 300), (2, 60)])
        self.assertEqual(short, long[: len(short)])
        self.assertNotEqual(short, other)

    def test_five_minutes_have_every_fault_and_overlaps_that_the_mesh_can_survive(self):
        for seed in range(50):
            rounds = faults.plan(seed, 300, faults.KINDS, 3)
            self.assertEqual({step.kind for steps in rounds for step in steps}, set(faults.KINDS))
            self.assertEqual(max(map(len, rounds)), 3)
            for steps in rounds:
                self.assertFalse({step.kind for step in steps[1:]} & faults.DESTRUCTIVE)
                parts = [part for step in steps for part in step.parts]
                self.assertEqual(len(parts), len(set(parts)))

    def test_the_rules_name_faults_that_exist(self):
        named = rules.SEPARATIONS | rules.ABSENCES | rules.DISK_FAULTS | rules.WRONG_CLOCKS
        self.assertEqual(named - set(faults.KINDS), {"stall"})
        self.assertEqual(rules.NODE_COUNT, len(ALL_NODES))


if __name__ == "__main__":
    unittest.main()
