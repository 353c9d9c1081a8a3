#!/usr/bin/env python3
"""Submits a batch to a mesh, and verifies later that all its answers are there. Replace the machines between the two calls.

    batch=$(tests/containers/batch_survives.py submit http://127.0.0.1:8000)
    tests/containers/batch_survives.py verify http://127.0.0.1:8000 "$batch"

The requests go to the model `echo`, which each node with the service `inference` has. Both calls must come from the same client: set
ASTROMESH_TOKEN in a mesh with a key. `verify` waits until the batch is completed, and exits with 1 if anything is missing.
"""

import argparse
import collections
import json
import os
import sys
import time
import urllib.request
from collections.abc import Callable
from typing import Any

ENDPOINT = "/v1/chat/completions"
BOUNDARY = "batch-survives"


def call(url: str, body: bytes | None = None, content_type: str = "application/json") -> bytes:
    # Without a token, a proxy's header makes this script one client at all nodes, also through a forwarded port.
    headers = {"Content-Type": content_type, "X-Forwarded-For": "10.0.0.9"}
    if token := os.environ.get("ASTROMESH_TOKEN"):
        headers["Authorization"] = f"Bearer {token}"
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    with opener.open(urllib.request.Request(url, body, headers), timeout=60) as response:
        return bytes(response.read())


def retry(what: str, attempt: Callable[[], Any], seconds: float) -> Any:
    """Returns the result of the first attempt that succeeds. A node that has just started may not know the others yet."""
    deadline, reason = time.monotonic() + seconds, "no attempt"
    while time.monotonic() < deadline:
        try:
            return attempt()
        except OSError as error:
            reason = str(error)
        time.sleep(0.5)
    sys.exit(f"no {what} within {seconds:.0f} s: {reason}")


def prompt(number: int) -> str:
    return f"request {number}."


def input_file(count: int) -> str:
    def line(number: int) -> str:
        body = {"model": "echo", "messages": [{"role": "user", "content": prompt(number)}]}
        return json.dumps({"custom_id": str(number), "method": "POST", "url": ENDPOINT, "body": body}) + "\n"

    return "".join(map(line, range(count)))


def submit(url: str, count: int, seconds: float) -> None:
    retry("model echo", lambda: call(f"{url}/v1/models/echo"), seconds)
    field = f"--{BOUNDARY}\r\nContent-Disposition: form-data; name="
    form = f'{field}"purpose"\r\n\r\nbatch\r\n{field}"file"; filename="in.jsonl"\r\n\r\n{input_file(count)}\r\n--{BOUNDARY}--\r\n'
    file = json.loads(call(f"{url}/v1/files", form.encode(), f"multipart/form-data; boundary={BOUNDARY}"))
    batch = {"input_file_id": file["id"], "endpoint": ENDPOINT, "completion_window": "24h"}
    print(json.loads(call(f"{url}/v1/batches", json.dumps(batch).encode()))["id"])


def verify(url: str, batch_id: str, seconds: float) -> None:
    def completed() -> Any:
        batch = json.loads(call(f"{url}/v1/batches/{batch_id}"))
        if batch["status"] != "completed":
            raise OSError(f"it is {batch['status']}, with {batch['request_counts']}")
        return batch

    def content(file_id: str | None) -> str:
        return str(retry(f"file {file_id}", lambda: call(f"{url}/v1/files/{file_id}/content").decode(), seconds)) if file_id else ""

    batch = retry(f"batch {batch_id}", completed, seconds)
    count = batch["request_counts"]["total"]
    lines = [json.loads(line) for line in content(batch["output_file_id"]).splitlines()]
    found = collections.Counter(line["custom_id"] for line in lines)
    missing = sum(str(number) not in found for number in range(count))
    double = len(lines) - len(found)
    wrong = sum(prompt(int(line["custom_id"])) not in line["response"]["body"]["choices"][0]["message"]["content"] for line in lines)
    has_input = content(batch["input_file_id"]) == input_file(count)
    print(f"{count} requests: {missing} missing, {double} double, {wrong} wrong; the input file is {'whole' if has_input else 'DAMAGED'}")
    sys.exit(1 if missing or double or wrong or not has_input else 0)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--timeout", type=float, default=120, help="seconds to wait for each step (120)")
    commands = parser.add_subparsers(dest="command", required=True)
    submitting, verifying = commands.add_parser("submit"), commands.add_parser("verify")
    submitting.add_argument("url")
    submitting.add_argument("--requests", type=int, default=200)
    verifying.add_argument("url")
    verifying.add_argument("batch")
    options = parser.parse_args()
    if options.command == "submit":
        submit(options.url.rstrip("/"), options.requests, options.timeout)
    else:
        verify(options.url.rstrip("/"), options.batch, options.timeout)


if __name__ == "__main__":
    main()
