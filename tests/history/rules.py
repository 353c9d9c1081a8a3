"""The promises of the manual, as rules for a history.

No rule has a time limit that a slow machine can miss. A request without a response may or may not have taken effect. Where the manual makes an
exception for a fault, the rule makes it too, and it counts a node that was too slow (a `stall`) as one that was cut off.
"""

import collections
import math
from dataclasses import dataclass

ENDED = {"completed", "failed", "cancelled", "expired"}
NODE_COUNT = 5

SEPARATIONS = {"isolate", "partition", "cut_link", "freeze", "stall"}
CRASHES = {"kill", "wipe"}
EMPTY_DISKS = {"wipe", "replace"}
ABSENCES = {"terminate", "drain"} | CRASHES | EMPTY_DISKS
DISK_FAULTS = {"full_disk", "read_only_disk"}
WRONG_CLOCKS = {"clock_ahead", "clock_behind"}

# Nodes avoid a peer for some seconds after it was silent, so a fault has effects for so long after it has ended.
AFTERMATH = 10
# A run waits so long for the turns that other nodes have, and an answer for the replicas of its turn.
ASK_TIMEOUT, COPY_TIMEOUT = 0.3, 1
# A node that is not cut off learns of a deletion within this time.
SPREAD = 10


@dataclass(frozen=True)
class Violation:
    rule: str
    subject: str
    at: float
    detail: str
    may_heal: bool = False  # whether the mesh may still be on its way, so that the audit looks again


def by_subject(events):
    groups = collections.defaultdict(list)
    for event in events:
        groups[event.subject].append(event)
    return groups


def last_final(operations):
    return next((it for it in reversed(operations) if it.is_final), None)


def had(history, kinds, began, ended):
    return history.faults_between(began - AFTERMATH, ended, kinds)


def may_be_alone(history, began, ended):
    """Whether a node may have reached none of the replicas: it was cut off, or two nodes were away."""
    absent = {node for fault in had(history, ABSENCES | DISK_FAULTS, began, ended) for node in fault.nodes}
    return bool(had(history, SEPARATIONS, began, ended)) or len(absent) > 1


def is_complete(deletion):
    """Whether all nodes have confirmed a deletion."""
    return deletion.is_acknowledged and len(deletion.facts.get("deleted_on", [])) == NODE_COUNT


class Deletions:
    """The deletions that concern a turn or an object: its own, and those of its client."""

    def __init__(self, history):
        self.history = history
        self.all = by_subject(history.of_kind("delete", "delete_session", "forget"))

    def attempted(self, write):
        return self.all.get(write.subject, []) + self.all.get(write.facts.get("client"), [])

    def confirmed(self, write):
        """The first deletion that has certainly removed what was written."""
        later = (it for it in self.attempted(write) if write.is_acknowledged and it.is_acknowledged and it.began >= write.ended)
        return next((it for it in later if is_complete(it) or not self.needs_clocks(write, it)), None)

    def needs_clocks(self, write, deletion):
        """Whether only the time of day can tell that the write came first, and it was wrong or too close."""
        if deletion.kind == "delete":
            return False
        # The numbers of all later deletions stay ahead if one clock was.
        is_unreliable = deletion.began - write.ended < 3 or self.history.faults_between(0, deletion.ended, {"clock_ahead"})
        is_separate = may_be_alone(self.history, write.began, deletion.ended)
        return bool(had(self.history, WRONG_CLOCKS, write.began, deletion.ended) or is_unreliable and is_separate)

    def possible(self, write, until):
        """Whether a deletion may have removed it by then. One that a node has missed also removes what that node writes meanwhile."""
        return any(it.began <= until and (it.ended >= write.began or not self.has_spread(it, write)) for it in self.attempted(write))

    def has_spread(self, deletion, write):
        if not deletion.is_acknowledged:
            return False
        is_calm = not had(self.history, SEPARATIONS | ABSENCES, write.began - SPREAD, write.ended)
        return is_complete(deletion) or write.began > deletion.ended + SPREAD and is_calm


def sessions(history):
    """A turn sees each acknowledged turn of its session once and in order, and no deleted one."""
    deletions, executions = Deletions(history), by_subject(history.executions)

    def reached_model(turn):
        return max((it.at for it in executions[turn.facts["question"]]), default=turn.ended)

    def may_lack_replicas(turn):
        return turn.ended - reached_model(turn) >= COPY_TIMEOUT or may_be_alone(history, turn.began, turn.ended)

    def may_be_lost(turn):
        """Only its worker may have had it, and that lost its memory or its disk before it could pass the turn on."""
        soon = history.faults_between(turn.began, turn.ended + 2 * AFTERMATH, CRASHES | EMPTY_DISKS | DISK_FAULTS)
        return may_lack_replicas(turn) and any(turn.facts["worker"] in fault.nodes for fault in soon)

    def may_miss(turn, earlier):
        has_timed_out = reached_model(turn) - turn.began >= ASK_TIMEOUT
        return has_timed_out or may_lack_replicas(earlier) or may_be_alone(history, turn.began, turn.ended)

    for session, turns in by_subject(history.of_kind("turn")).items():
        final, answered = last_final(turns), [turn for turn in turns if turn.is_acknowledged]
        if final and not final.is_acknowledged:
            yield Violation("a session fails after the faults", session, final.began, f"{final.status} {final.facts.get('error')}", True)
        questions = {turn.facts["question"] for turn in turns}
        for place, turn in enumerate(answered):
            seen, earlier = turn.facts["seen"], [it for it in answered[:place] if not it.is_final]
            if turn.is_final and turn is not final:
                continue

            def violation(rule, names, turn=turn, session=session):
                return Violation(rule, session, turn.began, f"{turn.facts['question']} on {turn.facts['worker']}: {' '.join(names)}", turn.is_final)

            if foreign := [name for name in seen if name not in questions]:
                yield violation("a session has turns of another one", foreign)
            if twice := sorted({name for name in seen if seen.count(name) > 1}):
                yield violation("a turn is stored twice", twice)
            deleted = ((it.facts["question"], deletions.confirmed(it)) for it in earlier if it.facts["question"] in seen)
            if back := [name for name, it in deleted if it and it.ended <= turn.began and (turn.is_final or is_complete(it))]:
                yield violation("a deleted turn is back", back)
            missing = [it for it in earlier if it.facts["question"] not in seen and not deletions.possible(it, turn.ended) and not may_be_lost(it)]
            if missing := [it.facts["question"] for it in missing if turn.is_final or not may_miss(turn, it)]:
                yield violation("a session has lost turns" if turn.is_final else "a turn does not see earlier ones", missing)
            # A turn comes after all that its model has seen. The others may be interleaved with it.
            for it in earlier if turn.is_final else []:
                name = it.facts["question"]
                # The model may have seen an attempt at a run that another attempt has replaced since.
                before = [other for other in it.facts["seen"] if len(executions[other]) < 2]
                if seen.count(name) == 1 and (late := [other for other in before if other in seen and seen.index(other) > seen.index(name)]):
                    yield violation("turns are out of order", [name, "is before", *late])


def runs(history):
    """An agent that is not idempotent runs at most once, and a success means that it has run."""
    executions = by_subject(history.executions)
    completed = {read.subject for read in history.of_kind("read") if read.facts.get("state") == "completed"}
    for run in history.of_kind("run", "create"):
        agent, what = run.facts["agent"], "a run" if run.kind == "run" else "a background run"
        if agent not in ("once", "keyed", "tool"):
            continue
        own = [it for it in executions[run.subject] if it.kind == agent]
        if agent != "keyed" and len(own) > 1:
            yield Violation(f"{what} has executed twice", run.subject, own[1].at, f"{agent} on {[it.node for it in own]}")
        if agent == "keyed" and any(it.key != run.subject for it in own):
            yield Violation(f"{what} has lost its Idempotency-Key", run.subject, run.began, f"{[it.key for it in own]}")
        if not own and (run.facts.get("end") == "done" or run.subject in completed):
            yield Violation(f"{what} has succeeded without executing", run.subject, run.began, agent)
        if run.kind == "run" and run.is_acknowledged and not run.facts["end"]:
            yield Violation("a stream ends early without an error", run.subject, run.began, agent)


def answers(history):
    """A client gets its own answer, whole, or an error."""
    for stream in history.of_kind("stream"):
        text, expected = stream.facts["text"], stream.facts["expected"]
        if not expected.startswith(text):
            yield Violation("an answer is wrong", stream.subject, stream.began, text)
        elif text != expected and stream.is_acknowledged and not stream.facts["has_error"]:
            yield Violation("a stream ends early without an error", stream.subject, stream.began, text)
    for it in history.of_kind("run", "read"):
        if it.facts.get("answer") not in (None, it.subject):
            yield Violation("an answer is wrong", it.subject, it.began, it.facts["answer"])


def objects(history):
    """An acknowledged file, batch or background request is there until it is deleted, ends once, and is then gone for good."""
    deletions, reads = Deletions(history), by_subject(history.of_kind("read"))
    downloads = by_subject(history.of_kind("download"))
    for create in (it for it in history.of_kind("create") if it.is_acknowledged):
        name, deletion = create.subject, deletions.confirmed(create)
        if deletion:
            yield from deleted_object(history, deletion, reads[name])
        kept = [read for read in reads[name] if not deletions.possible(create, read.ended)]
        if may_lose_object(history, create):
            continue
        final = last_final(kept)
        for read in kept:
            if read.status == 404 and not read.is_final:
                yield Violation("404 for a stored object", name, read.began, f"at {read.node}")
        if final and final.status == 404:
            yield Violation("an acknowledged object is lost", name, create.began, f"accepted by {create.node}", True)
        elif final and final.facts.get("state") not in ENDED:
            yield Violation("an object never ends", name, create.began, f"{final.status} {final.facts}", True)
        yield from outcome(history, create, kept)
        if download := last_final(downloads[name]):
            yield from batch_results(history, create, download)


def may_lose_object(history, create):
    """One replica is enough if no other machine can be reached. Then the object is lost with the disk of that node."""
    soon = history.faults_between(create.began, create.ended + AFTERMATH, {"wipe"})
    return any(create.node in fault.nodes and may_be_alone(history, create.began, min(create.ended, fault.began)) for fault in soon)


def deleted_object(history, deletion, reads):
    for read in reads:
        if read.began < deletion.ended:
            continue
        if read is last_final(reads) and read.status != 404:
            yield Violation("a deleted object is back", read.subject, read.began, f"{read.status} at {read.node}", True)
        has_spread = read.began > deletion.ended + SPREAD and not had(history, None, read.began - SPREAD, read.ended)
        is_known = (deletion.kind == "delete" or is_complete(deletion)) and not may_be_alone(history, deletion.began, read.ended)
        if read.is_acknowledged and not read.is_final and (has_spread or is_known):
            yield Violation("a deleted object is back", read.subject, read.began, f"at {read.node}")


def outcome(history, create, reads):
    reads = [read for read in reads if read.is_acknowledged]
    first = next((read for read in reads if read.facts["state"] in ENDED), None)
    if not first:
        return
    for read in reads[reads.index(first) :]:
        # Both sides of a partition may finish it, and a replica may have missed the result.
        if read.facts["state"] != first.facts["state"] and not may_be_alone(history, create.began, read.ended):
            yield Violation("a final state has changed", create.subject, read.began, f"{first.facts['state']} to {read.facts['state']}")
    causes = SEPARATIONS | CRASHES | DISK_FAULTS | {"hung_servers"}
    if create.facts["agent"] == "tool":
        causes |= {"rate_limit"}  # The tool may have run, so the run is not repeated.
    if first.facts["state"] != "completed" and not had(history, causes, create.began, first.ended) and not may_be_alone(history, create.began, first.ended):
        yield Violation("work has failed without a cause", create.subject, create.began, f"{create.facts['agent']}: {first.facts.get('error')}")


def batch_results(history, create, download):
    results = download.facts["results"]
    if sorted(prompt for prompt, _ in results) != sorted(create.facts["prompts"]):
        yield Violation("a batch has not one result for each request", create.subject, create.began, f"{download.status} {results}", True)
    if wrong := [result for result in results if result[1] not in (None, result[0])]:
        yield Violation("an answer is wrong", create.subject, create.began, f"{wrong}")
    # A request fails if two attempts break.
    ended = max((it.at for it in history.executions if it.subject in create.facts["prompts"]), default=download.began)
    failed = [prompt for prompt, answer in results if answer is None]
    if failed and not had(history, SEPARATIONS | CRASHES, create.began, ended + AFTERMATH):
        yield Violation("work has failed without a cause", create.subject, create.began, f"{failed}")


def disks(history):
    """What was deleted is on no disk in the end."""
    deletions, creates = Deletions(history), collections.defaultdict(list)
    for create in history.of_kind("create"):
        creates[create.facts["text"]].append(create)
    # A batch has its own copy of the texts of its file.
    texts = {text for text, all_with_it in creates.items() if all(map(deletions.confirmed, all_with_it))}
    turns = {turn.facts["question"] for turn in history.of_kind("turn") if deletions.confirmed(turn)}
    for node, inspections in by_subject(history.of_kind("inspect")).items():
        for file, names in inspections[-1].facts["files"].items():
            # A background run of a model begins a session, which is deleted separately.
            for name in set(names) & (turns if file.startswith("sessions.") else texts):
                yield Violation("deleted data is on a disk", name, inspections[-1].began, f"in {file} of {node}", True)


def nodes(history):
    """A node ends only when it is told to, and the mesh recovers from each fault."""
    for it in history.of_kind("exit"):
        if it.facts["signal"] is None:
            yield Violation("a node has exited", it.node, it.began, f"with {it.facts['code']}")
        elif it.facts["signal"] == "SIGTERM" and it.facts["code"] != 0:
            yield Violation("a graceful shutdown has failed", it.node, it.began, f"with {it.facts['code']}")
    for node, inspections in by_subject(history.of_kind("inspect")).items():
        for line in inspections[-1].facts["panics"]:
            yield Violation("a node has panicked", node, inspections[-1].began, line)
    for it in history.of_kind("recovery"):
        if it.facts["problems"]:
            yield Violation("the mesh does not recover", it.subject, it.began, "; ".join(it.facts["problems"]))


def judge(history):
    violations = (violation for rule in (sessions, runs, answers, objects, disks, nodes) for violation in rule(history))
    return sorted(violations, key=lambda it: (it.at, it.subject))


def gaps(history):
    """The kinds of requests of which too few have succeeded. A mesh that refuses everything would violate no rule."""
    operations = [it for it in history.operations if not it.is_final]
    asked = collections.Counter(it.kind for it in operations)
    acknowledged = collections.Counter(it.kind for it in operations if it.is_acknowledged)
    return [kind for kind in ("turn", "run", "stream", "create", "read") if acknowledged[kind] < max(1, math.ceil(asked[kind] / 4))]
