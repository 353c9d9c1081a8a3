"""Starts the programs of a trial. A trial has its own namespaces, so all ports are free, and its programs end with it."""

import asyncio
import contextlib
import itertools
import os
import subprocess
import sys
import time
from collections.abc import Awaitable, Callable
from pathlib import Path

# Runs a command in a network that has only loopback, as the first process of a new process tree.
ISOLATED = [str(Path(__file__).resolve().parents[2] / "tests/support/isolated.sh"), "--pid", "--mount-proc", "--kill-child"]

START_TIMEOUT_SECONDS = 120

# Below the ports of outgoing connections.
ports = itertools.count(20_000)


def can_isolate() -> bool:
    """Whether this machine allows namespaces. Says what to do if not."""
    return subprocess.run([*ISOLATED, "true"], check=False).returncode == 0


def run_isolated() -> int:
    """Runs this script again as the first process of its own namespaces. Returns its exit code, or 3 if it cannot run."""
    return subprocess.run([*ISOLATED, sys.executable, "-Bu", *sys.argv], check=False).returncode


def start(name: str, *command: object, more_variables: dict[str, str] | None = None) -> None:
    """Starts a program with a clean environment, in the folder `name`, which also gets its log."""
    folder = Path(name).resolve()
    folder.mkdir(exist_ok=True)
    variables = {"HOME": str(folder), "PATH": os.environ["PATH"], "HF_HUB_OFFLINE": "1", **(more_variables or {})}
    with (folder / "log").open("wb") as log:
        subprocess.Popen([str(word) for word in command], cwd=folder, env=variables, stdout=log, stderr=log)


def processor_seconds() -> float:
    """The processor time that the running programs of the trial have used, without this process."""
    ticks = 0
    for file in Path("/proc").glob("[0-9]*/stat"):
        if int(file.parent.name) != os.getpid():
            with contextlib.suppress(OSError):  # the program has just ended
                user, system = file.read_text().rpartition(")")[2].split()[11:13]
                ticks += int(user) + int(system)
    return ticks / os.sysconf("SC_CLK_TCK")


async def wait_until(what: str, holds: Callable[[], Awaitable[object]]) -> None:
    """Waits until `holds` returns something true. An `OSError` counts as false."""
    deadline, cause = time.monotonic() + START_TIMEOUT_SECONDS, ""
    while time.monotonic() < deadline:
        try:
            if await holds():
                return
        except OSError as error:
            cause = f": {error}"
        await asyncio.sleep(0.5)
    raise SystemExit(f"waited {START_TIMEOUT_SECONDS} s in vain until {what}{cause}")
