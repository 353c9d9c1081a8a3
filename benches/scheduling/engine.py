"""The engine of a mock model server: continuous batching, with a prefill that takes time and delays the other requests."""

import asyncio
import contextlib
import math
import time
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass, field

from prefix_cache import Change, PrefixCache

# A step writes one token of each running answer, and reads so much of the next prompts (8,192 tokens).
STEP_BYTES = 32 * 1024

# A step takes this time, and more by the `Machine`.
STEP_SECONDS = 0.012

# Steps without a prefill are joined for up to this time, to save processor time. A stream then gets one token for all of them.
JOINED_SECONDS = 0.2

# A beginning and an end.
Period = tuple[float, float]


@dataclass(frozen=True)
class Machine:
    """What a model server can do. llama.cpp gets only the slots from this."""

    slots: int
    # Running requests have to fit into the cache only if `context_seconds_per_byte` is set.
    cache_bytes: float = math.inf
    # The speed with which it reads the part of a prompt that it has not cached.
    prefill_bytes_per_second: float = math.inf
    # What a step needs for each running answer, and for each byte of their prompts.
    answer_seconds: float = 0
    context_seconds_per_byte: float = 0
    # Whether Maia gets the number of slots as `parallel`.
    needs_parallel: bool = True
    # Each step takes so many times as long.
    slowdown: float = 1


@dataclass(eq=False)
class Job:
    """A request in the engine."""

    prompt: bytes
    steps_left: int
    on_token: Callable[[], None]
    done: asyncio.Event = field(default_factory=asyncio.Event)
    started: float = math.nan
    first_token: float = math.nan
    cached_blocks: int = 0
    unread_bytes: int = 0


class Engine:
    """Begins requests in their order, and keeps an LRU cache of prompt prefixes. Its time runs `speed` times as fast as the real one."""

    def __init__(self, machine: Machine, speed: float, on_change: Callable[[Change], None] | None) -> None:
        self.machine, self.speed, self.on_change = machine, speed, on_change
        self.cache = PrefixCache(machine.cache_bytes)
        self.waiting: deque[Job] = deque()
        self.running: list[Job] = []
        self.arrived = asyncio.Event()
        # The periods in which it had a free slot without a break. The last one may not have ended.
        self.free_periods: list[Period] = [(0, math.inf)]
        self.task = asyncio.create_task(self.run())

    def submit(self, job: Job) -> None:
        self.waiting.append(job)
        self.arrived.set()

    def held_bytes(self) -> int:
        return sum(len(job.prompt) for job in self.running)

    async def run(self) -> None:
        # When the last step ended by plan, so that late timers do not add up.
        now = time.monotonic()
        while True:
            if not self.running and not self.waiting:
                self.arrived.clear()
                await self.arrived.wait()
                now = time.monotonic()
            reads = self.plan_reads()
            writers = [job for job in self.running if not math.isnan(job.first_token)]
            seconds = STEP_SECONDS + sum(reads.values()) / self.machine.prefill_bytes_per_second
            seconds += sum(self.machine.answer_seconds + len(job.prompt) * self.machine.context_seconds_per_byte for job in writers)
            seconds *= self.machine.slowdown / self.speed
            steps = 1 if reads else await self.join_steps(now, seconds, min(job.steps_left for job in writers))
            now += steps * seconds
            await asyncio.sleep(now - time.monotonic())
            for job, size in reads.items():
                job.unread_bytes -= size
                if job.unread_bytes == 0:
                    job.first_token = now
                    self.write(job, 1)
            for job in writers:
                self.write(job, steps)

    async def join_steps(self, start: float, seconds: float, most: int) -> int:
        """Waits while steps of this length follow each other, and no request comes. Returns their number, with the one that has begun."""
        most = max(1, min(most, int(JOINED_SECONDS / seconds)))
        self.arrived.clear()
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(start + most * seconds - time.monotonic()):
                await self.arrived.wait()
        return max(1, min(most, math.ceil((time.monotonic() - start) / seconds)))

    def plan_reads(self) -> dict[Job, int]:
        """How many bytes of which prompts the next step reads. Waiting requests begin while that leaves room."""
        reads, room = {}, STEP_BYTES
        readers = deque(job for job in self.running if job.unread_bytes)
        while room > 0 and (job := readers.popleft() if readers else self.begin_next()):
            reads[job] = job.unread_bytes
            if self.machine.prefill_bytes_per_second < math.inf:
                reads[job] = min(room, job.unread_bytes)
                room -= reads[job]
        return reads

    def begin_next(self) -> Job | None:
        if not self.waiting or len(self.running) == self.machine.slots:
            return None
        needs_memory = self.running and self.machine.context_seconds_per_byte
        if needs_memory and self.held_bytes() + len(self.waiting[0].prompt) > self.machine.cache_bytes:
            return None
        job = self.waiting.popleft()
        job.started = time.monotonic()
        self.running.append(job)
        if len(self.running) == self.machine.slots:
            self.free_periods[-1] = (self.free_periods[-1][0], job.started)
        change = self.cache.add(job.prompt)
        job.cached_blocks, job.unread_bytes = change.hits, change.unread_bytes
        if self.on_change:
            self.on_change(change)
        return job

    def write(self, job: Job, steps: int) -> None:
        job.on_token()
        job.steps_left -= steps
        if job.steps_left > 0:
            return
        if len(self.running) == self.machine.slots:
            self.free_periods.append((time.monotonic(), math.inf))
        self.running.remove(job)
        job.done.set()
