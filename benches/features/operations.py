"""The scenes with what operators call: revocations, lists, commands and the dashboard."""

import itertools
import json
import time
from collections.abc import Iterator
from functools import partial
from pathlib import Path

from agents import call_mcp
from case import SETTLE_SECONDS, Case, Setup
from client import expect, expect_in
from mesh import MODEL, Mesh, MockServer, gateway_and_workers, model_agent
from model_apis import CHAT, conversation, short_chat


def revocations(setup: Setup) -> Iterator[Case]:
    count, numbers = setup.pick(10, 9000), itertools.count()
    # Thousands of commands would take minutes, so the nodes start with the file that the commands would leave.
    revoked = {f"old-{number}": {"at_ms": int(time.time() * 1000), "revoked": True} for number in range(count)}
    for node in ("node-0", "node-1", "node-2"):
        folder = Path(node, ".astromesh", f"node-{node}")
        folder.mkdir(parents=True)
        (folder / "revoked.json").write_text(json.dumps(revoked))
    mesh = gateway_and_workers(setup.programs)

    def list_revoked() -> None:
        expect(mesh.command("key", "revoked").count("old-"), count)

    def revoke() -> None:
        expect_in(mesh.command("key", "revoke", f"new-{next(numbers)}"), "revoked at 3 of 3 nodes")

    yield Case("`astromeshctl key revoked`", count, "names", list_revoked, short_chat(mesh), 5)
    yield Case("`astromeshctl key revoke`", count, "names", revoke, short_chat(mesh), 5, SETTLE_SECONDS)


def lists(setup: Setup) -> Iterator[Case]:
    """The large mesh has ten times the models, agents and clients, so a cost that is linear grows at most tenfold."""
    models, agents, clients = setup.pick(200, 2000), setup.pick(20, 200), setup.pick(100, 1000)
    servers = [[MockServer("vllm", models // 2), MockServer("ollama", models // 2)] for _ in range(2)]
    mesh = Mesh(setup.programs, [[], *servers], {f"agent-{number}": model_agent() for number in range(agents)})
    gateway, baseline = mesh.client, short_chat(mesh)
    last_model, last_agent, last_user = servers[0][1].models[-1], f"agent-{agents - 1}", f"user-{clients - 1}"
    for number in range(clients):
        gateway.post(CHAT.path, CHAT.request(conversation(1)), {"X-OpenWebUI-User-Name": f"user-{number}"})

    def page(path: str, part: str) -> None:
        expect_in(gateway.send("GET", path).decode(), part)

    def command(line: str, part: str) -> None:
        expect_in(mesh.command(*line.split()), part)

    def list_tools() -> None:
        expect(sum(tool["name"].startswith("agent-") for tool in call_mcp(gateway, "tools/list")["tools"]), agents)

    for feature, size, unit, path, part in [
        ("`/v1/models`", models, "models", "/v1/models", last_model),
        ("`/v1/models/MODEL`", models, "models", f"/v1/models/{MODEL}", MODEL),
        ("`/api/tags`", models, "models", "/api/tags", last_model),
        ("`/v1/agents`", agents, "agents", "/v1/agents", last_agent),
        ("`/metrics`", models, "models", "/metrics", MODEL),
        ("the dashboard", models, "models", "/", "node-2"),
        ("the dashboard's models", models, "models", "/?view=models", last_model),
        ("the dashboard's requests", models, "models", "/?view=requests", MODEL),
    ]:
        yield Case(feature, size, unit, partial(page, path, part), baseline, setup.pick(20, 5))
    yield Case("the tools of `/mcp`", agents, "agents", list_tools, baseline, 20)
    for size, unit, line, part in [
        (models, "models", "mesh status", "3 alive"),
        (models, "models", "models", last_model),
        (agents, "agents", "agents list", last_agent),
        (models, "models", "doctor", "node-0"),
        (clients, "clients", "requests", MODEL),
        (clients, "clients", "usage", last_user),
    ]:
        yield Case(f"`astromeshctl {line}`", size, unit, partial(command, line, part), baseline, 3)
