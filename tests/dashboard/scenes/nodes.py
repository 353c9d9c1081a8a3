"""Real nodes on free ports of this machine, a stand-in for their agents and model servers, and clients."""

import json
import math
import os
import random
import socket
import subprocess
import sys
import tempfile
import threading
import time
import urllib.request
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any

sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "lab"))
import model_server

PROGRAMS = Path(os.environ.get("BIN", Path(__file__).resolve().parents[3] / "target/debug")).resolve()
LAUNCHER = Path(__file__).resolve().parents[2] / "support/launch.sh"
OPENER = urllib.request.build_opener(urllib.request.ProxyHandler({}))


def request(url: str, body: object = None) -> Any:
    data = None if body is None else json.dumps(body).encode()
    with OPENER.open(urllib.request.Request(url, data, {"content-type": "application/json"}), timeout=30) as response:
        return json.load(response)


def wait_until(what: str, holds: Callable[[], bool]) -> None:
    deadline = time.monotonic() + 120
    while time.monotonic() < deadline:
        try:
            if holds():
                return
        except OSError:
            pass
        time.sleep(0.5)
    raise SystemExit(f"it never happened that {what}")


class StandIn(model_server.Server):
    """Runs each agent at /agents/NAME, and is a model server at /MODEL,MODEL/v1. The agents in `broken` pass their health check and fail."""

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), Exchange, [])
        self.broken: set[str] = set()
        self.start()


class Exchange(model_server.Handler):
    server: StandIn

    def do_GET(self) -> None:
        models = self.path.split("/")[1].split(",")
        self.send({"object": "list", "data": [{"id": model, "object": "model"} for model in models]})

    def post(self, body: Any) -> None:
        name = self.path.rsplit("/", 1)[1]
        if name in self.server.broken:
            return self.send({"detail": "DATABASE_URL is not set"}, 500)
        time.sleep(random.lognormvariate(0, 0.45) * len(name) / 5)
        if self.path.startswith("/agents/"):
            return self.send({"answer": "done"})
        usage = {"prompt_tokens": 1800, "completion_tokens": 240, "prompt_tokens_details": {"cached_tokens": random.choice([0, 1500, 1700, 1750])}}
        self.send_chat(body, ["done"], usage=usage)


class Mesh:
    """Nodes that join the first one, and end with `close`."""

    def __init__(self, stand_in: StandIn) -> None:
        self.stand_in, self.folder = stand_in, tempfile.TemporaryDirectory()
        self.processes: dict[str, subprocess.Popen[bytes]] = {}
        self.urls: list[str] = []

    def start(self, name: str, role: str, agents: Sequence[str] = (), models: Sequence[str] = ()) -> str:
        folder = Path(self.folder.name, name)
        (folder / "agents").mkdir(parents=True)
        for agent in agents:
            spec = {"parallel": 4, "http": {"url": f"{self.stand_in.url}/agents/{agent}"}}
            file = {"apiVersion": "astromesh/v1", "kind": "Agent", "metadata": {"name": agent}, "spec": spec}
            (folder / "agents" / f"{agent}.agent.yaml").write_text(json.dumps(file))
        with socket.socket() as probe:
            probe.bind(("127.0.0.1", 0))
            port = probe.getsockname()[1]
        provider = {"name": "vllm", "base_url": f"{self.stand_in.url}/{','.join(models)}/v1", "parallel": 4}
        settings = {
            "api": {"host": "127.0.0.1", "port": port, "threads": 1},
            "defaults": {"echo": False},
            "services": {"agents": role == "worker", "inference": role == "inference"},
            "providers": [provider] if models else [],
            "mesh": {"enabled": True, "node_name": name, "seeds": self.urls[:1]},
        }
        file = {"apiVersion": "astromesh/v1", "kind": "RuntimeConfig", "metadata": {"name": role}, "spec": settings}
        (folder / "runtime.yaml").write_text(json.dumps(file))
        environment = {"HOME": str(folder), "ASTROMESH_ROLE": role}
        self.processes[name] = subprocess.Popen([LAUNCHER, "--as-is", PROGRAMS / "astromeshd", "--config", folder], env=environment, cwd=folder, stderr=subprocess.DEVNULL)
        url = f"http://127.0.0.1:{port}"
        wait_until(f"{name} runs", lambda: bool(request(url + "/healthz")))
        self.urls.append(url)
        return url

    def count(self, status: str) -> int:
        """How many members have this status, as the first node sees it."""
        return sum(member["status"] == status for member in request(self.urls[0] + "/v1/system/status")["mesh"]["members"])

    def close(self) -> None:
        for process in self.processes.values():
            process.kill()
            process.wait()
        self.folder.cleanup()


def send_requests(gateways: Sequence[str], agents: Sequence[str], models: Sequence[str], stop: threading.Event) -> None:
    """Starts a client for each name, which is busier and quieter by turns."""

    def client(path: str, body: object, phase: float) -> None:
        while not stop.wait(random.random() * 2 * (1.05 + math.sin(time.time() / 45 + phase))):
            try:
                request(random.choice(gateways) + path, body)
            except OSError:
                stop.wait(1)

    calls: list[tuple[str, object]] = [(f"/v1/agents/{agent}/run", {"query": "hello"}) for agent in agents]
    calls += [("/v1/chat/completions", {"model": model, "messages": [{"role": "user", "content": "hello"}]}) for model in models]
    for place, (path, body) in enumerate(calls):
        threading.Thread(target=client, args=(path, body, place / 4), daemon=True).start()
