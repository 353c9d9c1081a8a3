#!/usr/bin/env -S python3 -B
"""Stalls the engine of a real llama.cpp behind a mesh, and measures how soon its answers go on at a second one.

Before that, a long prompt keeps the engines busy, which must cause no alarm. The script needs Linux with unshare and ip, and Python 3.11.
The exit code is 1 after a false alarm, a lost answer or an unreported stall, and 3 if this machine does not allow namespaces.
"""

import argparse
import asyncio
import contextlib
import ctypes
import json
import os
import random
import sys
import tempfile
import time
from collections.abc import Iterator
from dataclasses import dataclass, field
from itertools import pairwise
from pathlib import Path

from balancers import Maia
from engine import Machine
from messages import call, fetch
from processes import ports, run_isolated, wait_until
from real_servers import LLAMA, RealServer, RealServers
from servers import CHAT, MODEL
from workloads import WORDS

SLOTS = 4
PTRACE_DETACH, PTRACE_SEIZE, PTRACE_INTERRUPT = 17, 0x4206, 0x4207


@dataclass
class Answer:
    """A streamed answer, with the times of its tokens."""

    tokens: list[float] = field(default_factory=list)
    is_whole: bool = False
    was_continued: bool = False

    async def read(self, gateway: int, words: int, tokens: int) -> None:
        prompt = "Write a long story with these words: " + " ".join(random.choices(WORDS, k=words))
        request = {"model": MODEL, "messages": [{"role": "user", "content": prompt}], "stream": True}
        body = b""
        async for part in call(gateway, CHAT, {**request, "max_tokens": tokens, "ignore_eos": True}):
            body += part
            if b'"content"' in part:
                self.tokens.append(time.monotonic())
        self.is_whole = b'"finish_reason":"length"' in body.replace(b" ", b"") and b"[DONE]" in body
        self.was_continued = b"continued_by" in body

    def longest_pause(self) -> float:
        return max(later - earlier for earlier, later in pairwise(self.tokens))


@contextlib.contextmanager
def stalled(port: int) -> Iterator[None]:
    """Stops the main thread of the server at this port, which runs its model. Other threads still answer health checks."""
    commands = Path("/proc").glob("[0-9]*/cmdline")  # of this trial's own namespace
    thread = next(int(file.parent.name) for file in commands if f"--port\0{port}\0".encode() in file.read_bytes())
    libc = ctypes.CDLL(None, use_errno=True)

    def ptrace(request: int) -> None:
        if libc.ptrace(request, thread, None, None) != 0:
            raise SystemExit(f"cannot stop a thread of llama.cpp: ptrace: {os.strerror(ctypes.get_errno())}")

    ptrace(PTRACE_SEIZE)
    ptrace(PTRACE_INTERRUPT)
    os.waitpid(thread, 0)
    yield
    ptrace(PTRACE_DETACH)


async def is_reported(gateway: int) -> bool:
    members = json.loads(await fetch(gateway, "/v1/system/status"))["mesh"]["members"]
    return any("has stalled" in trouble["reason"] for member in members for trouble in member.get("troubles", []))


async def begin_streams(tasks: asyncio.TaskGroup, gateway: int, count: int, tokens: int) -> list[Answer]:
    """Returns when all of them flow."""
    answers = [Answer() for _ in range(count)]
    for answer in answers:
        tasks.create_task(answer.read(gateway, 10, tokens))
        await asyncio.sleep(0.2)

    async def flow() -> bool:
        return all(len(answer.tokens) > 20 for answer in answers)

    await wait_until("the streams flow", flow)
    return answers


async def long_prompt(gateway: int) -> bool:
    async with asyncio.TaskGroup() as tasks:
        answers = await begin_streams(tasks, gateway, 4, 120)
        await Answer().read(gateway, 1800, 1)
    alarms = sum(log.read_text().count("has stalled") for log in Path().glob("node-*/log"))
    print(f"A long prompt stopped streams for {max(it.longest_pause() for it in answers):.1f} s. False alarms: {alarms}.")
    return alarms == 0 and all(answer.is_whole for answer in answers)


async def stall(gateway: int, server: int) -> bool:
    async def has_recovered() -> bool:
        return not await is_reported(gateway)

    with contextlib.ExitStack() as engine:
        async with asyncio.TaskGroup() as tasks:
            answers = await begin_streams(tasks, gateway, 4, 120)
            engine.enter_context(stalled(server))
            start = time.monotonic()
            await fetch(server, "/health")
            await wait_until("the gateway reports the stall", lambda: is_reported(gateway))
            reported = time.monotonic() - start
    start = time.monotonic()
    await wait_until("the gateway reports the recovery", has_recovered)
    pauses = [answer.longest_pause() for answer in answers if answer.was_continued]
    whole = sum(answer.is_whole for answer in answers)
    print(
        f"The stall was reported after {reported:.1f} s, and the recovery after {time.monotonic() - start:.1f} s.",
        f"{len(pauses)} answers went on elsewhere after at most {max(pauses, default=0):.1f} s; {whole} of {len(answers)} are whole.",
    )
    return whole == len(answers) and bool(pauses)


async def trial(program: str, model: str, rounds: int) -> bool:
    llama = RealServer(LLAMA, ("--parallel", str(SLOTS), "--ctx-size", str(2048 * SLOTS)))
    backends = await RealServers(llama, model).start([Machine(SLOTS)] * 2)
    gateway = next(ports)
    await Maia().start(program, [gateway], backends)
    results = [await long_prompt(gateway)]
    results += [await stall(gateway, backends[number % 2].port) for number in range(rounds)]
    return all(results)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--program", type=Path, default=Path("target/release/astromeshd"), help="the daemon")
    parser.add_argument("--model", type=Path, required=True, help="a small model in a GGUF file")
    parser.add_argument("--rounds", type=int, default=3, help="how often an engine is stalled")
    options = parser.parse_args()
    if os.getpid() == 1:
        program, model = str(options.program.resolve()), str(options.model.resolve())
        with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as folder, contextlib.chdir(folder):
            has_passed = False
            try:
                has_passed = asyncio.run(trial(program, model, options.rounds))
            finally:
                for log in [] if has_passed else sorted(Path().glob("node-*/log")):
                    print(f"{log}:", *log.read_text().splitlines()[-20:], sep="\n", file=sys.stderr)
            return 0 if has_passed else 1
    return run_isolated()


if __name__ == "__main__":
    sys.exit(main())
