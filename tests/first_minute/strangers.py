#!/usr/bin/env python3
"""Starts the product in each way that the manual shows, and lets another machine without a key try to get in.

    tests/first_minute/strangers.py [PATTERN]

The stranger tries to chat, to use a session and to join, at each port that the start has opened. It must get in only where the user
has named an address, and no start may show the key. The recipes are in tests/containers/suite/strangers.sh, and the service and the package in
tests/packaging/systemd.sh.

You need root, Debian's packages iproute2, curl, nginx-light and haproxy, and our programs and examples in target/debug or in the folder $BIN.
"""

import dataclasses
import json
import os
import re
import shutil
import sys
import tempfile
import textwrap
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

sys.dont_write_bytecode = True  # the next import would write a folder here
from machines import home_network

ROOT = Path(__file__).resolve().parents[2]
BIN = Path(os.environ.get("BIN") or ROOT / "target/debug").resolve()
PATH = f"{BIN}:{BIN}/examples:/usr/local/bin:/usr/bin:/bin:/usr/sbin:/sbin"
OWNER, STRANGER, FRIEND = "192.168.1.20", "192.168.1.30", "192.168.1.40"
TIMEOUT = 60  # seconds
AT_A_TIME = 4

CLIENT = {"chat", "session"}
EVERYTHING = CLIENT | {"join"}
KEY = "$(astromeshctl key new)"
SEED = f"--seed {OWNER}:8000"
DAEMON_REFUSES = ["--host", "ASTROMESH_KEY"]
LIBRARY_REFUSES = ["`key`", "`trust_network`"]
# These open no port, or only their own ones on 127.0.0.1 for a moment. `local_models` needs a real model.
EXAMPLES_LEFT_OUT = {"simulate", "without_network", "grpc", "local_models"}


@dataclasses.dataclass
class Start:
    """A command line of the owner, and what must come of it."""

    line: str
    # What the stranger can do.
    admits: set = dataclasses.field(default_factory=set)
    # If the start must fail: the ways out that its error names.
    refuses: list = dataclasses.field(default_factory=list)
    # The `spec` of ./runtime.yaml.
    spec: str = ""
    # It has started when this many ports are open.
    ports: int = 1
    # Further files in the owner's folder.
    files: dict = dataclasses.field(default_factory=dict)
    # A pattern that its output must have.
    shows: str = ""
    # A pattern for the status and the body that a guest with a token gets for the model `paid`.
    tells_guest: str = ""


def daemon_starts():
    mesh, peers = "mesh: {enabled: true}", f"peers: [{{name: a, url: '{FRIEND}:8000'}}]"
    yield Start("astromeshd")
    yield Start("OPENAI_API_KEY=invented OPENAI_BASE_URL=http://127.0.0.1:9/v1 astromeshd")
    yield Start("astromeshd --port 8005")
    yield Start("astromeshd", spec="log: {level: info}")
    yield Start("astromeshd", spec="api: {host: null}")
    yield Start("astromeshd", spec="api: {open: false}")
    yield Start("astromeshd", spec="mesh: {enabled: false, bind: '0.0.0.0:8000'}")
    yield Start("ASTROMESH_PLAIN=accepted astromeshd")
    yield Start("astromeshd --print >printed.yaml && astromeshd --config printed.yaml")
    yield Start("ASTROMESH_DEFAULT_HOST=0.0.0.0 astromeshd --print >printed.yaml && astromeshd --config printed.yaml")
    yield Start(f"astromeshd --config {ROOT}/recipes/package/runtime.yaml")
    yield Start("astromeshd --invite", shows="copies of sessions and batches")
    in_pipe = "until astromeshctl mesh invite >said 2>&1; do sleep 0.2; done; cat said; wait"
    yield Start(f"astromeshd --invite >log & {in_pipe}", shows="astromeshd --join")
    yield Start("astromeshd --join CODE")
    # A file in the working folder hides the key of --invite.
    hidden = "INVITE_ONCE; echo '{apiVersion: astromesh/v1, kind: RuntimeConfig}' >runtime.yaml &&"
    yield Start(f"{hidden} astromeshd", refuses=["had a key", "ASTROMESH_PLAIN=accepted"])
    yield Start(f"{hidden} ASTROMESH_PLAIN=accepted astromeshd")
    yield Start("INVITE_ONCE; sed -i /key_file/d .astromesh/runtime.yaml && astromeshd", refuses=DAEMON_REFUSES)
    yield Start(f"astromeshd {SEED}", refuses=DAEMON_REFUSES)
    yield Start(f"astromeshd {SEED} --check", refuses=DAEMON_REFUSES)
    yield Start("astromeshd --seed 127.0.0.1:8000", refuses=DAEMON_REFUSES)
    yield Start(f"ASTROMESH_ADVERTISE={OWNER}:8000 astromeshd {SEED}", refuses=DAEMON_REFUSES)
    yield Start("ASTROMESH_MESH_ENABLED=true astromeshd", refuses=DAEMON_REFUSES)
    yield Start("astromeshd", spec=mesh, refuses=DAEMON_REFUSES)
    yield Start("astromeshd", spec=peers, refuses=DAEMON_REFUSES)
    yield Start("astromeshd --host 127.0.0.1 --seed 127.0.0.1:8000")
    yield Start(f"ASTROMESH_KEY={KEY} astromeshd {SEED}")
    yield Start(f"ASTROMESH_KEY={KEY} astromeshd {SEED} --host 0.0.0.0")
    yield Start("astromeshd --host 0.0.0.0", admits=CLIENT)
    yield Start(f"astromeshd --host {OWNER} {SEED}", admits=EVERYTHING)
    yield Start("astromeshd", spec=f"api: {{host: 0.0.0.0}}, {mesh}", admits=EVERYTHING)
    yield Start("astromeshd", spec="mesh: {enabled: true, bind: '0.0.0.0:8000'}", admits=EVERYTHING)
    yield Start("ASTROMESH_OPEN=true astromeshd")
    yield Start(f"ASTROMESH_OPEN=true astromeshd {SEED}", refuses=[*DAEMON_REFUSES, "remove ASTROMESH_OPEN"])
    yield Start("ASTROMESH_OPEN=true astromeshd --invite", admits=CLIENT, shows="So can everybody")
    yield Start("ASTROMESH_OPEN=true astromeshd --host 0.0.0.0", admits=CLIENT)
    yield Start(f"ASTROMESH_OPEN=true ASTROMESH_KEY={KEY} astromeshd {SEED}", admits=CLIENT)
    yield Start(f"ASTROMESH_PLAIN=accepted ASTROMESH_KEY={KEY} astromeshd {SEED}", admits=EVERYTHING)


def proxy_starts():
    """Proxies on the node's machine, with their defaults, which do not name the client."""
    folders = " ".join(f"{name}_temp_path .;" for name in ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"])
    # Before 1.29.7, nginx speaks HTTP/1.0 by default.
    for settings in ["proxy_http_version 1.0;", "proxy_http_version 1.1; proxy_set_header Host $host;"]:
        server = f"server {{ listen 81; location / {{ proxy_pass http://127.0.0.1:8000; {settings} }} }}"
        text = f"daemon off; master_process off; pid pid; events {{}} http {{ access_log off; {folders} {server} }}"
        line = f"astromeshd --invite & nginx -p . -e stderr -c nginx.conf; : '{settings}'"
        yield Start(line, ports=2, files={"nginx.conf": text}, shows="--join")
    text = "listen front\n mode http\n bind :81\n server node 127.0.0.1:8000\n"
    yield Start("astromeshd --invite & haproxy -q -db -f haproxy.cfg", ports=2, files={"haproxy.cfg": text}, shows="--join")


def guest_starts():
    # Nothing listens there. So a request that may use the key fails with 502 or 503, and any other with 404.
    paid = "OPENAI_API_KEY=invented OPENAI_BASE_URL=https://127.0.0.1:9/v1"
    line = re.escape("`providers: [{name: openai}]`")
    doctor = "until astromeshctl doctor 2>&1 | grep -F providers:; do sleep 0.2; done; wait"
    yield Start(f"{paid} astromeshd --invite", shows=line, tells_guest=f"(?s){line}.*status 404")
    yield Start(f"{paid} astromeshd --join CODE >log & {doctor}", shows=line, tells_guest=f"(?s){line}.*status 404")
    metrics = "until curl -s localhost:8000/metrics | grep openai; do sleep 0.2; done; wait"
    yield Start(f"{paid} astromeshd --invite >log 2>&1 & {metrics}", shows="astromesh_provider_slots.*openai")
    named = "echo '  providers: [{name: openai}]' >>.astromesh/runtime.yaml"
    yield Start(f"INVITE_ONCE; {named}; {paid} astromeshd", tells_guest="status 50[23]")
    # The first node of a mesh has nobody to ask for the revocations. Any other one waits for them.
    hosts = {"hosts": f"127.0.0.1 localhost\n127.0.1.1 owner.example owner\n{FRIEND} friend owner.elsewhere.example\n"}
    key = "mkdir .astromesh; astromeshctl key new >.astromesh/mesh.key; export ASTROMESH_KEY_FILE=.astromesh/mesh.key"
    admits = "No available node provides model"
    waits = "(?s)which tokens are revoked.*status 503"
    for seed, answer in {
        "owner:8000": admits, "owner.example:8000": admits, "owner:8001": waits, "owner.elsewhere.example:8000": waits,
    }.items():
        line = f"mount --bind hosts /etc/hosts; {key}; astromeshd --host {OWNER} --seed {seed} --seed friend:8000"
        yield Start(line, files=hosts, tells_guest=answer)


def manifest_start():
    """A pod of the plain manifest, in a network that enforces no NetworkPolicy."""
    text = (ROOT / "recipes/kubernetes/maia.yaml").read_text()
    settings = textwrap.dedent(re.search(r"runtime\.yaml: \|\n(.*?)^---", text, re.DOTALL | re.MULTILINE)[1])
    key = "ASTROMESH_KEY_FILE=mesh.key" if "name: ASTROMESH_KEY_FILE" in text else ""
    line = f"astromeshctl key new >mesh.key; {key} ASTROMESH_DEFAULT_HOST=0.0.0.0 astromeshd --config manifest.yaml"
    return Start(line, files={"manifest.yaml": settings})


def profile_starts():
    entrypoint = f"cp -r {ROOT}/profiles . && ASTROMESH_ETC=$PWD sh {ROOT}/recipes/container/entrypoint.sh"
    for profile in sorted((ROOT / "profiles").glob("*.yaml")):
        refuses = [] if profile.stem == "full" else DAEMON_REFUSES
        role = f"export ASTROMESH_ROLE={profile.stem};"
        yield Start(f"{role} astromeshd", refuses=refuses)
        yield Start(f"astromeshd --config {profile}", refuses=refuses)
        yield Start(f"{role} ASTROMESH_KEY={KEY} astromeshd")
        # A container is open to its own network.
        yield Start(f"{role} {entrypoint}", admits=EVERYTHING if profile.stem.startswith("mesh-") else CLIENT)
    yield Start(entrypoint, spec="log: {level: info}", admits=CLIENT)
    yield Start(entrypoint, spec="api: {host: 127.0.0.1}")
    yield Start(f"{entrypoint} --invite")


def example_starts():
    yield Start("local_cluster", ports=5)
    yield Start("hello")
    yield Start("embed")
    for line in ["service {}", "env jobs {} folder", "shared_state {}", "agent {} 127.0.0.1:8000", "own_rules prod eu-1 {}"]:
        yield Start(line.format("127.0.0.1:9001"))
        yield Start(line.format(f"{OWNER}:9001"), refuses=LIBRARY_REFUSES)
    yield Start(f"MESH_KEY={KEY} service {OWNER}:9001")
    yield Start(f"CACHE_KEY={KEY} CACHE_NAME=cache CACHE_ADDRESS={OWNER}:9001 sharded_cache")
    yield Start(f"ASTROMESH_KEY={KEY} agent {OWNER}:9001 {FRIEND}:8000")
    # With `Driver`, the program owns the transport, and the address is its user's choice.
    yield Start("service_smol 127.0.0.1:9001")
    yield Start(f"service_smol {OWNER}:9001", admits={"join"})


def output_of(machine, line):
    window = machine.type(f"{line}; echo; echo exit $?")
    assert window.wait_for(r"exit \d+\s", time.monotonic() + TIMEOUT), f"`{line}` does not end:\n{window.text}"
    return window.text


def start_owner(machines, start):
    owner, line = machines["owner"], start.line
    # The profiles name hosts that do not exist here. On loopback, a lookup fails at once.
    (owner.home / ".resolv.conf").write_text("nameserver 127.0.0.1\n")
    if start.spec:
        (owner.home / "runtime.yaml").write_text(f"{{apiVersion: astromesh/v1, kind: RuntimeConfig, spec: {{{start.spec}}}}}")
    for name, text in start.files.items():
        (owner.home / name).write_text(text)
    if "CODE" in line:
        line = line.replace("CODE", invite(machines["friend"])[1])
    if "INVITE_ONCE" in line:
        window, _ = invite(owner)
        os.killpg(window.process.pid, 9)
        while open_ports(owner):
            time.sleep(0.1)
        line = line.replace("INVITE_ONCE;", "")
    return owner.type(f"{line}; echo exit $?")


def invite(machine):
    window = machine.type("astromeshd --invite")
    found = window.wait_for(r"--join (\S+)\s", time.monotonic() + TIMEOUT)
    assert found, f"--invite shows no code:\n{window.text}"
    return window, found[1]


def open_ports(machine):
    return set(re.findall(r"^LISTEN +\d+ +\d+ +\S+:(\d+) ", output_of(machine, "ss -ltnH"), re.MULTILINE))


def what_gets_in(stranger, port):
    def status(method, path, body):
        line = f"curl -s -m {TIMEOUT // 2} -o /dev/null -w 'status %{{http_code}}' -X {method} http://{OWNER}:{port}{path}"
        line += f" -H 'Content-Type: application/json' -d '{json.dumps(body)}'"
        return int(re.search(r"status (\d+)", output_of(stranger, line))[1])

    record = {
        "node_id": "stranger", "name": "stranger", "url": f"http://{STRANGER}:8000", "services": [], "agents": [], "leader": False,
        "load": {"cpu_percent": 0, "memory_percent": 0, "active_requests": 0},
        "joined_at": time.time(), "last_heartbeat": time.time(), "status": "alive", "metadata": {"stage": "prod"},
    }
    admitted = {"join"} if status("POST", "/v1/mesh/join", record) == 200 else set()
    # Only a daemon has the other routes. Any other status comes from behind its access check, such as 503 without a worker.
    if status("GET", "/v1/health", {}) not in (404, 405):
        chat = {"model": "echo", "messages": [{"role": "user", "content": "hello"}]}
        statuses = {
            "chat": status("POST", "/v1/chat/completions", chat),
            "session": status("POST", "/v1/agents/echo/run", {"query": "What did I say?", "session_id": "notes"}),
        }
        admitted |= {name for name, code in statuses.items() if code not in (0, 401, 403)}
    return admitted


def check_guest(machines, pattern):
    made = output_of(machines["owner"], "ASTROMESH_KEY_FILE=.astromesh/mesh.key astromeshctl key client guest --can models")
    token = re.search(r"amc\S+", made)[0]
    chat = json.dumps({"model": "paid", "messages": [{"role": "user", "content": "hello"}]})
    line = f"curl -s -m {TIMEOUT} -w ' status %{{http_code}}' -H 'Authorization: Bearer {token}' --json '{chat}'"
    deadline = time.monotonic() + TIMEOUT
    while not re.search(pattern, answer := output_of(machines["stranger"], f"{line} http://{OWNER}:8000/v1/chat/completions")):
        assert time.monotonic() < deadline, f"a guest gets: {answer}"
        time.sleep(0.5)


def check(machines, start):
    window, deadline = start_owner(machines, start), time.monotonic() + TIMEOUT
    ports = set()
    while not window.has_ended and time.monotonic() < deadline and (start.refuses or len(ports) < start.ports):
        time.sleep(0.1)
        ports = open_ports(machines["owner"])
        # The library's examples open their port before they join.
        assert not (start.refuses and ports and what_gets_in(machines["stranger"], min(ports))), "it starts, and the stranger gets in"
    if start.refuses:
        assert re.search(r"exit [12]\s", window.text), f"it is not refused:\n{window.text}"
        assert all(way in window.text for way in start.refuses), f"the error does not name {start.refuses}:\n{window.text}"
        return
    assert len(ports) >= start.ports, f"it does not start:\n{window.text}"
    assert window.wait_for(start.shows, deadline), f"it does not show {start.shows}:\n{window.text}"
    assert "amk1-" not in window.text, "it shows the key"
    if start.tells_guest:
        check_guest(machines, start.tells_guest)
    admitted = set().union(*(what_gets_in(machines["stranger"], port) for port in ports))
    assert not window.has_ended, f"it has ended:\n{window.text}"
    assert admitted == start.admits, f"the stranger gets {sorted(admitted)}, and should get {sorted(start.admits)}"


def name_of(start):
    return start.line.replace(f"{ROOT}/", "") + (f" with {{{start.spec}}}" if start.spec else "")


def run(start):
    """Returns whether it passed."""
    addresses = {"owner": OWNER, "stranger": STRANGER} | ({"friend": FRIEND} if "CODE" in start.line else {})
    with tempfile.TemporaryDirectory(prefix="strangers-") as folder, home_network(addresses, Path(folder), PATH) as machines:
        try:
            check(machines, start)
        except AssertionError as error:
            print(f"FAILED  {name_of(start)}: {error}", flush=True)
            return False
    print(f"ok      {name_of(start)}", flush=True)
    return True


def main():
    missing = [program for program in ["ip", "ss", "curl", "unshare", "nginx", "haproxy"] if not shutil.which(program)]
    if os.geteuid() != 0 or missing:
        print(f"not run: this needs root, and these programs are missing: {', '.join(missing) or 'none'}")
        sys.exit(3)
    examples = list(example_starts())
    started = {word for start in examples for word in start.line.split()}
    forgotten = {file.stem for file in (ROOT / "examples").glob("*.rs")} - started - EXAMPLES_LEFT_OUT
    assert not forgotten, f"add these examples to example_starts: {forgotten}"
    pattern = sys.argv[1] if sys.argv[1:] else ""
    starts = [*daemon_starts(), *proxy_starts(), *guest_starts(), manifest_start(), *profile_starts(), *examples]
    starts = [start for start in starts if re.search(pattern, name_of(start))]
    # They mostly wait.
    with ThreadPoolExecutor(AT_A_TIME) as threads:
        failed = list(threads.map(run, starts)).count(False)
    print(f"{len(starts) - failed} passed, {failed} failed")
    sys.exit(failed > 0)


if __name__ == "__main__":
    main()
