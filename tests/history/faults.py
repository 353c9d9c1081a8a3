"""The faults, and the plan that a seed makes of them.

A fault is a generator that breaks something, yields, and then repairs it. To add one, write it here, and tell `rules.py` if it excuses anything.
"""

import contextlib
import os
import random
import shutil
import signal
import threading
import time
from dataclasses import dataclass

from cluster import GATEWAYS, WORKERS, run
from history import Fault, now

NODES = GATEWAYS + WORKERS
KINDS = {}

# They destroy a replica. The mesh promises to survive one at a time, so they only begin while it is healthy.
DESTRUCTIVE = {"wipe", "replace"}


def fault(*parts, nodes=lambda rng: [rng.choice(rng.choice([GATEWAYS, WORKERS]))]):
    """Registers a fault. Two faults do not overlap if they need the same part of a node. `nodes` chooses the nodes."""

    def register(generator):
        KINDS[generator.__name__] = (contextlib.contextmanager(generator), parts, nodes)

    return register


@fault("process")
def kill(node):
    node.stop(signal.SIGKILL)
    yield
    node.start()


@fault("process")
def terminate(node):
    node.stop(signal.SIGTERM)
    yield
    node.start()


@fault("process", "disk")
def wipe(node):
    """The machine dies, and a new one takes its name."""
    node.stop(signal.SIGKILL)
    shutil.rmtree(node.home / ".astromesh")
    yield
    node.start()


@fault("process", "disk")
def replace(node):
    """A step of a rolling update without volumes."""
    node.stop(signal.SIGTERM)
    shutil.rmtree(node.home / ".astromesh")
    yield
    node.start()


@fault("process")
def freeze(node):
    node.is_paused = True
    node.process.send_signal(signal.SIGSTOP)
    yield
    node.process.send_signal(signal.SIGCONT)
    node.is_paused = False


@fault("process")
def drain(node):
    node.ctl("mesh", "drain")
    yield
    node.ctl("mesh", "undrain")


@fault("process")
def bad_configuration(node):
    for file in node.folder.glob("**/*.yaml"):
        file.write_text("spec: [")
    yield
    node.write_configuration()


def cut(side, others):
    cluster, pairs = side[0].cluster, [(node.name, other) for node in side for other in others]
    cluster.change_cuts(pairs, +1)
    yield
    cluster.change_cuts(pairs, -1)


@fault()
def isolate(node):
    yield from cut([node], [other for other in NODES if other != node.name])


@fault(nodes=lambda rng: [rng.choice(GATEWAYS), rng.choice(WORKERS)])
def partition(*side):
    """Both sides have a gateway and a worker, so both go on serving."""
    yield from cut(side, [other for other in NODES if other not in (node.name for node in side)])


@fault(nodes=lambda rng: rng.sample(NODES, 2))
def cut_link(node, other):
    yield from cut([node], [other.name])


@fault("disk")
def full_disk(node):
    """Like a log that keeps growing, a file also takes the space that the node frees."""
    is_over, path = threading.Event(), node.home / "filler"

    def fill():
        with path.open("wb") as file:
            while not is_over.wait(0.1):
                disk = os.statvfs(node.home)
                with contextlib.suppress(OSError):
                    os.posix_fallocate(file.fileno(), path.stat().st_size, disk.f_bavail * disk.f_frsize)

    filler = threading.Thread(target=fill)
    filler.start()
    yield
    is_over.set()
    filler.join()
    path.unlink()


@fault("disk")
def read_only_disk(node):
    # A file system with open files cannot be made read-only, but a second mount on top of it can.
    run(f"mount --bind -o ro {node.home} {node.home}")
    yield
    run(f"umount --lazy {node.home}")


@fault("clock")
def clock_ahead(node):
    node.shift_clock(20 * 3600)
    yield
    node.shift_clock(0)


@fault("clock")
def clock_behind(node):
    node.shift_clock(-20 * 3600)
    yield
    node.shift_clock(0)


@fault("servers", nodes=lambda rng: [rng.choice(WORKERS)])
def hung_servers(node):
    node.servers.responding.clear()
    yield
    node.servers.responding.set()


@fault("servers", nodes=lambda _: WORKERS)
def rate_limit(*workers):
    for node in workers:
        node.servers.is_rate_limited = True
    yield
    for node in workers:
        node.servers.is_rate_limited = False


@dataclass
class Step:
    kind: str
    nodes: list
    delay: int  # in seconds after the first step of its round was injected
    seconds: int

    @property
    def parts(self):
        return {(node, part) for node in self.nodes for part in KINDS[self.kind][1]}

    def __str__(self):
        return f"{self.kind} {'+'.join(self.nodes)} {self.delay}..{self.delay + self.seconds} s"


def plan(seed, seconds, kinds, overlap):
    """Returns rounds of up to `overlap` faults, which last `seconds` together. A longer plan of the same seed begins with the shorter one."""
    rng, deck, rounds = random.Random(f"faults {seed}"), [], []
    while seconds > 0 and kinds:
        steps = []
        for _ in range(rng.randint(1, overlap)):
            # Each kind has its turn before any comes again.
            deck = deck or rng.sample(sorted(kinds), len(kinds))
            # They end before or after the failover of a batch and the suspicion (5 s), and the removal of a member (10 s).
            step = Step(deck[-1], KINDS[deck[-1]][2](rng), rng.randint(0, 4) if steps else 0, rng.choice([2, 4, 8, 14]))
            if steps and (step.kind in DESTRUCTIVE or any(step.parts & other.parts for other in steps)):
                break
            steps.append(step)
            deck.pop()
        rounds.append(steps)
        seconds -= max(step.delay + step.seconds for step in steps)
    return rounds


def inject(cluster, steps):
    """Injects and repairs the faults of a round, and waits for the mesh. Returns whether it has recovered."""
    records, errors, has_begun = [], [], threading.Event()

    def perform(step):
        try:
            if step is not steps[0]:
                has_begun.wait()
                time.sleep(step.delay)
            records.append(Fault(step.kind, step.nodes, now(), now()))
            with KINDS[step.kind][0](*(cluster.nodes[name] for name in step.nodes)):
                has_begun.set()
                time.sleep(step.seconds)
        except Exception as error:  # noqa: BLE001 (it is raised in the caller's thread)
            errors.append(error)
            has_begun.set()

    threads = [threading.Thread(target=perform, args=(step,)) for step in steps]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    if errors:
        raise errors[0]
    has_recovered = cluster.recover()
    for record in records:
        record.ended = now()
    cluster.history.faults += records
    return has_recovered
