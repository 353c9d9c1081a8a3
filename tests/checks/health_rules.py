#!/usr/bin/env python3
"""Checks that each rule about the health of model servers has a scenario with whole daemons that fails without it.

The switches work as in mechanisms.py. Each test must pass with its rule and fail without it.

    tests/checks/health_rules.py          all rules
    tests/checks/health_rules.py probe    rules whose name contains "probe"
"""

import os
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import NamedTuple

from mechanisms import (
    BUILD_TIMEOUT,
    IS_OFF,
    TEST_TIMEOUT,
    copy_tracked_files,
    insert_switch,
)

SOURCE = "astromesh-core/models/src"

ONE = "layouts::one_request::each_fault_ends_alike_in_each_layout"
ONE_PAID = "layouts::one_request::each_fault_ends_alike_beside_a_paid_fallback"
SERIES = "layouts::series::a_broken_server_is_avoided_alike_in_each_layout"
SERIES_PAID = "layouts::series::a_broken_server_is_avoided_alike_beside_a_paid_fallback"


class Rule(NamedTuple):
    name: str
    file: str
    function: str
    # It switches the rule off, at the beginning of the function.
    statement: str
    # Below astromeshd/tests/models/.
    test: str
    # Selects among the scenarios of a sweep of layouts.
    scenario: str = ""


BREAKER, QUERIES, GIVE_UP = "health/breaker.rs", "health/breaker/queries.rs", "health/give_up.rs"
RULES = [
    Rule("an open circuit is avoided", QUERIES, "availability", "return Availability::Ready;", SERIES, "First Whole Status(401)"),
    Rule("one request tests a half-open circuit", BREAKER, "begin_test", "return;", SERIES_PAID, "Both Whole Slow(500)"),
    Rule("an answer closes a circuit", BREAKER, "close", "return Effects::default();", "retries::pauses::the_pause_of_a_failing_server_grows_until_it_answers"),
    Rule("back-off", BREAKER, "back_off", "return;", SERIES, "First Whole Status(500)"),
    Rule("back-off behind a held fallback", "choosing_servers/failed_attempts.rs", "passed_on", "return;", SERIES_PAID, "Both Whole Proxy(502)"),
    Rule("a bad request is excused", BREAKER, "excuse", "return;", "retries::pauses::requests_that_fail_everywhere_pause_no_server"),
    Rule("refusals eject", BREAKER, "count_refusal", "return 0;", SERIES, "First Whole Status(400)"),
    Rule("a crash counts once", BREAKER, "set_crashed", "return;", "retries::crashes::servers_that_have_crashed_before_end_no_later_request"),
    Rule("a health check closes a circuit", BREAKER, "reach", "return false;", SERIES, "First Whole Freeze(Nothing)"),
    Rule("a stall opens a circuit", BREAKER, "set_engine_state", "return false;", ONE, "First Stream Stall(Words)"),
    Rule("a probe convicts", BREAKER, "end_probe", "return Effects::default();", SERIES_PAID, "Both Whole Slow(500)"),
    Rule("suspicion alone does not convict", "health/breaker/breakdowns.rs", "record_failure",
         "return Judgement { is_broken: true, needs_probe: false };", SERIES_PAID, "BadInput Stream ErrorEvent(Head)"),
    Rule("a request that would fail again moves alone", QUERIES, "would_fail", "return false;",
         "bystanders::broken_servers::a_request_whose_stream_breaks_twice_moves_alone"),
    Rule("the next try of a client that has left goes elsewhere", QUERIES, "has_left", "return false;", ONE, "Leaves Whole"),
    Rule("Retry-After excludes", QUERIES, "exclusion", "return None;",
         "retries::accounts::a_node_asks_for_the_rest_of_an_answer_only_after_the_time_in_retry_after"),
    Rule("a queue waits for a circuit", QUERIES, "wait_left", "return None;",
         "bystanders::restarts::a_queue_waits_for_a_restart_if_the_fallback_lacks_its_api"),
    Rule("open circuits are published", QUERIES, "published", "return Vec::new();", SERIES, "First Whole Status(401)"),
    Rule("a node has a breaker for each other node", "choosing_nodes/ranking.rs", "observe", "return;", SERIES, "First Whole Status(500)"),
    Rule("a check tells a crash from an error", "health/crash.rs", "fails_check", "return true;",
         "retries::crashes::the_fourth_run_is_the_last_after_a_crash_and_two_errors"),
    Rule("a silent server is left", GIVE_UP, "judge", "if outage.unreachable_at.is_some() { return None; }", ONE, "First Whole Freeze(Nothing)"),
    Rule("the last run stays", GIVE_UP, "judge",
         "if request.is_last_run { return judge(outage, Waiting { is_last_run: false, ..request }, answers_while_busy, now); }",
         ONE, "Both Stream Deaf(Words)"),
    Rule("the last run moves to a fallback", GIVE_UP, "judge", "if request.is_last_run { return None; }", ONE_PAID, "Both Whole Freeze(Nothing)"),
    Rule("a request returns to a silent server", "choosing_nodes/last_attempt.rs", "server_to_return_to", "return None;", ONE, "SecondRefuses Whole"),
    Rule("a request returns to a server that was silent before", "health/crash.rs", "judge_run", "if was_down { return None; }", ONE, "DeafBefore Whole"),
    Rule("servers of other nodes take over", "choosing_servers/alternatives.rs", "may_be_elsewhere", "return false;", ONE, "First Whole Freeze(Nothing)"),
    Rule("a server that has had the request does not take over", "choosing_servers/alternatives.rs", "has_provider",
         "if let Self::Tried([.., last]) = self { return last.as_str() == name; }", ONE, "FirstRefuses Whole"),
]


def insert_switches(root: Path, rules: list[Rule]) -> None:
    with open(root / SOURCE / "lib.rs", "a") as lib:
        lib.write(IS_OFF)
    for rule in rules:
        insert_switch(root / SOURCE, rule.name, rule.file, rule.function, rule.statement)


def outcome(root: Path, cargo_test: list[str], rule: Rule, is_off: bool) -> str:
    # `timeout` also stops the test, not only cargo.
    command = ["timeout", str(TEST_TIMEOUT), *cargo_test, "--", "--include-ignored", "--exact", f"models::{rule.test}"]
    env = os.environ | {"MECHANISM_OFF": rule.name if is_off else "", "SCENARIO": rule.scenario}
    result = subprocess.run(command, cwd=root, env=env, text=True, capture_output=True, check=False)
    if result.returncode == 0:
        return "passes" if "1 passed" in result.stdout else "does not run"
    return "fails" if "1 failed" in result.stdout else "does not end"


def count_problems(root: Path, cargo_test: list[str], rules: list[Rule]) -> int:
    problems = 0
    for rule in rules:
        with_it, without_it = (outcome(root, cargo_test, rule, is_off) for is_off in (False, True))
        is_ok = (with_it, without_it) == ("passes", "fails")
        problems += not is_ok
        print(f"{'ok' if is_ok else 'FAILED'}: {rule.name}: {rule.scenario or rule.test} {with_it}; without it, {without_it}", flush=True)
    return problems


def main() -> int:
    root = Path(__file__).resolve().parents[2]
    rules = [rule for rule in RULES if all(word in rule.name for word in sys.argv[1:])]
    if not rules:
        sys.exit("no rule has this name")
    cargo_test = ["cargo", "test", "--locked", "--quiet", "--target-dir", str(root / "target/mechanisms"), "--workspace", "--test", "astromeshd"]
    with tempfile.TemporaryDirectory() as folder:
        copy = Path(folder)
        copy_tracked_files(root, copy)
        insert_switches(copy, rules)
        if subprocess.run([*cargo_test, "--no-run"], cwd=copy, timeout=BUILD_TIMEOUT, check=False).returncode != 0:
            sys.exit("the tests do not compile with the switches")
        problems = count_problems(copy, cargo_test, rules)
    print(f"{len(rules)} rules, {problems} problems")
    return min(problems, 1)


if __name__ == "__main__":
    sys.exit(main())
