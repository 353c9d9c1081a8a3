"""The terms in which the scenes describe what is to be measured."""

from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

# The time in which the nodes finish the copies and the writes that follow a response.
SETTLE_SECONDS = 0.3

# Does something once, and raises an exception unless the result is right.
Action = Callable[[], object]


@dataclass(frozen=True)
class Setup:
    """A scene runs twice, each time with new nodes: with the small inputs, and with the large ones."""

    programs: Path
    is_large: bool

    def pick(self, small: int, large: int) -> int:
        return large if self.is_large else small


@dataclass(frozen=True)
class Baseline:
    name: str
    action: Action
    is_haproxy: bool = False
    # How often the action runs in a round, if not as often as that of its case.
    times: int | None = None


def haproxy(action: Action) -> Baseline:
    return Baseline("HAProxy", action, is_haproxy=True)


@dataclass(frozen=True)
class Case:
    """A row of the table, for one size of its input."""

    feature: str
    size: int
    unit: str
    action: Action
    baseline: Baseline
    # How often the action runs in a round.
    times: int
    settle_seconds: float = 0
    # Whether the costs are divided by the size.
    is_per_unit: bool = False
    # Runs after the rounds, for an effect that the response does not prove.
    check: Action = lambda: None
