"""Reads what Linux counts for the programs and for the network of a scene, and measures an action with it."""

import re
import resource
import time
from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple

# A whole round of gossip, and whole rounds of health checks.
IDLE_SECONDS = 2


class Cost(NamedTuple):
    node_seconds: float
    haproxy_seconds: float
    command_seconds: float
    connections: float
    sent_bytes: float
    written_bytes: float
    wall_seconds: float


def process_ids(program: str) -> list[int]:
    """The scene has its own process tree, so these are only its own programs."""
    return [int(file.parent.name) for file in Path("/proc").glob("[0-9]*/comm") if file.read_text().strip() == program]


def processor_seconds(process_id: int) -> float:
    # The id that clock_getcpuclockid(3) returns. This clock counts nanoseconds, while /proc counts in steps of 10 ms.
    return time.clock_gettime(~process_id << 3 | 2)


def counter(file: str, pattern: str) -> int:
    return int(re.findall(pattern, Path(file).read_text())[0])


class Meter:
    """Create it when all programs run and are idle. It then measures their idle work, to subtract that from each action."""

    def __init__(self) -> None:
        self.nodes, self.proxies = process_ids("astromeshd"), process_ids("haproxy")
        before = self.totals()
        time.sleep(IDLE_SECONDS)
        idle = self.since(before)
        # Idle nodes write only what is left from earlier requests.
        self.idle_rates = Cost(*(figure / idle.wall_seconds for figure in idle))._replace(written_bytes=0, wall_seconds=0)

    def totals(self) -> Cost:
        commands = resource.getrusage(resource.RUSAGE_CHILDREN)
        return Cost(
            node_seconds=sum(map(processor_seconds, self.nodes)),
            haproxy_seconds=sum(map(processor_seconds, self.proxies)),
            command_seconds=commands.ru_utime + commands.ru_stime,
            connections=counter("/proc/net/snmp", r"Tcp:(?: -?\d+){4} (\d+)"),  # ActiveOpens
            sent_bytes=counter("/proc/net/dev", r"lo: *(\d+)"),
            written_bytes=sum(counter(f"/proc/{node}/io", r"\nwrite_bytes: (\d+)") for node in self.nodes),
            wall_seconds=time.monotonic(),
        )

    def since(self, before: Cost) -> Cost:
        return Cost(*(late - early for early, late in zip(before, self.totals(), strict=True)))

    def measure(self, action: Callable[[], object], times: int, settle_seconds: float = 0) -> Cost:
        """Returns the mean cost of the action, with the work that follows within `settle_seconds`."""
        before = self.totals()
        for _ in range(times):
            action()
        wall_seconds = time.monotonic() - before.wall_seconds
        time.sleep(settle_seconds)
        total = self.since(before)
        # Failover would hide a crash, and the figures would be those of a smaller mesh.
        if not all(Path(f"/proc/{node}/exe").exists() for node in self.nodes):
            raise ChildProcessError("a node has ended")
        net = Cost(*(max(figure - rate * total.wall_seconds, 0) for figure, rate in zip(total, self.idle_rates, strict=True)))
        return Cost(*(figure / times for figure in net._replace(wall_seconds=wall_seconds)))
