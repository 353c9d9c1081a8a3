"""Runs batches on three nodes while machines and the network fail, and measures what the documents promise.

    sudo python tests/batches.py [killed] [cut] [replaced] [traffic] [person] [speed] [memory] [upgrade]

Needs root for network namespaces, and target/release/astromeshd or the one in $BIN. Each node has a host and a folder of its own. A stand-in for
model servers counts how often it gets each prompt. Without arguments, all measurements run, with 10,000 lines; $LINES changes it.
`upgrade` runs only if it is named, and needs the programs of the last release in $OLD_BIN.
"""

import collections
import hashlib
import http.client
import http.server
import json
import os
import pathlib
import shutil
import signal
import subprocess
import sys
import tempfile
import threading
import time
import uuid

ROOT = pathlib.Path(__file__).resolve().parent.parent
DAEMON = pathlib.Path(os.environ.get("BIN", ROOT / "target/release")).resolve() / "astromeshd"
LINES = int(os.environ.get("LINES", "10000"))
ANSWER_SECONDS = 0.3
# The last release cannot pass on the answers of a server that indents its JSON.
INDENT = None if "OLD_BIN" in os.environ else 2
PLACES = 4  # of each model server
PREFIX, SUBNET = f"ab{os.getpid()}", f"10.{os.getpid() % 200 + 20}.7"
WIRE = f"{PREFIX}w"
HOME = pathlib.Path(tempfile.mkdtemp(prefix="batches-"))


def run(command):
    subprocess.run(command.split(), check=True, capture_output=True)


class ModelServer(http.server.ThreadingHTTPServer):
    """Answers each prompt with its hash. `asked` counts the prompts."""

    daemon_threads, request_queue_size = True, 256

    def __init__(self, address):
        self.asked, self.places = collections.Counter(), threading.Semaphore(PLACES)
        super().__init__((address, 0), Exchange)
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def handle_error(self, *_):
        pass  # a killed node


class Exchange(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def do_GET(self):
        self.answer({"object": "list", "data": [{"id": "m", "object": "model"}]})

    def do_POST(self):
        prompt = json.loads(self.rfile.read(int(self.headers["content-length"])))["messages"][-1]["content"]
        self.server.asked[prompt] += 1
        with self.server.places:
            time.sleep(ANSWER_SECONDS)
        choice = {"index": 0, "message": {"role": "assistant", "content": answer_to(prompt)}, "finish_reason": "stop"}
        usage = {"prompt_tokens": 1, "completion_tokens": 1, "total_tokens": 2}
        self.answer({"id": "c", "object": "chat.completion", "created": 1, "model": "m", "choices": [choice], "usage": usage})

    def answer(self, value):
        body = json.dumps(value, indent=INDENT).encode()
        self.send_response(200)
        self.send_header("Content-Type", "application/json")
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_):
        pass


def answer_to(prompt):
    return hashlib.sha256(prompt.encode()).hexdigest()[:12]


class Node:
    def __init__(self, place, servers):
        self.host, self.address = f"{PREFIX}n{place}", f"{SUBNET}.{place + 1}"
        run(f"ip netns add {self.host}")
        run(f"ip -n {WIRE} link add port{place} type veth peer name eth0 netns {self.host}")
        run(f"ip -n {WIRE} link set port{place} master bridge up")
        run(f"ip -n {self.host} addr add {self.address}/24 dev eth0")
        run(f"ip -n {self.host} link set eth0 up")
        run(f"ip -n {self.host} link set lo up")
        self.folder = HOME / f"n{place}"
        self.folder.mkdir()
        providers = "".join(
            f"  - {{name: s{number}, type: openai, parallel: {PLACES}, base_url: 'http://{SUBNET}.254:{server.server_port}/v1'}}\n"
            for number, server in enumerate(servers) if number == place)
        seeds = [f"http://{SUBNET}.{other + 1}:8000" for other in range(3) if other != place]
        (self.folder / "runtime.yaml").write_text(
            "apiVersion: astromesh/v1\nkind: RuntimeConfig\nmetadata: {name: test}\nspec:\n"
            f"  api: {{host: {self.address}, port: 8000}}\n  services: {{api: true, inference: true}}\n"
            f"  mesh: {{enabled: true, seeds: {json.dumps(seeds)}}}\n  providers:\n{providers}")
        self.name = f"n{place}"
        self.start()

    def start(self, daemon=DAEMON):
        environment = {"HOME": str(self.folder), "PATH": os.environ["PATH"], "ASTROMESH_NODE_NAME": self.name}
        command = ["ip", "netns", "exec", self.host, daemon, "--config", self.folder]
        with open(self.folder / "log", "ab") as log:
            self.process = subprocess.Popen(command, stdout=log, stderr=log, env=environment)

    def kill(self):
        self.process.kill()
        self.process.wait()

    def stop(self):
        """Returns how many seconds the graceful shutdown took."""
        begin = time.monotonic()
        self.process.terminate()
        self.process.wait(70)
        return time.monotonic() - begin

    def replace(self, daemon=DAEMON):
        """Starts a node with another name and an empty disk."""
        shutil.rmtree(self.folder / ".astromesh")
        self.name += "r"
        self.start(daemon)

    def count_bytes_from(self, other):
        run(f"ip netns exec {self.host} iptables -w -A INPUT -s {other.address}")

    def counted_bytes(self):
        rules = subprocess.check_output(f"ip netns exec {self.host} iptables -w -nvxL INPUT".split(), text=True)
        return sum(int(rule.split()[1]) for rule in rules.splitlines()[2:])

    def cut(self, other):
        run(f"ip netns exec {self.host} iptables -w -A INPUT -s {other.address} -j DROP")

    def heal(self):
        run(f"ip netns exec {self.host} iptables -w -F INPUT")

    def ask(self, method, path, body=None, kind="application/json"):
        connection = http.client.HTTPConnection(self.address, 8000, timeout=120)
        try:
            connection.request(method, path, body, {"Content-Type": kind})
            response = connection.getresponse()
            data = response.read()
        finally:
            connection.close()
        if response.status != 200:
            raise OSError(f"{path}: {response.status} {data[:300]}")
        return data

    def json(self, method, path, value=None):
        return json.loads(self.ask(method, path, None if value is None else json.dumps(value)))

    def peak_bytes(self):
        status = pathlib.Path(f"/proc/{self.process.pid}/status").read_text()
        return int(status.split("VmHWM:")[1].split()[0]) * 1024


def wait_for(what, holds, seconds=900):
    end = time.monotonic() + seconds
    while time.monotonic() < end:
        try:
            if holds():
                return
        except OSError:
            pass
        time.sleep(0.1)
    sys.exit(f"never: {what}")


def request(number, prompt):
    body = {"model": "m", "messages": [{"role": "user", "content": prompt}]}
    return json.dumps({"custom_id": str(number), "method": "POST", "url": "/v1/chat/completions", "body": body}) + "\n"


def hand_in(node, prompts):
    """As OpenAI's clients do it."""
    boundary, text = uuid.uuid4().hex, "".join(request(*prompt) for prompt in enumerate(prompts))
    form = (f'--{boundary}\r\nContent-Disposition: form-data; name="purpose"\r\n\r\nbatch\r\n--{boundary}\r\n'
            f'Content-Disposition: form-data; name="file"; filename="in.jsonl"\r\n\r\n{text}\r\n--{boundary}--\r\n')
    file = json.loads(node.ask("POST", "/v1/files", form.encode(), f"multipart/form-data; boundary={boundary}"))
    new = {"input_file_id": file["id"], "endpoint": "/v1/chat/completions", "completion_window": "24h"}
    return node.json("POST", "/v1/batches", new)["id"]


def counts(nodes, batch):
    """The most results that a node has."""
    done = 0
    for node in nodes:
        try:
            done = max(done, node.json("GET", f"/v1/batches/{batch}")["request_counts"]["completed"])
        except (OSError, http.client.HTTPException):
            pass
    return done


class Mesh:
    def __init__(self):
        # The firewall of this machine does not affect a bridge in a namespace of its own.
        run(f"ip netns add {WIRE}")
        run(f"ip -n {WIRE} link add bridge type bridge")
        run(f"ip -n {WIRE} link set bridge up")
        run(f"ip link add {PREFIX}c type veth peer name cable netns {WIRE}")
        run(f"ip -n {WIRE} link set cable master bridge up")
        run(f"ip addr add {SUBNET}.254/24 dev {PREFIX}c")
        run(f"ip link set {PREFIX}c up")
        self.servers = [ModelServer(f"{SUBNET}.254") for _ in range(3)]
        self.nodes = [Node(place, self.servers) for place in range(3)]
        self.wait_until_ready()

    def wait_until_ready(self):
        for node in self.nodes:
            wait_for("three members", lambda: len(node.json("GET", "/v1/mesh/state")["nodes"]) == 3)
        time.sleep(6)  # a node that has started first hears the others

    def check(self, batch, prompts, what):
        """All nodes have one right answer for each prompt."""
        for node in self.nodes:
            wait_for("the end", lambda: node.json("GET", f"/v1/batches/{batch}")["status"] == "completed")
        outputs = [node.ask("GET", f"/v1/files/file-output-{batch[6:]}/content") for node in self.nodes]
        lines = [json.loads(line) for line in outputs[0].splitlines()]
        found = collections.Counter(line["custom_id"] for line in lines)
        right = sum(line["response"]["body"]["choices"][0]["message"]["content"] == answer_to(prompts[int(line["custom_id"])])
                    for line in lines)
        asked = sum((server.asked for server in self.servers), collections.Counter())
        twice = sum(asked[prompt] - 1 for prompt in prompts)
        double = sum(count - 1 for count in found.values())
        print(f"{what}: {len(prompts) - len(found)} missing, {double} double, {len(lines) - right} wrong, "
              f"{'the same' if len(set(outputs)) == 1 else 'DIFFERENT'} on all nodes, "
              f"{twice} asked twice ({100 * twice / len(prompts):.2f} %)", flush=True)

    def killed(self):
        prompts = [f"killed {number}" for number in range(LINES)]
        batch = hand_in(self.nodes[0], prompts)
        for victim, share in [(0, 0.15), (1, 0.4), (2, 0.65)]:
            wait_for(f"{share} of the answers", lambda: counts(self.nodes, batch) >= LINES * share)
            self.nodes[victim].kill()
            time.sleep(8)
            self.nodes[victim].start()
        self.check(batch, prompts, "each node killed once")

    def cut(self):
        prompts = [f"cut {number}" for number in range(LINES)]
        batch = hand_in(self.nodes[0], prompts)
        wait_for("some answers", lambda: counts(self.nodes, batch) >= LINES * 0.2)
        for other in self.nodes[1:]:
            self.nodes[0].cut(other)
            other.cut(self.nodes[0])
        time.sleep(60)
        for node in self.nodes:
            node.heal()
        self.check(batch, prompts, "60 s of partition")

    def wait_until_asked(self, prompts, share):
        """Asks no node, as if the client were away."""
        wait_for(f"{share} of the requests", lambda: sum(any(it in server.asked for server in self.servers) for it in prompts[::50]) >= share * len(prompts[::50]))

    def replaced(self):
        prompts = [f"replaced {number}" for number in range(LINES)]
        batch, stops = hand_in(self.nodes[0], prompts), []
        for node, share in zip(self.nodes, [0.15, 0.4, 0.65]):
            self.wait_until_asked(prompts, share)
            stops.append(node.stop())
            node.replace()
        self.wait_until_asked(prompts, 1)
        self.check(batch, prompts, f"each machine replaced, with stops of at most {max(stops):.1f} s")

    def upgrade(self):
        old = pathlib.Path(os.environ["OLD_BIN"]).resolve() / "astromeshd"
        for node in self.nodes:
            node.kill()
            node.replace(old)
        self.wait_until_ready()
        prompts = [f"upgrade {number}" for number in range(LINES)]
        batch = hand_in(self.nodes[0], prompts)
        for place, share in [(0, 0.15), (2, 0.4), (1, 0.65)]:
            self.wait_until_asked(prompts, share)
            self.nodes[place].stop()
            self.nodes[place].start()
            if place == 0:
                self.wait_until_ready()
                for first in (0, 1):
                    few = [f"mixed {first} {number}" for number in range(20)]
                    self.check(hand_in(self.nodes[first], few), few, f"a batch of {'an old' if first else 'a new'} node in a mixed mesh")
        self.check(batch, prompts, "each node upgraded with its disk")

    def traffic(self):
        batch = hand_in(self.nodes[0], [f"traffic {number}" for number in range(LINES)])
        for node in self.nodes:
            for other in self.nodes:
                if other is not node:
                    node.count_bytes_from(other)
        before = counts(self.nodes[:1], batch)
        time.sleep(20)
        total, answers = sum(node.counted_bytes() for node in self.nodes), counts(self.nodes[:1], batch) - before
        self.nodes[0].json("POST", f"/v1/batches/{batch}/cancel")
        for node in self.nodes:
            node.heal()
        print(f"all packets between the nodes, with gossip, requests and answers: {total / 20_000:.0f} kB a second "
              f"at {answers / 20:.0f} answers a second", flush=True)

    def person(self):
        batch = hand_in(self.nodes[0], [f"person {number}" for number in range(LINES)])
        wait_for("some answers", lambda: counts(self.nodes, batch) >= 200)
        times = []
        for number in range(30):
            begin = time.monotonic()
            self.nodes[number % 3].ask("POST", "/v1/chat/completions", json.dumps(json.loads(request(0, f"hello {number}"))["body"]))
            times.append(time.monotonic() - begin - ANSWER_SECONDS)
        self.nodes[0].json("POST", f"/v1/batches/{batch}/cancel")
        times.sort()
        print(f"a person waits {times[15]:.2f} s beside a batch, at most {times[-1]:.2f} s; an answer takes {ANSWER_SECONDS} s", flush=True)

    def speed(self):
        def ask_all(prompts):
            while prompts:
                body = json.loads(request(0, prompts.pop()))["body"]
                self.nodes[0].ask("POST", "/v1/chat/completions", json.dumps(body))

        prompts = [f"script {number}" for number in range(min(LINES, 4000))]
        count, begin = len(prompts), time.monotonic()
        threads = [threading.Thread(target=ask_all, args=(prompts,)) for _ in range(PLACES * 3 * 3 // 2)]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join()
        script = count / (time.monotonic() - begin)
        batch = hand_in(self.nodes[0], [f"speed {number}" for number in range(count)])
        begin, before = time.monotonic(), counts(self.nodes[:1], batch)
        wait_for("the answers", lambda: counts(self.nodes[:1], batch) == count)
        speed = (count - before) / (time.monotonic() - begin)
        print(f"{speed:.0f} answers a second in a batch, {script:.0f} by a script: {speed / script:.2f} x", flush=True)

    def memory(self):
        before = [node.peak_bytes() for node in self.nodes]
        batch = hand_in(self.nodes[0], [f"{number} {'x' * 4000}" for number in range(50_000)])
        wait_for("some answers", lambda: counts(self.nodes, batch) >= 2_000)
        more = [(node.peak_bytes() - old) / 1e6 for node, old in zip(self.nodes, before)]
        self.nodes[0].json("POST", f"/v1/batches/{batch}/cancel")
        print("50,000 lines with 200 MB need", ", ".join(f"{megabytes:.0f}" for megabytes in more), "MB more memory", flush=True)

    def end(self):
        for node in self.nodes:
            node.kill()


def remove():
    for host in [WIRE, *(f"{PREFIX}n{place}" for place in range(3))]:
        subprocess.run(["ip", "netns", "del", host], capture_output=True)
    shutil.rmtree(HOME, ignore_errors=True)


if __name__ == "__main__":
    if not DAEMON.exists():
        sys.exit(f"{DAEMON} is missing: run cargo build --release, or set BIN")
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    mesh = None
    try:
        mesh = Mesh()
        for name in sys.argv[1:] or ["killed", "cut", "replaced", "traffic", "person", "speed", "memory"]:
            getattr(mesh, name)()
    finally:
        if mesh:
            mesh.end()
        remove()
