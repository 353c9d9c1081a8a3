"""Starts the nodes that the description is tried on."""

import contextlib
import json
import pathlib
import socket
import subprocess
import time
import urllib.request

ROOT = pathlib.Path(__file__).resolve().parents[2]
PROGRAMS = ROOT / "target/debug"
CHANNEL_SECRET = "only-for-this-test"
CHAT = {"model": "echo", "messages": [{"role": "user", "content": "hello"}]}
BATCH_FILE = json.dumps({"custom_id": "1", "method": "POST", "url": "/v1/chat/completions", "body": CHAT}).encode()
AGENT = {
    "apiVersion": "astromesh/v1",
    "kind": "Agent",
    "metadata": {"name": "helper"},
    "spec": {"identity": {"description": "Repeats the question."}, "model": {"primary": {"provider": "echo"}}},
}


def wait_for(what, condition):
    deadline = time.monotonic() + 60
    while True:
        with contextlib.suppress(OSError):
            if result := condition():
                return result
        assert time.monotonic() < deadline, f"waited in vain for {what}"
        time.sleep(0.1)


def get(url, token=None):
    request = urllib.request.Request(url, headers={"Authorization": f"Bearer {token}"} if token else {})
    with urllib.request.urlopen(request, timeout=30) as response:
        return json.load(response)


def astromeshctl(*arguments, **variables):
    variables["HOME"] = str(pathlib.Path.home())
    return subprocess.check_output([PROGRAMS / "astromeshctl", *arguments], env=variables, text=True).strip()


@contextlib.contextmanager
def node(name, services=None, seeds=(), key=None):
    """Runs a node with the agent `helper`, the model `echo` and the channel `webhook`, and yields its URL."""
    with socket.create_server(("127.0.0.1", 0)) as free:
        port = free.getsockname()[1]
    url, folder = f"http://127.0.0.1:{port}", pathlib.Path.home() / name
    (folder / "agents").mkdir(parents=True)
    (folder / "agents/helper.agent.yaml").write_text(json.dumps(AGENT))
    spec = {
        "api": {"host": "127.0.0.1", "port": port},
        "services": services or {},
        "channels": {"webhook": {"agent": "helper", "secret_env": "WEBHOOK_SECRET"}},
        "mesh": {"enabled": True, "node_name": name, "advertise": url, "seeds": seeds},
    }
    (folder / "runtime.yaml").write_text(json.dumps({"apiVersion": "astromesh/v1", "kind": "RuntimeConfig", "spec": spec}))
    # The PATH has no programs, so the node cannot run the one that suspends the machine.
    variables = {"HOME": str(folder), "PATH": str(folder), "WEBHOOK_SECRET": CHANNEL_SECRET}
    if key:
        variables["ASTROMESH_KEY"] = key
    log = folder / "log"
    with log.open("w") as errors:
        process = subprocess.Popen([PROGRAMS / "astromeshd", "--config", folder], env=variables, cwd=folder, stderr=errors)
    try:
        wait_for(f"{name} to be ready", lambda: get(f"{url}/readyz"))
        yield url
        assert process.poll() is None, f"{name} has ended"
        assert "panicked" not in log.read_text(), f"{name} has panicked"
    except BaseException:
        print(f"The end of the log of {name}:", *log.read_text().splitlines()[-20:], sep="\n")
        raise
    finally:
        process.kill()
        process.wait()
