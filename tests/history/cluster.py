"""Real daemons, each with its own network namespace, a small disk in memory, and a time of day that can be shifted."""

import collections
import http.client
import json
import math
import os
import pathlib
import re
import signal
import struct
import subprocess
import threading
import time
from dataclasses import dataclass

from history import Fault, Operation, now
from servers import Servers

GATEWAYS = ["g1", "g2"]
WORKERS = ["w1", "w2", "w3"]
SUBNET, PORT = "10.77.0", 8000
HOST = f"{SUBNET}.1"  # of the clients and the servers
DISK = "96m"  # A node accepts a replica that moves only if it has more than 48 MiB.
STOP_TIMEOUT = 30

# No rule depends on these limits. They only end the wait for something that will never happen.
REQUEST_TIMEOUT = 30
HANG_TIMEOUT = 180
OVERLOAD_TIMEOUT = 900

# A node that takes so long for `/healthz` may also miss the timeouts of its peers.
STALL_SECONDS = 0.7


def run(command, **options):
    return subprocess.run(command.split(), check=True, text=True, stdout=subprocess.PIPE, **options).stdout


@dataclass
class Identity:
    """A client. A mesh with a key knows it by its token, and a mesh without one by its address."""

    name: str
    address: str
    token: str | None


@dataclass
class Response:
    status: int  # 0 if the connection failed or broke
    text: str

    @property
    def json(self):
        """The JSON object in the body, or an empty one."""
        try:
            return json.loads(self.text)
        except ValueError:
            return {}


class Node:
    def __init__(self, cluster, name, number):
        self.cluster, self.name, self.address = cluster, name, f"{SUBNET}.{number}"
        self.folder = cluster.root / name
        self.home, self.log = self.folder / "home", self.folder / "log"
        self.servers = Servers(HOST, name, cluster.history) if name in WORKERS else None
        self.process = None
        self.is_paused = True  # whether a fault keeps it from responding
        self.is_stopping = False
        self.home.mkdir(parents=True)
        (self.folder / "agents").mkdir()
        run(f"mount -t tmpfs -o size={DISK} tmpfs {self.home}")
        (self.folder / "clock").write_bytes(bytes(8))
        self.write_configuration()
        run(f"ip netns add {name}")
        run(f"ip link add name to-{name} master bridge0 up type veth peer name eth0 netns {name}")
        self.ip("link set lo up", f"address add {self.address}/24 dev eth0", "link set eth0 up")

    def ip(self, *commands):
        run(f"ip -netns {self.name} -batch -", input="\n".join(commands))

    def write_configuration(self):
        seeds = [f"http://{SUBNET}.{10 + place}:{PORT}" for place in range(len(GATEWAYS) + 1)]
        mesh = {"enabled": True, "node_name": self.name, "seeds": seeds, "gossip_interval": 1, "failure_timeout": 5, "dead_timeout": 10}
        spec = {"mesh": mesh, "api": {"host": "0.0.0.0", "threads": 1}, "limits": {"stop_timeout": STOP_TIMEOUT, "session_messages": 1000}}
        agents = {}
        if self.servers:
            url, model = self.servers.url, {"primary": {"provider": "p", "model": "m"}}
            spec["providers"] = [{"name": "p", "base_url": f"{url}/v1", "continues": True}]
            agents = {
                "talk": {"model": model},
                "tool": {"model": model, "tools": [{"name": "act", "url": f"{url}/tool"}]},
                "once": {"http": {"url": f"{url}/once", "health": "/healthz"}},
                "keyed": {"http": {"url": f"{url}/keyed", "health": "/healthz"}, "idempotency_key": True},
            }
        else:
            spec["services"] = {"agents": False, "inference": False, "tools": False}
        files = [("runtime.yaml", "RuntimeConfig", "history", spec)]
        files += [(f"agents/{name}.agent.yaml", "Agent", name, spec) for name, spec in agents.items()]
        for path, kind, name, spec in files:
            (self.folder / path).write_text(json.dumps({"apiVersion": "astromesh/v1", "kind": kind, "metadata": {"name": name}, "spec": spec}))

    def command(self, program, *arguments, **variables):
        variables |= {"HOME": self.home} | ({"ASTROMESH_KEY": self.cluster.key} if self.cluster.key else {})
        environment = [f"{name}={value}" for name, value in variables.items()]
        return ["nsenter", f"--net=/run/netns/{self.name}", "env", "-i", *environment, self.cluster.programs / program, *arguments]

    def ctl(self, *arguments):
        return subprocess.run(self.command("astromeshctl", *arguments), capture_output=True, text=True, check=False, stdin=subprocess.DEVNULL)

    def start(self):
        clock = {"LD_PRELOAD": self.cluster.root / "shifted_clock.so", "CLOCK_SHIFT": self.folder / "clock"}
        command = self.command("astromeshd", "--config", self.folder, **clock)
        with self.log.open("a") as log:
            print(f"--- started at {now():.1f} s of the history", file=log, flush=True)
            self.process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log, cwd=self.folder)
        deadline = now() + HANG_TIMEOUT
        while self.request("GET", "/healthz").status != 200 and self.process.poll() is None and now() < deadline:
            time.sleep(0.1)
        self.is_paused = False

    def stop(self, number):
        """Sends a signal, and records how the process ends."""
        began, self.is_paused = now(), True
        self.is_stopping = number == signal.SIGTERM
        self.process.send_signal(number)
        try:
            code = self.process.wait(HANG_TIMEOUT)
        except subprocess.TimeoutExpired:
            code = None
            self.process.kill()
            self.process.wait()
        self.is_stopping = False
        self.record_exit(began, signal.Signals(number).name, code)

    def record_exit(self, began, cause, code):
        self.cluster.history.operations.append(Operation("exit", self.name, self.name, began, now(), 0, {"signal": cause, "code": code}))

    def shift_clock(self, seconds):
        with (self.folder / "clock").open("r+b") as file:
            file.write(struct.pack("q", seconds))

    def request(self, method, path, body=None, headers=None, client=None):
        client = client or self.cluster.client
        fields = {"content-type": "application/json"} | ({"authorization": f"Bearer {client.token}"} if client.token else {})
        connection = http.client.HTTPConnection(self.address, PORT, timeout=REQUEST_TIMEOUT, source_address=(client.address, 0))
        received, status, deadline = b"", 0, now() + REQUEST_TIMEOUT
        try:
            connection.request(method, path, json.dumps(body) if isinstance(body, dict) else body, fields | (headers or {}))
            response = connection.getresponse()
            while (part := response.read1()) and now() < deadline:
                received += part
            if not part and not response.length:
                status = response.status
        except (OSError, http.client.HTTPException):
            pass  # The status says that the outcome is unknown.
        finally:
            connection.close()
        return Response(status, received.decode(errors="replace"))

    def watch(self):
        """Records when the node is slow without a fault, because the machine is overloaded. Never returns."""
        while True:
            began, was_paused, process = now(), self.is_paused, self.process
            time.sleep(0.5)
            self.request("GET", "/healthz")
            if now() - began > 0.5 + STALL_SECONDS and not was_paused and not self.is_paused and self.process is process:
                self.cluster.history.faults.append(Fault("stall", [self.name], began, now()))
                self.cluster.last_stall = now()

    def names_on_disk(self, pattern):
        """The names that the files of the node contain, by the name of the file."""
        found = collections.defaultdict(set)
        for folder, _, files in os.walk(self.home):
            for file in files:
                try:
                    found[file].update(re.findall(pattern, pathlib.Path(folder, file).read_text(errors="replace")))
                except FileNotFoundError:
                    continue
        return {file: sorted(names) for file, names in found.items() if names}


class Cluster:
    """Two gateways and three workers. The caller must have its own network and mount namespaces."""

    def __init__(self, root, programs, has_key, history):
        self.root, self.programs, self.history, self.key = root, programs, history, None
        self.last_stall = -math.inf
        self.needs_rest = False  # whether the clients pause, because the mesh is slow to recover
        self.cuts, self.cutting = collections.Counter(), threading.Lock()
        run("mount -t tmpfs tmpfs /run")
        run("ip -batch -", input=f"link set lo up\nlink add name bridge0 up type bridge\naddress add {HOST}/24 dev bridge0")
        source = pathlib.Path(__file__).with_name("shifted_clock.c")
        subprocess.run(["cc", "-shared", "-fPIC", "-O1", "-o", root / "shifted_clock.so", source, "-ldl"], check=True)
        self.nodes = {name: Node(self, name, 10 + place) for place, name in enumerate(GATEWAYS + WORKERS)}
        if has_key:
            self.key = self.nodes["g1"].ctl("key", "new").stdout.strip()
        self.client = self.identity("checker", HOST)

    def identity(self, name, address):
        if not self.key:
            return Identity(address, address, None)
        return Identity(name, address, self.nodes["g1"].ctl("key", "client", name, "--can", "run,models,read").stdout.strip())

    def new_client(self, number):
        """A client that has no data yet."""
        address = f"10.78.{number // 250}.{number % 250 + 1}"
        run(f"ip address add {address}/32 dev bridge0")
        return self.identity(f"guest-{number}", address)

    def start(self):
        for node in self.nodes.values():
            node.ip(f"route add 10.78.0.0/16 via {HOST}")
            node.start()
            threading.Thread(target=node.watch, daemon=True).start()

    def change_cuts(self, pairs, change):
        """Cuts the links between these pairs of nodes (+1), or repairs them (-1). Packets vanish, because they go to a wrong MAC address."""
        with self.cutting:
            for sender, receiver in [*pairs, *(reversed(pair) for pair in pairs)]:
                self.cuts[sender, receiver] += change
                neighbour = f"{self.nodes[receiver].address} dev eth0"
                is_cut = self.cuts[sender, receiver] > 0
                self.nodes[sender].ip(f"neigh replace {neighbour} lladdr 02:00:00:00:00:01 nud permanent" if is_cut else f"neigh del {neighbour}")

    def problems(self, is_idle):
        """What keeps the mesh from having recovered. With `is_idle`, no node may count a request either."""
        problems, leaders = [], set()
        for node in self.nodes.values():
            if (code := node.process.poll()) is not None:
                node.record_exit(now(), None, code)
                node.start()
            response = node.request("GET", "/v1/system/status")
            if response.status != 200:
                problems.append(f"{node.name} has no status: {response.status} {response.text[:200]}")
                continue
            status = response.json
            mesh, requests = status["mesh"], status["requests"]
            leaders.add((mesh["leader"] or {}).get("name"))
            alive = sorted(member["name"] for member in mesh["members"] if member["status"] == "alive" and not member["draining"])
            if alive != sorted(self.nodes):
                problems.append(f"{node.name} has the members {alive}")
            if is_idle and (requests["active"] or requests["forwarded"]):
                problems.append(f"{node.name} counts {requests['active']} active and {requests['forwarded']} forwarded requests")
            if (mesh.get("batch_replicas") or {}).get("only_here"):
                problems.append(f"{node.name} has objects without a replica")
        if len(leaders) != 1 or None in leaders:
            problems.append(f"the nodes name the leaders {leaders}")
        return problems

    def is_overloaded(self):
        return now() < self.last_stall + 3

    def attempts(self, count, pause):
        """Yields `count` times, with pauses. Attempts on an overloaded machine do not count, so the load cannot cause a violation."""
        began = now()
        while count > 0:
            start = now()
            yield
            time.sleep(pause)
            if self.last_stall < start and not self.is_overloaded():
                count -= 1
            elif now() > began + OVERLOAD_TIMEOUT:
                raise TimeoutError("this machine is too busy to run the nodes")

    def recover(self, is_idle=False):
        """Waits until the mesh has recovered. Records the result, and returns it."""
        began = now()
        for _ in self.attempts(120, pause=1):
            if not (problems := self.problems(is_idle)):
                break
            # On a slow machine, there is always a new object that has no replica yet.
            self.needs_rest = now() > began + 15
        self.needs_rest = False
        self.history.operations.append(Operation("recovery", "mesh", "", began, now(), 200, {"problems": problems}))
        return not problems
