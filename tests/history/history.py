"""The record of one run: what clients were told, what the servers behind the mesh did, and which faults were active.

All times are seconds since the start of the run, on one monotonic clock.
"""

import json
import time
from dataclasses import dataclass, field

START = time.monotonic()


def now():
    return round(time.monotonic() - START, 4)


@dataclass
class Operation:
    """A request of a client, or a look at the nodes after the faults."""

    kind: str
    subject: str  # the name of the session, run, stored object or client
    node: str
    began: float
    ended: float
    status: int  # 0 if the response is missing or incomplete, so that the outcome is unknown
    facts: dict = field(default_factory=dict)
    is_final: bool = False  # whether it belongs to the audit, after all faults are repaired

    @property
    def is_acknowledged(self):
        return 200 <= self.status < 300


@dataclass
class Execution:
    """A request that has reached a model server, the server of an agent or a tool."""

    kind: str
    subject: str
    node: str
    at: float
    key: str | None = None  # its Idempotency-Key


@dataclass
class Fault:
    """A fault, from its injection until the mesh has recovered. A `stall` is not injected: the machine was too busy to run a node."""

    kind: str
    nodes: list
    began: float
    ended: float

    def __str__(self):
        return f"{self.kind} {'+'.join(self.nodes)}"


@dataclass
class History:
    operations: list = field(default_factory=list)
    executions: list = field(default_factory=list)
    faults: list = field(default_factory=list)

    def of_kind(self, *kinds):
        """The operations of these kinds, in the order in which they began."""
        return sorted((it for it in self.operations if it.kind in kinds), key=lambda it: it.began)

    def faults_between(self, began, ended, kinds=None):
        return [it for it in self.faults if it.began <= ended and it.ended >= began and (kinds is None or it.kind in kinds)]

    def save(self, path):
        """Writes one JSON object a line, in the order of time, so that `grep NAME` tells the story of one subject."""
        events = [*self.operations, *self.executions, *self.faults]
        events.sort(key=lambda it: it.at if isinstance(it, Execution) else it.began)
        path.write_text("".join(json.dumps({"type": type(it).__name__, **vars(it)}) + "\n" for it in events))

    @classmethod
    def load(cls, path):
        history = cls()
        places = {"Operation": (Operation, history.operations), "Execution": (Execution, history.executions), "Fault": (Fault, history.faults)}
        for line in path.read_text().splitlines():
            fields = json.loads(line)
            kind, events = places[fields.pop("type")]
            events.append(kind(**fields))
        return history
