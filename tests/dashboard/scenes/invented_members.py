"""Hundreds of members in one thread. Each has a port, sends heartbeats to one real node, and answers it with an invented list of servers."""

import asyncio
import json
import random
import threading
import time
import uuid
from typing import Any

HEARTBEAT_SECONDS = 8


def report(per_period: int, is_failing: bool, is_model: bool) -> dict[str, Any]:
    """What a node says of a replica that gets about so many requests in 30 seconds."""
    requests = [round(per_period * (0.6 + place / 40 + random.random() / 4)) for place in range(20)]
    errors = requests[-4:] if is_failing else []
    histogram = [[2500, sum(requests) * 8 // 10], [6000, sum(requests) // 5]]
    traffic = {
        "requests": sum(requests), "errors": sum(errors), "recent_requests": requests, "recent_errors": errors,
        "latency": {"p50_ms": 2500, "p95_ms": 6000, "histogram": histogram},
        "prompt_tokens": 1000 * is_model, "cached_tokens": random.randint(600, 900) * is_model,
    }
    failure = {"state": "failing", "reason": "HTTP 500: DATABASE_URL is not set"} if is_failing else {}
    return {"traffic": traffic, **failure}


class Member:
    def __init__(self, name: str, role: str, agents: list[str], models: list[str], version: str) -> None:
        self.name, self.role, self.agents, self.models, self.version = name, role, agents, models, version
        # Below the ids of real nodes, so the real one is the leader.
        self.id, self.joined_at, self.port = f"0000{uuid.uuid4()}", time.time(), 0
        self.load = 0 if role == "gateway" else int(random.betavariate(1.6, 2.4) * 9)
        self.failing_agent = ""
        self.is_dead = False

    def record(self) -> dict[str, Any]:
        services = ["api"] + ["agents"] * bool(self.agents) + ["inference"] * bool(self.models)
        return {
            "node_id": self.id, "name": self.name, "url": f"http://127.0.0.1:{self.port}", "services": services, "agents": self.agents,
            "load": {"cpu_percent": 5.0 + 9 * self.load, "memory_percent": 42.0, "active_requests": self.load},
            "joined_at": self.joined_at, "last_heartbeat": time.time(), "status": "alive", "leader": False,
            "ext": {"n": 1, "version": self.version, "metadata": {"role": self.role, "servers": "1"}},
        }

    def servers(self) -> dict[str, Any]:
        agents = [
            {"name": name, "parallel": 8, "active_requests": self.load * (place == 0), "health": report(12, name == self.failing_agent, False)}
            for place, name in enumerate(self.agents)
        ]
        fields = {"object": "model", "type": "model", "created": 0, "created_at": "", "owned_by": "vllm", "display_name": ""}
        models = [
            {"name": "vllm", "models": [{"id": name, **fields}], "parallel": 16, "health": {name: {**report(40, False, True), "running": self.load}}}
            for name in self.models
        ]
        node: dict[str, Any] = {"node_id": self.id, "node": self.name, "agents": agents, "models": models}
        if self.role == "gateway":
            node |= {"forwarded_requests": random.randint(250, 320), "clients": report(2750, False, False)}
        return {"nodes": [node]}

    async def serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        try:
            while not self.is_dead:
                head = (await reader.readuntil(b"\r\n\r\n")).decode().lower()
                await reader.readexactly(int(head.partition("content-length: ")[2].partition("\r")[0] or 0))
                answers: dict[str, Any] = {
                    "/v1/mesh/heartbeat": lambda: {"status": "ok", "node": self.record()},
                    "/v1/mesh/gossip": lambda: {"nodes": [self.record()]},
                    "/v1/mesh/servers": self.servers,
                    "/v1/mesh/usage": lambda: {"nodes": []},
                }
                answer = answers.get(head.split()[1].partition("?")[0])
                body = json.dumps(answer() if answer else {"detail": "not found"})
                status = "200 OK" if answer else "404 Not Found"
                if not self.is_dead:
                    writer.write(f"HTTP/1.1 {status}\r\nx-astromesh-node-id: {self.id}\r\ncontent-length: {len(body)}\r\n\r\n{body}".encode())
        except (OSError, asyncio.IncompleteReadError):
            pass
        writer.close()

    async def run(self, seed_port: int) -> None:
        server = await asyncio.start_server(self.serve, "127.0.0.1", 0)
        self.port = server.sockets[0].getsockname()[1]
        await asyncio.sleep(random.random() * HEARTBEAT_SECONDS)
        while not self.is_dead:
            body = json.dumps(self.record())
            head = f"POST /v1/mesh/heartbeat HTTP/1.1\r\nhost: 127.0.0.1\r\nx-astromesh-node-id: {self.id}\r\nconnection: close\r\n"
            try:
                reader, writer = await asyncio.open_connection("127.0.0.1", seed_port)
                writer.write(f"{head}content-type: application/json\r\ncontent-length: {len(body)}\r\n\r\n{body}".encode())
                await reader.read()
                writer.close()
            except OSError:
                pass
            await asyncio.sleep(HEARTBEAT_SECONDS)
        server.close()


def start(members: list[Member], seed_url: str) -> None:
    """Runs the members until the program ends."""

    async def run_all() -> None:
        await asyncio.gather(*(member.run(int(seed_url.rsplit(":", 1)[1])) for member in members))

    threading.Thread(target=lambda: asyncio.run(run_all()), daemon=True).start()
