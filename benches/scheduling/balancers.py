"""The load balancers, and the settings with which each one is measured."""

import asyncio
import json
import math
import re
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Protocol

from messages import HOST, fetch
from processes import ports, start, wait_until

# Coding agents name their conversations with such a header.
SESSION_HEADER = "X-Session-Id"


@dataclass(frozen=True)
class Backend:
    """A model server."""

    port: int
    slots: int
    # Whether a Maia node gets the slots as `parallel`.
    needs_parallel: bool = True
    is_ollama: bool = False
    # How fast it is, as a share of the fastest one. Only HAProxy can be told that.
    speed: float = 1


class Balancer(Protocol):
    """A product with one choice of settings."""

    async def start(self, program: str, gateways: list[int], backends: list[Backend]) -> None:
        """Starts a gateway on each port, and returns when all of them know all backends."""


class Maia:
    """A node beside each backend, and gateways without models. All other settings are the defaults."""

    async def start(self, program: str, gateways: list[int], backends: list[Backend]) -> None:
        for port in gateways:
            self.start_node(program, port, gateways[0], None)
            await wait_until("a gateway answers", partial(fetch, port, "/v1/mesh/state"))
        for backend in backends:
            self.start_node(program, next(ports), gateways[0], backend)
        for port in gateways:
            await wait_until("a gateway knows all servers", partial(self.knows, port, len(backends)))

    @staticmethod
    def start_node(program: str, port: int, seed: int, backend: Backend | None, variables: dict[str, str] | None = None) -> None:
        name = f"node-{port}"
        spec: dict[str, object] = {
            "api": {"host": HOST, "port": port},
            "services": {"agents": False, "inference": backend is not None},
            "mesh": {"enabled": True, "node_name": name, "seeds": [f"http://{HOST}:{seed}"]},
        }
        if backend:
            parallel = {"parallel": backend.slots} if backend.needs_parallel else {}
            url = f"http://{HOST}:{backend.port}"
            address = {"type": "ollama", "base_url": url} if backend.is_ollama else {"base_url": f"{url}/v1"}
            spec["providers"] = [{"name": "server", **address, **parallel}]
        Path(name).mkdir()
        Path(name, "runtime.yaml").write_text(json.dumps({"apiVersion": "astromesh/v1", "kind": "RuntimeConfig", "spec": spec}))
        start(name, program, "--config", Path(name).resolve(), more_variables=variables)

    @staticmethod
    async def knows(port: int, count: int, token: str = "") -> bool:
        nodes = json.loads(await fetch(port, "/v1/mesh/servers", token=token))["nodes"]
        return len([server for node in nodes for server in node["models"] if server["name"] == "server" and server["models"]]) == count


@dataclass(frozen=True)
class HaProxy:
    """Each server has its slots as `maxconn`, so further requests wait in HAProxy's queue. Its weight is its slots times its speed."""

    rules: tuple[str, ...]

    async def start(self, program: str, gateways: list[int], backends: list[Backend]) -> None:
        for port in gateways:
            lines = [
                *("global", "maxconn 1000", "defaults", "mode http", "option http-no-delay"),
                *(f"timeout {name} 300s" for name in ("connect", "client", "server", "queue")),
                *("listen models", f"bind {HOST}:{port}", *self.rules),
                *(f"server s{it.port} {HOST}:{it.port} maxconn {it.slots} weight {math.ceil(it.slots * it.speed)}" for it in backends),
            ]
            file = Path(f"haproxy-{port}.cfg").resolve()
            file.write_text("\n".join(lines) + "\n")
            start(f"haproxy-{port}", program, "-f", file)
        for port in gateways:
            await wait_until("HAProxy answers", partial(fetch, port, "/v1/models"))


@dataclass(frozen=True)
class Smg:
    """Reads the load of each server every second, which is the shortest interval that it has."""

    options: tuple[str, ...]
    # Whether the gateways share their state, which raises the cache hits of `cache_aware`.
    has_mesh: bool = False

    async def start(self, program: str, gateways: list[int], backends: list[Backend]) -> None:
        mesh_ports = [next(ports) for _ in gateways]
        for port, mesh_port in zip(gateways, mesh_ports, strict=True):
            options = [
                *("--host", HOST, "--port", port, "--prometheus-host", HOST, "--prometheus-port", next(ports)),
                *("--disable-tokenizer-autoload", "--log-level", "warn", "--load-monitor-interval", 1, *self.options),
                *("--worker-urls", *(f"http://{HOST}:{backend.port}" for backend in backends)),
            ]
            if self.has_mesh:
                options += ["--enable-mesh", "--mesh-host", HOST, "--mesh-advertise-host", HOST, "--mesh-port", mesh_port]
                options += ["--mesh-peer-urls", f"{HOST}:{mesh_ports[0]}"] if port != gateways[0] else []
            start(f"smg-{port}", program, "launch", *options)
            if port == gateways[0]:
                await wait_until("SMG knows all servers", partial(is_ready, port, len(backends)))
        for port in gateways:
            await wait_until("SMG knows all servers", partial(is_ready, port, len(backends)))
        if self.has_mesh and len(gateways) > 1:
            # Its gateways find each other by gossip.
            await asyncio.sleep(8)


@dataclass(frozen=True)
class VllmRouter:
    """Its gateways share nothing. With `kv_aware`, each of them follows the caches by the events of the servers."""

    options: tuple[str, ...]
    metrics_ports: list[int] = field(default_factory=list)

    async def start(self, program: str, gateways: list[int], backends: list[Backend]) -> None:
        for port in gateways:
            self.metrics_ports.append(next(ports))
            options = [
                *("--host", HOST, "--port", port, "--prometheus-host", HOST, "--prometheus-port", self.metrics_ports[-1]),
                *("--log-level", "warning", "--worker-startup-check-interval", 1, *self.options),
                # After this time it routes without the tokens of the prompt, which a busy machine must not cause.
                *("--prefix-preparation-timeout-ms", 30_000),
                *("--worker-urls", *(f"http://{HOST}:{backend.port}" for backend in backends)),
            ]
            start(f"vllm-router-{port}", program, *options)
        for port in gateways:
            await wait_until("vllm-router knows all servers", partial(is_ready, port, len(backends)))

    async def check_kv_events(self) -> None:
        """Without tokens or valid events, `kv_aware` routes by load and still answers. Its figures would then be too bad."""
        for port in self.metrics_ports:
            metrics = (await fetch(port, "/metrics")).decode()
            inputs = set(re.findall(r'kv_routing_inputs_total{.*result="(\w+)"', metrics))
            events = set(re.findall(r'kv_events_total{.*status="(\w+)"', metrics))
            if inputs != {"render"} or events != {"ok"} or "kv_batch_rejections_total" in metrics:
                raise SystemExit(f"vllm-router has not followed the caches (tokens: {sorted(inputs)}, events: {sorted(events)}): read its log")


async def is_ready(port: int, count: int) -> bool:
    """Whether SMG or vllm-router has so many healthy servers."""
    return bool(json.loads(await fetch(port, "/readiness"))["healthy_workers"] == count)


def body_hash(size: int, *rules: str) -> HaProxy:
    """Consistent hashing of so many bytes at the beginning of the body."""
    return HaProxy(("option http-buffer-request", f"balance hash req.body,bytes(0,{size})", "hash-type consistent sdbm avalanche", *rules))


# In its first minute, SMG would otherwise divert requests to servers whose caches it wants to fill.
CACHE_AWARE = ("--policy", "cache_aware", "--worker-warmup-secs", "0", "--worker-warmup-divert-every", "0")

# The only setting for which the servers publish the events of their caches.
KV_AWARE = "kv_aware"

# The settings of each product, by their names.
SETTINGS: dict[str, dict[str, Balancer]] = {
    "Maia": {"defaults": Maia()},
    "HAProxy": {
        "leastconn": HaProxy(("balance leastconn",)),
        "hash": body_hash(2048),
        "bounded hash": body_hash(2048, "hash-balance-factor 200"),
        # All prompts of the trace begin with the same 2 KiB.
        "long hash": body_hash(4096, "hash-balance-factor 150"),
        "session hash": HaProxy((f"balance hdr({SESSION_HEADER})", "hash-type consistent sdbm avalanche", "hash-balance-factor 150")),
    },
    "SMG": {
        "cache_aware": Smg(CACHE_AWARE, has_mesh=True),
        # Sharing the prompts of the trace takes more than two cores.
        "unshared cache": Smg(CACHE_AWARE),
        "prefix_hash": Smg(("--policy", "prefix_hash")),
        "power_of_two": Smg(("--policy", "power_of_two", "--power-of-two-load-metric", "least_requests")),
        "expected wait": Smg(("--policy", "least_load")),
    },
    "vllm-router": {
        KV_AWARE: VllmRouter(("--policy", "kv_aware", "--kv-aware-completion-history")),
        "tuned cache": VllmRouter(("--policy", "cache_aware", "--cache-threshold", "0.5", "--balance-abs-threshold", "8")),
        "least_load": VllmRouter(("--policy", "least_load")),
    },
}
