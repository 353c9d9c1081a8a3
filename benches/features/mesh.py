"""Starts nodes, mock servers and HAProxy in the current folder. They end with the namespaces of the scene."""

import asyncio
import json
import subprocess
import sys
from collections.abc import Mapping
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[1] / "scheduling"))
from balancers import Backend, HaProxy
from client import TIMEOUT_SECONDS, Client, poll
from processes import ports, start

MOCK = Path(__file__).resolve().parents[2] / "tests/lab/all_apis_server.py"
MODEL, OLLAMA_MODEL = "model-0", "ollama-0:latest"
SLOTS = 16
CHANNEL_SECRET = "an-invented-secret-of-the-benchmark"


class MockServer:
    def __init__(self, kind: str = "vllm", model_count: int = 1) -> None:
        self.port = next(ports)
        self.url = f"http://127.0.0.1:{self.port}"
        self.models = [f"ollama-{number}:latest" if kind == "ollama" else f"model-{number}" for number in range(model_count)]
        address = {"type": "ollama", "base_url": self.url} if kind == "ollama" else {"base_url": f"{self.url}/v1"}
        self.provider = {"name": kind, "parallel": SLOTS, **address}
        start(f"mock-{self.port}", sys.executable, "-B", MOCK, kind, self.port, *self.models)
        poll("a mock server answers", lambda: Client(self.port).get("/v1/models"))

    def behind_haproxy(self) -> Client:
        port = next(ports)
        asyncio.run(HaProxy(()).start("haproxy", [port], [Backend(self.port, SLOTS)]))
        return Client(port)


class Mesh:
    """Nodes with a key and the default timers, named node-0, node-1 and so on. `client` and `command` call the first of them.

    `servers` has a list of model servers for each node. The nodes with servers host the `agents`, and all nodes get the `settings`.
    """

    def __init__(self, programs: Path, servers: list[list[MockServer]], agents: Mapping[str, object] | None = None, **settings: object) -> None:
        self.programs = programs
        self.ports = [next(ports) for _ in servers]
        self.url = f"http://127.0.0.1:{self.ports[0]}"
        self.variables = {"CHANNEL_SECRET": CHANNEL_SECRET}
        self.variables["ASTROMESH_KEY"] = self.command("key", "new").strip()
        token = self.token("ana")
        self.client = Client(self.ports[0], token)
        for number, own in enumerate(servers):
            self.start_node(number, (agents or {}) if own else {}, {"providers": [server.provider for server in own], **settings})
        for port in self.ports:
            self.wait_for_servers(Client(port, token), sum(map(len, servers)))
        for port in self.ports:
            self.wait_for_leader(Client(port, token))

    def start_node(self, number: int, agents: Mapping[str, object], settings: dict[str, object]) -> None:
        name, port = f"node-{number}", self.ports[number]
        spec = {"api": {"host": "127.0.0.1", "port": port}, "mesh": {"enabled": True, "node_name": name, "seeds": [self.url]}, **settings}
        Path(name, "agents").mkdir(parents=True)
        Path(name, "runtime.yaml").write_text(json.dumps({"apiVersion": "astromesh/v1", "kind": "RuntimeConfig", "spec": spec}))
        for agent, agent_spec in agents.items():
            file = {"apiVersion": "astromesh/v1", "kind": "Agent", "metadata": {"name": agent}, "spec": agent_spec}
            Path(name, "agents", f"{agent}.agent.yaml").write_text(json.dumps(file))
        start(name, self.programs / "astromeshd", "--config", Path(name).resolve(), more_variables=self.variables)
        poll(f"{name} answers", lambda: Client(port).send("GET", "/healthz"))

    @staticmethod
    def wait_for_servers(node: Client, count: int) -> None:
        def knows_all() -> bool:
            servers = [server for member in node.get("/v1/mesh/servers")["nodes"] for server in member["models"]]
            return len([server for server in servers if server["name"] != "echo" and server["models"]]) == count

        poll("a node knows all model servers", knows_all, interval_seconds=0.2)

    @staticmethod
    def wait_for_leader(node: Client) -> None:
        """The greatest id takes over some seconds after its start. `doctor` fails if it asks the nodes during that change."""

        def is_final() -> bool:
            status = node.get("/v1/system/status")["mesh"]
            return bool(status["leader"] and status["leader"]["node_id"] == max(member["node_id"] for member in status["members"]))

        poll("the node with the greatest id leads", is_final, interval_seconds=0.2)

    def command(self, *words: str) -> str:
        """Runs astromeshctl, which must succeed, and returns its output."""
        line = [str(self.programs / "astromeshctl"), "--url", self.url, *words]
        variables = {"HOME": str(Path.cwd()), **self.variables}
        done = subprocess.run(line, env=variables, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=TIMEOUT_SECONDS, check=False)
        if done.returncode != 0:
            raise ValueError(f"astromeshctl {' '.join(words):.100} exited with {done.returncode}: {done.stderr}{done.stdout:.2000}")
        return done.stdout

    def token(self, client: str) -> str:
        return self.command("key", "client", client, "--can", "run,models,read,users").strip()


def gateway_and_workers(programs: Path, agents: Mapping[str, object] | None = None, **settings: object) -> Mesh:
    """A gateway, and two workers that each have a model server."""
    return Mesh(programs, [[], [MockServer()], [MockServer()]], agents, **settings)


def model_agent(*tools: object) -> dict[str, object]:
    """The `spec` of an agent that is a model with these tools."""
    return {"model": {"primary": {"model": MODEL}}, "tools": tools}
