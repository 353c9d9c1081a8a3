"""Tries the description on real nodes. `run` starts this in a network of its own."""

import collections
import os
import pathlib
import re
import shutil
import subprocess
import sys

import fixed_requests
from nodes import ROOT, astromeshctl, get, node, wait_for

SEED = sys.argv[1] if len(sys.argv) > 1 else "1"
EXAMPLES = sys.argv[2] if len(sys.argv) > 2 else "30"
HOME = pathlib.Path.home()

# These take the node out of service, suspend its machine, send broadcasts or never end. `fixed_requests` calls them.
NOT_RANDOM = ["drain", "leave", "announce_sleep", "wake_machine", "stream_events"]
# A run in which all requests fail early, for example with 401, would pass every check.
REACHED = ["run_agent", "call_mcp", "create_chat_completion", "create_message", "get_status", "get_usage", "list_models", "create_batch"]
CHECKS = ["no_server_error", *(check.__name__ for check in fixed_requests.CONFORMANCE)]


def send_random_requests(url, token=None):
    command = ["schemathesis", "run", f"{url}/openapi.json", "--no-color", "--warnings=off", "--continue-on-failure"]
    command += [f"--header=Authorization: Bearer {token}"] if token else []
    command += [f"--seed={SEED}", f"--max-examples={EXAMPLES}", "--generation-database=none", "--suppress-health-check=all"]
    command += ["--phases=examples,coverage,fuzzing", f"--checks={','.join(CHECKS)}", "--request-timeout=60"]
    command += [f"--exclude-operation-id={operation}" for operation in NOT_RANDOM]
    variables = os.environ | {"SCHEMATHESIS_HOOKS": "hooks", "PYTHONPATH": str(pathlib.Path(__file__).parent)}
    variables |= {"NODE_URL": url, "NODE_TOKEN": token or "none"}
    subprocess.run(command, cwd=HOME, env=variables, check=True, timeout=1200)
    statuses = collections.Counter(tuple(line.split()) for line in (HOME / "statuses").read_text().splitlines())
    (HOME / "statuses").unlink()
    print("Responses with 5xx that describe a state:", {key: count for key, count in statuses.items() if key[1] >= "500"}, flush=True)
    for operation in REACHED:
        assert statuses[operation, "200"] > 0, f"no request to {operation} has succeeded"


def run_generated_client(url, token):
    """Runs the program in docs/guides/clients.md."""
    generator = pathlib.Path(shutil.which("openapi-python-client"))
    command = [generator, "generate", "--url", f"{url}/openapi.json", "--meta", "none", "--output-path", "astromesh_client"]
    subprocess.run([*command, "--fail-on-warning"], cwd=HOME, check=True, timeout=600)
    [program] = re.findall(r"```python\n(.*?)```", (ROOT / "docs/guides/clients.md").read_text(), re.DOTALL)
    variables = {"ASTROMESH_URL": url, "ASTROMESH_TOKEN": token}
    output = subprocess.check_output([generator.with_name("python3"), "-c", program], cwd=HOME, env=variables, text=True, timeout=120)
    print(output, flush=True)
    assert sorted(output.splitlines()) == ["gateway alive", "worker alive", "worker answers: hello, mesh"]


def try_mesh_with_key():
    key = astromeshctl("key", "new")
    token = astromeshctl("key", "client", "test", "--can", "run,models,read,manage,users", ASTROMESH_KEY=key)
    with node("gateway", {"agents": False, "inference": False}, key=key) as url, node("worker", seeds=[url], key=key):
        models = {"echo", "agent/helper"}
        wait_for("the worker", lambda: models <= {model["id"] for model in get(f"{url}/v1/models", token)["data"]})
        run_generated_client(url, token)
        send_random_requests(url, token)


def try_node_without_key():
    """A program on its machine is an administrator, so the requests reach all handlers."""
    with node("alone") as url:
        fixed_requests.send_all(url)
        send_random_requests(url)


routes = pathlib.Path("/proc/net/route").read_text().splitlines()[1:]
if routes:
    sys.exit("this machine reaches a network: start the check with tests/openapi/run")
try_node_without_key()
try_mesh_with_key()
