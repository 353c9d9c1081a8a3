#!/usr/bin/env -S python3 -B
"""Measures a gateway under overload: 24 nodes with one slot each and a key, and up to 500 waiting users of a chat program.

It prints its figures and goals. The exit code is 1 if a request failed or a node was ejected, and 3 if this machine does not allow
namespaces. The other goals are for a release build on a quiet machine.
"""

import argparse
import asyncio
import contextlib
import json
import os
import subprocess
import sys
import tempfile
import time
from collections import Counter
from dataclasses import dataclass, field
from pathlib import Path

from balancers import Backend, Maia
from engine import Machine
from messages import HOST, read_message, write_message
from processes import ports, run_isolated, wait_until
from servers import CHAT, MODEL, Chat, MockServers

NODES, GATEWAYS = 24, 3
FEW_USERS, MANY_USERS = 50, 500
ANSWER_SECONDS = 2.0
MEASURED_SECONDS = 30


@dataclass
class Load:
    """Clients that send the next request when the last one has been answered."""

    servers: MockServers
    token: str
    statuses: Counter[str] = field(default_factory=Counter)
    tasks: list[asyncio.Task[None]] = field(default_factory=list)

    async def send(self, gateway: int, user: str, seconds: float) -> Chat:
        chat = Chat([{"role": "user", "content": f"question {len(self.servers.chats)}"}], seconds, sent=time.monotonic())
        body = {"model": MODEL, "messages": chat.messages, "seed": len(self.servers.chats)}
        self.servers.chats.append(chat)
        head = f"POST {CHAT} HTTP/1.1\r\nhost: {HOST}\r\nauthorization: Bearer {self.token}\r\nx-openwebui-user-name: {user}"
        reader, writer = await asyncio.open_connection(HOST, gateway)
        with contextlib.closing(writer):
            write_message(writer, head, json.dumps(body).encode())
            try:
                response = await read_message(reader)
                await response.body()
                self.statuses[response.first_line[1]] += 1
            except (asyncio.IncompleteReadError, OSError):
                self.statuses["closed"] += 1
        return chat

    async def add(self, clients: list[tuple[int, str]]) -> None:
        """Starts these clients, each at its gateway, within five seconds."""

        async def ask(gateway: int, user: str) -> None:
            while True:
                await self.send(gateway, user, ANSWER_SECONDS)

        for gateway, user in clients:
            self.tasks.append(asyncio.create_task(ask(gateway, user)))
            await asyncio.sleep(5 / len(clients))

    async def stop(self) -> None:
        for task in self.tasks:
            task.cancel()
        self.tasks.clear()
        await asyncio.sleep(ANSWER_SECONDS + 1)


def resources(port: int) -> tuple[int, int]:
    """The descriptors of the node with this port, and its resident memory in bytes."""
    process = next(it for it in Path("/proc").glob("[0-9]*") if (it / "cwd").resolve().name == f"node-{port}")
    pages = int((process / "statm").read_text().split()[1])
    return len(list((process / "fd").iterdir())), pages * os.sysconf("SC_PAGE_SIZE")


async def slots_in_use(servers: MockServers) -> float:
    start = time.monotonic()
    await asyncio.sleep(MEASURED_SECONDS)
    end = time.monotonic()
    free = sum(max(0, min(end, until) - max(start, since)) for since, until in servers.free_periods())
    return 1 - free / (NODES * (end - start))


async def start_mesh(program: Path, gateways: list[int], backends: list[Backend]) -> str:
    """Starts nodes with a key, and returns the token of a program that names its users."""

    def control(variables: dict[str, str], *words: str) -> str:
        command = [str(program.with_name("astromeshctl")), "key", *words]
        return subprocess.check_output(command, env={"HOME": os.getcwd(), **variables}, text=True, stderr=subprocess.DEVNULL).strip()

    variables = {"ASTROMESH_KEY": control({}, "new")}
    token = control(variables, "client", "chat", "--can", "models,users,read")
    for port in gateways:
        Maia.start_node(str(program), port, gateways[0], None, variables)
    for backend in backends:
        Maia.start_node(str(program), next(ports), gateways[0], backend, variables)

    async def know_all() -> bool:
        return all([await Maia.knows(port, NODES, token) for port in gateways])

    await wait_until("the gateways know all servers", know_all)
    return token


async def trial(program: Path) -> bool:
    servers, gateways = MockServers(), [next(ports) for _ in range(GATEWAYS)]
    load = Load(servers, await start_mesh(program, gateways, await servers.start([Machine(slots=1)] * NODES)))
    users = [(gateways[0], f"user{number}") for number in range(NODES + MANY_USERS)]
    await load.add(users[: NODES + FEW_USERS])
    await asyncio.sleep(10)
    few = resources(gateways[0])
    await load.add(users[NODES + FEW_USERS :])
    used = await slots_in_use(servers)
    many = resources(gateways[0])
    descriptors, memory = ((after - before) / (MANY_USERS - FEW_USERS) for before, after in zip(few, many, strict=True))
    await load.stop()

    await load.add([(gateways[number % GATEWAYS], "greedy") for number in range(200)])
    waits = []
    for number in range(12):
        chat = await load.send(gateways[number % GATEWAYS], f"light{number}", 0.1)
        waits.append(chat.started - chat.sent)
    await load.stop()

    ejections = sum(Path(f"node-{port}/log").read_text().count("ejected") for port in gateways)
    failures = {status: count for status, count in load.statuses.items() if status != "200"}
    goals = [
        (f"slots in use with {MANY_USERS} waiting users: {used:.1%} (at least 95 %)", used >= 0.95),
        (f"answers: {load.statuses['200']}, failures: {failures}, ejections: {ejections} (none)", not failures and not ejections),
        # The connections to the nodes come and go.
        (f"descriptors: {few[0]} and {many[0]}, {descriptors:.2f} for each further user (1)", descriptors < 1.1),
        (f"a light client beside a greedy one waits at most {max(waits):.2f} s ({ANSWER_SECONDS} s)", max(waits) <= ANSWER_SECONDS),
    ]
    for text, is_met in goals:
        print("ok    " if is_met else "MISSED", text)
    print(f"memory: {few[1] / 1e6:.0f} and {many[1] / 1e6:.0f} MB, {memory / 1e3:.0f} kB for each further user")
    return not failures and not ejections


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--program", type=Path, default=Path("target/release/astromeshd"), help="the daemon, with astromeshctl beside it")
    program = parser.parse_args().program.resolve()
    if os.getpid() == 1:
        with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as folder, contextlib.chdir(folder):
            has_passed = asyncio.new_event_loop().run_until_complete(trial(program))
        # The nodes still send requests to the mocks, so the loop cannot be closed in order. They end with this process.
        os._exit(0 if has_passed else 1)
    return run_isolated()


if __name__ == "__main__":
    sys.exit(main())
