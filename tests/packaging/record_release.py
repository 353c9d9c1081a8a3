#!/usr/bin/env python3
"""Records what the programs of a release store, for astromeshd/tests/operations/released_folders.rs.

    cargo test --workspace --no-run
    tests/support/isolated.sh tests/packaging/record_release.py target/debug tests/released/VERSION

It writes `folders/DATE` below the second argument. The node listens on all addresses, so it needs a network of its own.
"""

import argparse
import contextlib
import hmac
import json
import shutil
import subprocess
import sys
import tempfile
import threading
import time
import urllib.request
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

NODE_PORT = 8123
JOB_PORTS = {"a": 8124, "b": 8125}

AGENT = """apiVersion: astromesh/v1
kind: Agent
metadata: {name: helper}
spec:
  model: {primary: {model: m}}
  prompts: {system: Help.}
"""

CHANNEL_SECRET = "the-secret-of-the-recorded-channel-chat"
WITH_CHANNEL = """apiVersion: astromesh/v1
kind: RuntimeConfig
metadata: {name: one}
spec:
  providers: [{name: p, base_url: "MODEL/v1"}]
  channels:
    chat: {agent: helper, secret_env: SECRET, callback: {url: "MODEL/callback", allow: [127.0.0.1]}}
"""

# The model never answers these, so that their batch stays open.
UNANSWERED = ["open 3", "open 4", "open 5"]

# The callback never takes the answer to this message.
UNDELIVERED = "undelivered"


class Model(BaseHTTPRequestHandler):
    def do_GET(self):
        self.reply({"data": [{"id": "m"}]})

    def do_POST(self):
        request = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        if self.path == "/callback":
            self.reply({}, 503 if UNDELIVERED in json.dumps(request) else 200)
            return
        if self.path == "/v1/responses":
            message = {"type": "message", "role": "assistant", "content": [{"type": "output_text", "text": "answer in the background"}]}
            self.reply({"id": "resp_1", "object": "response", "status": "completed", "output": [message]})
            return
        prompt = request["messages"][-1]["content"]
        if prompt in UNANSWERED:
            threading.Event().wait()
        choice = {"index": 0, "message": {"role": "assistant", "content": f"answer to {prompt}"}, "finish_reason": "stop"}
        self.reply({"model": "m", "choices": [choice], "usage": {"prompt_tokens": 3, "completion_tokens": 3}})

    def reply(self, value, status=200):
        self.send_response(status)
        self.send_header("Content-Type", "application/json")
        self.end_headers()
        self.wfile.write(json.dumps(value).encode())

    def log_message(self, *_):
        pass


def call(port, path, body=None, kind="application/json", token=None):
    request = urllib.request.Request(f"http://127.0.0.1:{port}{path}", body and body.encode(), {"Content-Type": kind})
    if token:
        request.add_header("Authorization", f"Bearer {token}")
    with urllib.request.urlopen(request, timeout=30) as response:
        return response.read().decode()


def node(path, body=None):
    return json.loads(call(NODE_PORT, path, body and json.dumps(body)))


def wait_for(what, holds):
    deadline = time.monotonic() + 120
    while time.monotonic() < deadline:
        with contextlib.suppress(OSError):
            if holds():
                return
        time.sleep(0.2)
    sys.exit(f"not within 120 s: {what}")


@contextlib.contextmanager
def running(*command, **options):
    """Kills the program at the end, so that it finishes nothing and hands nothing over."""
    with subprocess.Popen([str(word) for word in command], **options) as process:
        try:
            yield
        finally:
            process.kill()


def run_batch(prompts):
    """Returns when three requests are answered."""
    url, lines = "/v1/chat/completions", ""
    for number, prompt in enumerate(prompts):
        body = {"model": "m", "messages": [{"role": "user", "content": prompt}]}
        lines += json.dumps({"custom_id": f"r{number}", "method": "POST", "url": url, "body": body}) + "\n"
    field = "--x\r\nContent-Disposition: form-data; name="
    form = f'{field}"purpose"\r\n\r\nbatch\r\n{field}"file"; filename="in.jsonl"\r\n\r\n{lines}\r\n--x--\r\n'
    file = json.loads(call(NODE_PORT, "/v1/files", form, "multipart/form-data; boundary=x"))
    batch = node("/v1/batches", {"input_file_id": file["id"], "endpoint": url, "completion_window": "24h"})
    wait_for("three answers of a batch", lambda: node(f"/v1/batches/{batch['id']}")["request_counts"]["completed"] == 3)


def forget_a_client(programs, variables):
    """Leaves a deleted background response that has no owner."""
    ctl = [programs / "astromeshctl"]
    options = {"env": variables, "cwd": variables["HOME"], "text": True}
    token = subprocess.check_output([*ctl, "key", "client", "guest", "--can", "models"], **options).strip()
    call(NODE_PORT, "/v1/responses", json.dumps({"model": "m", "input": "hello", "background": True}), token=token)
    subprocess.check_call([*ctl, "forget", "--client", "guest"], **options)


def record_node(programs, model, home, recording):
    own = home / ".astromesh"
    (own / "agents").mkdir(parents=True)
    (own / "agents/helper.agent.yaml").write_text(AGENT)
    variables = {"HOME": str(home), "ASTROMESH_NODE_NAME": "one", "OPENAI_BASE_URL": f"http://127.0.0.1:{model.server_port}/v1"}
    with running(programs / "astromeshd", "--invite", "--port", NODE_PORT, env=variables, cwd=home):
        wait_for("the node has its model", lambda: node("/v1/models/m"))
        node("/v1/agents/helper/run", {"query": "my colour is green", "session_id": "kept-session"})
        background = node("/v1/responses", {"model": "m", "input": "hello", "background": True})
        wait_for("the background response", lambda: node(f"/v1/responses/{background['id']}")["status"] == "completed")
        forget_a_client(programs, variables)
        run_batch(["first", "second", "third"])
        run_batch(["open 0", "open 1", "open 2", *UNANSWERED])
        token = subprocess.check_output([programs / "astromeshctl", "key", "client", "phone", "--can", "models"], env=variables, cwd=home)
        wait_for("the usage is stored", lambda: any("machine:one" in file.read_text() for file in own.rglob("usage.json")))
    # These hold no data, and a node makes them again.
    shutil.copytree(own, recording / "node", ignore=shutil.ignore_patterns("lock", "usage.lock", "reserve"))
    for file in [recording / "node/runtime.yaml", recording / "node/node-one/key.json"]:
        file.write_text(file.read_text().replace(str(home), "@HOME@"))
    (recording / "background.json").write_text(json.dumps(background))
    (recording / "token").write_bytes(token)


def send_message(query, session="thread"):
    body, now = json.dumps({"query": query, "session_id": session}), str(int(time.time()))
    signature = hmac.digest(CHANNEL_SECRET.encode(), f"{now}.{body}".encode(), "sha256").hex()
    headers = {"X-Astromesh-Timestamp": now, "X-Astromesh-Signature": f"sha256={signature}"}
    urllib.request.urlopen(urllib.request.Request(f"http://127.0.0.1:{NODE_PORT}/v1/channels/chat", body.encode(), headers), timeout=30).close()


def record_killed_node(programs, model, home, folder):
    """Leaves a session file with several lines of a session, an erased line and a later tombstone, an answer that waits for its
    callback, and two unanswered messages."""
    (home / "config/agents").mkdir(parents=True)
    (home / "config/agents/helper.agent.yaml").write_text(AGENT)
    (home / "config/runtime.yaml").write_text(WITH_CHANNEL.replace("MODEL", f"http://127.0.0.1:{model.server_port}"))
    variables = {"HOME": str(home), "ASTROMESH_NODE_NAME": "one", "SECRET": CHANNEL_SECRET}
    own = home / ".astromesh/node-one"
    with running(programs / "astromeshd", "--config", "config", "--port", NODE_PORT, env=variables, cwd=home):
        wait_for("the node has its model", lambda: node("/v1/models/m"))
        for session, query in [("trip", "Lisbon"), ("deleted", "a secret"), ("trip", "in May")]:
            node("/v1/agents/helper/run", {"query": query, "session_id": session})
        deletion = urllib.request.Request(f"http://127.0.0.1:{NODE_PORT}/v1/agents/helper/sessions/deleted", method="DELETE")
        urllib.request.urlopen(deletion, timeout=30).close()
        send_message("answered")
        wait_for("the message is answered", lambda: not any(own.glob("message-*")))
        send_message(UNDELIVERED, "another thread")
        wait_for("the answer waits", lambda: any(own.glob("message-*.answer.json")))
        for query in UNANSWERED[:2]:
            send_message(query)
    (folder / "node-one").mkdir(parents=True)
    for file in [own / "sessions.jsonl", own / "owner.json", *own.glob("message-*")]:
        shutil.copy(file, folder / "node-one")


def record_jobs(programs, folder):
    first, lines = JOB_PORTS["a"], ""
    with contextlib.ExitStack() as members:
        for name, port in JOB_PORTS.items():
            members.enter_context(running(programs / "examples/jobs", f"127.0.0.1:{port}", folder / name, f"http://127.0.0.1:{first}"))
        wait_for("both members", lambda: all(call(port, "/v1/mesh/state").count('"alive"') == 2 for port in JOB_PORTS.values()))
        for customer in ["ana", "bob"]:
            job = call(first, "/jobs", customer)
            lines += f"done {job} {call(first, f'/jobs/{job}')}"
        job = call(first, "/jobs", "open")
        wait_for("the last job has begun", lambda: any(folder.glob(f"*/{job}.attempt")))
    (folder / "ids").write_text(f"{lines}open {job} report of open\n")


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("programs", type=Path)
    parser.add_argument("release", type=Path)
    options = parser.parse_args()
    target = options.release / "folders" / time.strftime("%Y-%m-%d", time.gmtime())
    if target.exists():
        sys.exit(f"{target} exists: remove it to record it again")
    with tempfile.TemporaryDirectory() as scratch:
        recording = Path(scratch, "recording")
        model = ThreadingHTTPServer(("127.0.0.1", 0), Model)
        threading.Thread(target=model.serve_forever, daemon=True).start()
        record_node(options.programs.resolve(), model, Path(scratch, "home"), recording)
        record_killed_node(options.programs.resolve(), model, Path(scratch, "killed"), recording / "killed")
        record_jobs(options.programs.resolve(), recording / "jobs")
        (recording / "time").write_text(f"{int(time.time())}\n")
        shutil.copytree(recording, target)


if __name__ == "__main__":
    main()
