"""Runs one scene with one size of its inputs, and prints a line of JSON for each case. run.py starts it in namespaces of its own."""

import json
import math
import statistics
import sys
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import NamedTuple

import agents
import jobs
import model_apis
import operations
from case import Case, Setup
from meter import Cost, Meter

SCENES: dict[str, Callable[[Setup], Iterator[Case]]] = {
    "apis": model_apis.apis,
    "media": model_apis.media,
    "agents": agents.agents,
    "tools": agents.tools,
    "sessions": agents.sessions,
    "batches": jobs.batches,
    "files": jobs.files,
    "background": jobs.background,
    "revocations": operations.revocations,
    "lists": operations.lists,
}


class Result(NamedTuple):
    feature: str
    size: int
    unit: str
    baseline: str
    # The processor time of the nodes, as a multiple of the baseline's.
    ratio: float
    cost: Cost

    @staticmethod
    def parse(line: str) -> "Result":
        feature, size, unit, baseline, ratio, cost = json.loads(line)
        return Result(feature, size, unit, baseline, ratio, Cost(*cost))


def measure(case: Case, meter: Meter, rounds: int) -> Result:
    """The case and its baseline take turns, so that a busy period of the machine affects both."""
    baseline, costs, ratios = case.baseline, [], []
    # The first run opens connections and fills caches.
    case.action()
    baseline.action()
    for _ in range(rounds):
        other = meter.measure(baseline.action, baseline.times or case.times)
        total = meter.measure(case.action, case.times, case.settle_seconds)
        costs.append(Cost(*(figure / (case.size if case.is_per_unit else 1) for figure in total)))
        # Nothing is left of the baseline if the nodes were still busy while their idle work was measured.
        seconds = other.haproxy_seconds if baseline.is_haproxy else other.node_seconds
        ratios.append(costs[-1].node_seconds / seconds if seconds else math.inf)
    case.check()
    medians = Cost(*map(statistics.median, zip(*costs, strict=True)))
    return Result(case.feature, case.size, case.unit, baseline.name, statistics.median(ratios), medians)


def main(name: str, size: str, programs: str, rounds: str) -> None:
    cases = list(SCENES[name](Setup(Path(programs), is_large=size == "large")))
    meter = Meter()
    for case in cases:
        try:
            print(json.dumps(measure(case, meter, int(rounds))))
        except Exception as error:
            error.add_note(f"in the case: {case.feature}")
            raise


if __name__ == "__main__":
    main(*sys.argv[1:])
