#!/usr/bin/env python3
"""Says for each rule that decides where a request goes how many people are better or worse off without it.

The people live in simulated scenarios: see astromesh-core/models/src/routing_simulation.rs. The script copies the source files and puts a switch into
each expression in the table, so that one build is enough. Runs with and without a rule have the same random numbers.

    tests/checks/routing_rules.py                 all rules: half an hour on one core, after a build
    tests/checks/routing_rules.py load swap       rules whose name contains "load" or "swap"
    tests/checks/routing_rules.py --people 5 load also the five people to whom a rule matters most
"""

import argparse
import math
import os
import subprocess
import sys
from collections import defaultdict
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
TARGET = ROOT / "target/routing-rules"
MODELS, SELECTOR = "astromesh-core/models/src/", "maia/src/load_balancing/selector/"

# rule, file, expression, what stands there without the rule
RULES = [
    ("the next try of a client that left goes elsewhere", MODELS + "routing/providers.rs", "!provider.health.record.has_left(request, now)", "true"),
    ("a shared server gets a few at once", MODELS + "slots.rs", "at.elapsed() < SHARED_FOR", "false"),
    ("Ollama with a replica gets what it runs", MODELS + "slots.rs", "self.replicated.contains(model)", "false"),
    ("Ollama sometimes gets one more", MODELS + "slots.rs", "begun >= slots", "false"),
    ("as many at once as bring the most answers", MODELS + "slots.rs", "estimate.search.number()", "8"),
    ("batches get 2", MODELS + "slots.rs", "number.min(BATCHES)", "number"),
    ("short requests do not wait", MODELS + "provider/capacity.rs", "is_short && !is_batch", "false"),
    ("llama.cpp takes any name", MODELS + "names.rs", "server.models.iter().any(takes_any)", "false"),
    ("variants of names", MODELS + "names.rs", "is_variant(name, known)", "false"),
    ("only the best name answers", MODELS + "routing/providers/dispatch.rs", "listed.map_or(worst, |name| name.min(worst))", "NameMatch::Unlisted"),
    ("429 pauses", MODELS + "health/verdict.rs", "pause(&longer, cause, lasts)", "None"),
    ("503 pauses", MODELS + "health/verdict.rs", "pause(&same, cause, lasts)", "None"),
    ("a refused account pauses the model", MODELS + "health/verdict.rs", "pause(&model, Cause::Failure, LONGEST)", "None"),
    ("no connection pauses", MODELS + "health/verdict.rs", "pause(&everything, Cause::Unreachable, FAILURE)", "None"),
    ("two broken servers end a request", MODELS + "routing/providers/dispatch.rs", "ledger.record(failure)", "if failure != RunFailure::Crash { ledger.record(failure) }"),
    ("leaves a server that unloaded", MODELS + "routing/providers.rs", "provider.wait_until_unloaded(wanted).await", "pending::<()>().await"),
    ("leaves a server that is lost", MODELS + "routing/providers/dispatch.rs", "has_others && !request.has_acting_tools", "false"),
    ("a silent server gets a probe", MODELS + "stall/watch.rs", "!self.may_be_probed()", "true"),
    ("the first provider's kind gets all", MODELS + "routing/providers.rs",
     "first.is_some_and(|first| first.endpoint.uses_tls() != provider.endpoint.uses_tls())", "false"),
    ("a load counts as 3 or 4 requests", MODELS + "routing/providers.rs", "(fit.warm_up, fit.swap)", "(0, fit.swap)"),
    ("the fewest requests for each place", MODELS + "routing/providers.rs", "provider.slot_weight().count", "1"),
    ("the server with the same model", MODELS + "routing/providers.rs", "(fit.warm_up, fit.swap)", "(fit.warm_up, 0)"),
    ("two seconds mean a load", MODELS + "health/record/last_model.rs", "now.saturating_duration_since(changed) >= LOADING", "false"),
    ("one request tests a server", MODELS + "health/record.rs", "pause.until = now + pause.lasts", "()"),
    ("any other server takes a waiting request", MODELS + "routing/providers/slot_wait.rs", "server.warm_up == 0", "false"),
    ("but none that must load the model", MODELS + "routing/providers/slot_wait.rs", "server.warm_up == 0", "true"),
    ("long prompts take the lowest cost", MODELS + "routing/providers/dispatch.rs", "self.lowest_cost(request, || choices.available())", "None"),
    ("guessed slots get no lowest cost", MODELS + "routing/providers/offers.rs", "provider.slot_weight().is_known", "true"),
    ("old matches do not count", SELECTOR + "prompt_cache.rs", "quote.age_bytes <= RECENT_BYTES", "true"),
    ("old Ollama saves no prompts", MODELS + "provider/capacity.rs", "self.catalog.states.keeps_only_last_prompts()", "false"),
    ("vLLM reads prompts in order", MODELS + "provider/send.rs", "self.catalog.queue() == Queue::None", "false"),
    ("a conversation waits for its cache", SELECTOR + "lowest_cost.rs", "lost as f64 / speed as f64", "0.0"),
    ("the backlog counts", SELECTOR + "lowest_cost.rs", "quote.backlog_bytes as f64", "0.0"),
    ("a short conversation takes any slot", SELECTOR + "conversation.rs", "self.is_new || self.takes_any_slot", "self.is_new"),
    ("conversations stay", SELECTOR + "conversation.rs", "members.max_by_key(rank)", "LeastConnections.select(request, available, rng)"),
    ("a busy server loses its conversations", SELECTOR + "conversation.rs", "for_each(member) <= limit", "true"),
    ("conversations of several gateways stay longer", SELECTOR + "conversation.rs", "self.margin", "1"),
]

# Added to the copy of maia/src/lib.rs.
IS_OFF = """
#[doc(hidden)]
pub fn is_off(rule: &str) -> bool {
    static OFF: std::sync::OnceLock<String> = std::sync::OnceLock::new();
    OFF.get_or_init(|| std::env::var("SCENARIO_OFF").unwrap_or_default()).split(',').any(|off| off == rule)
}
"""


def switched(name: str, text: str) -> str:
    """The source file with a switch for each rule in it."""
    for rule, file, expression, without in RULES:
        if file != name:
            continue
        if text.count(expression) != 1:
            sys.exit(f"{rule}: expected {expression!r} once in {file}, found it {text.count(expression)} times")
        path = "crate" if file.startswith("maia/") else "maia"
        text = text.replace(expression, f'(if {path}::is_off("{rule}") {{ {without} }} else {{ {expression} }})')
    return text + IS_OFF if name == "maia/src/lib.rs" else text


def build() -> str:
    """Builds the scenarios with the switches. Returns the path of the program."""
    listed = subprocess.run(["git", "ls-files", "-z", "--cached", "--others", "--exclude-standard"], cwd=ROOT, check=True, capture_output=True)
    for name in filter(None, listed.stdout.decode().split("\0")):
        source, copy = ROOT / name, TARGET / "source" / name
        if not source.is_file():
            copy.unlink(missing_ok=True)
            continue
        data = source.read_bytes()
        data = switched(name, data.decode()).encode() if name.endswith(".rs") else data
        # A file with a new modification time is compiled again.
        if not copy.exists() or copy.read_bytes() != data:
            copy.parent.mkdir(parents=True, exist_ok=True)
            copy.write_bytes(data)
    env = os.environ | {"CARGO_TARGET_DIR": str(TARGET), "CARGO_PROFILE_TEST_OPT_LEVEL": "1", "CARGO_PROFILE_TEST_DEBUG": "0"}
    command = ["cargo", "test", "--locked", "--no-run", "--lib", "-p", "astromesh-models",
               "--config", "profile.test.package.astromesh-models.opt-level=3"]
    built = subprocess.run(command, cwd=TARGET / "source", env=env, text=True, stderr=subprocess.PIPE)
    if built.returncode != 0:
        errors = [text for text in built.stderr.split("\n\n") if text.startswith("error")]
        sys.exit("\n\n".join(["the scenarios do not compile with the switches", *errors]))
    return str(TARGET / "source" / built.stderr.rsplit("(", 1)[1].split(")")[0])


class Life:
    """What happened to a person in one run."""

    def __init__(self) -> None:
        self.questions = self.wait = self.bad = self.loads = self.paid = 0


def run(program: str, name: str, off: str = "", policy: str = "") -> dict:
    """Lets all people live without the rules in `off`. Returns their lives by scenario, person, habit and seed."""
    ledger = TARGET / f"{name}.csv"
    env = os.environ | {"SCENARIO_OFF": off, "SCENARIO_POLICY": policy, "SCENARIO_LEDGER": str(ledger)}
    subprocess.run([program, "--exact", "routing_simulation::ledger", "--ignored"], env=env, check=True, stdout=subprocess.DEVNULL)
    lives = defaultdict(Life)
    with open(ledger) as lines:
        for line in lines:
            scenario, seed, person, habit, _, wait, _, ending, _, _, _, paid, loads, _, _ = line.rstrip().split(";")
            life = lives[scenario, int(person), habit, int(seed)]
            life.loads += int(loads)
            life.paid += int(paid)
            if ending != "Stopped":
                life.questions += 1
                life.wait += float(wait)
                life.bad += ending != "Answered"
    return lives


def change(pairs: list) -> tuple:
    """The mean change, and how sure it is (Student's t)."""
    changes = [after - before for before, after in pairs]
    mean = sum(changes) / len(changes)
    variance = sum((one - mean) ** 2 for one in changes) / (len(changes) - 1)
    return mean, mean / math.sqrt(variance / len(changes)) if variance else math.copysign(99, mean) if mean else 0


def compare(before: dict, after: dict) -> tuple:
    """The people who are better off in `after`, and those who are worse off, each with the change that matters most."""
    people = defaultdict(list)
    for key, life in before.items():
        people[key[:3]].append((life, after[key]))
    better, worse = [], []
    for person, lives in people.items():
        bad, is_sure = change([(one.bad, other.bad) for one, other in lives])
        if all(one.bad + other.bad == one.questions + other.questions for one, other in lives):
            continue  # no server has the model
        wait, is_wait_sure = change([(one.wait / one.questions, other.wait / other.questions) for one, other in lives])
        old = sum(one.wait / one.questions for one, _ in lives) / len(lives)
        # A question without a right answer counts more than a wait.
        matters = bad if abs(is_sure) > 3 and abs(bad) >= 0.2 else wait if abs(is_wait_sure) > 3 and abs(wait) >= 0.2 else 0
        entry = (abs(wait) + 60 * abs(bad) / lives[0][0].questions, f"{person[0]}, {person[2]}: {old:.1f} {wait:+.1f} s, {bad:+.2f} without a right answer")
        if matters:
            (better if matters < 0 else worse).append(entry)
    return better, worse


def figures(lives: dict) -> str:
    """The mean wait, and questions without a right answer, loads and paid requests for each thousand."""
    total = sum(life.questions for life in lives.values()) or 1
    wait, bad, loads, paid = (sum(getattr(life, name) for life in lives.values()) / total for name in ("wait", "bad", "loads", "paid"))
    return f"{wait:5.2f} s {1000 * bad:5.1f} {1000 * loads:5.1f} {1000 * paid:5.1f}"


def groups(lives: dict) -> list:
    """The lives in usual scenarios, and those in the others."""
    return [{key: life for key, life in lives.items() if key[0].startswith("home ") == is_home} for is_home in (True, False)]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__.split("\n")[0])
    parser.add_argument("words", nargs="*", help="only rules whose name contains one of these words")
    parser.add_argument("--people", type=int, default=0, help="also print so many people for each rule")
    options = parser.parse_args()
    program = build()
    usual = groups(run(program, "all"))
    print("In usual scenarios, and in those with something rare: people who are better and worse off, the wait for the first word beyond an idle")
    print("server, and for 1,000 questions those without a right answer, loads, and requests to paid services.\n")
    print(f"{'with all rules':45} {'':9} {figures(usual[0])} |  {'':9} {figures(usual[1])}")
    rows = [("the plainest policy", "", "plainest")] + [(f"without: {rule[0]}", rule[0], "") for rule in RULES]
    for title, off, policy in rows:
        if options.words and not any(word in title for word in options.words):
            continue
        lives = groups(run(program, "one", off, policy))
        compared = [compare(*pair) for pair in zip(usual, lives)]
        cells = [f"{len(better):4}{len(worse):5} {figures(group)}" for (better, worse), group in zip(compared, lives)]
        print(f"{title[:45]:45} {' |  '.join(cells)}", flush=True)
        for side, word in ((0, "better"), (1, "worse")):
            people = sorted((entry for both in compared for entry in both[side]), reverse=True)
            for _, text in people[: options.people]:
                print(f"    {word}: {text}")


if __name__ == "__main__":
    main()
