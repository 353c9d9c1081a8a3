"""Requests that random data does not find or must not send. Schemathesis checks each response against the description."""

import hashlib
import hmac
import json
import time
import urllib.parse
import urllib.request

import jsonschema_rs
import schemathesis
from nodes import BATCH_FILE, CHANNEL_SECRET, wait_for
from schemathesis.specs.openapi import checks

CONFORMANCE = [
    checks.status_code_conformance,
    checks.content_type_conformance,
    checks.response_headers_conformance,
    checks.response_schema_conformance,
]


class Node:
    def __init__(self, url):
        self.url = url
        self.schema = schemathesis.openapi.from_url(f"{url}/openapi.json")

    def call(self, operation, status=200, **parts):
        case = self.schema.find_operation_by_id(operation).Case(**parts)
        response = case.call_and_validate(checks=CONFORMANCE, excluded_checks=[schemathesis.checks.not_a_server_error])
        assert response.status_code == status, f"{operation}: {response.status_code} {response.text}"
        return response

    def validate(self, name, value):
        """Checks a value that only the text of the description names."""
        jsonschema_rs.validate({"$ref": f"#/components/schemas/{name}", "components": self.schema.raw_schema["components"]}, value)


def background_run(node):
    run = node.call("run_agent", path_parameters={"name": "helper"}, body={"query": "hello", "background": True}).json()
    of_run = {"path_parameters": {"id": run["id"]}}
    assert wait_for("the answer", lambda: node.call("get_run", **of_run).json().get("answer")) == "hello"
    node.call("cancel_run", **of_run)
    node.call("delete_run", **of_run)
    node.call("get_run", 404, **of_run)


def batch(node):
    file = node.call("upload_file", body={"purpose": "batch", "file": BATCH_FILE}, media_type="multipart/form-data").json()
    begun = node.call("create_batch", body={"input_file_id": file["id"], "endpoint": "/v1/chat/completions"}).json()
    of_batch = {"path_parameters": {"id": begun["id"]}}
    wait_for("the batch", lambda: node.call("get_batch", **of_batch).json()["status"] == "completed")
    for operation in ["get_file", "download_file", "delete_file"]:
        node.call(operation, path_parameters={"id": file["id"]})
    node.call("cancel_batch", **of_batch)
    node.call("delete_batch", **of_batch)


def longest_expiry(node):
    seconds = 2**64 - 1
    form = {"purpose": "batch", "file": BATCH_FILE, "expires_after[seconds]": seconds}
    file = node.call("upload_file", body=form, media_type="multipart/form-data").json()
    body = {"input_file_id": file["id"], "endpoint": "/v1/chat/completions", "output_expires_after": {"seconds": seconds}}
    of_batch = {"path_parameters": {"id": node.call("create_batch", body=body).json()["id"]}}
    wait_for("the batch", lambda: node.call("get_batch", **of_batch).json()["status"] == "completed")
    node.call("download_file", path_parameters={"id": node.call("get_batch", **of_batch).json()["output_file_id"]})


def signed_message(node):
    body, now = {"query": "hello"}, str(int(time.time()))
    mac = hmac.new(CHANNEL_SECRET.encode(), f"{now}.{json.dumps(body)}".encode(), hashlib.sha256).hexdigest()
    headers = {"X-Astromesh-Timestamp": now, "X-Astromesh-Signature": f"sha256={mac}"}
    node.call("send_message", path_parameters={"name": "webhook"}, headers=headers, body=body)


def explanation(node):
    response = node.call("run_agent", path_parameters={"name": "helper"}, headers={"X-Astromesh-Explain": "1"}, body={"query": "hello"})
    [reason] = json.loads(urllib.parse.unquote(response.headers["x-astromesh-explain"][0]))
    node.validate("ChoiceReason", reason)


def first_event(node):
    with urllib.request.urlopen(f"{node.url}/v1/mesh/events", timeout=30) as events:
        data = next(line for line in events if line.startswith(b"data:"))
    node.validate("MeshEvent", json.loads(data.removeprefix(b"data:")))


def maintenance(node):
    """Ends with a node that accepts requests again."""
    node.call("announce_sleep", body={"asleep": False})
    node.call("wake_machine", 404, body={"who": "nobody"})
    node.call("drain", 403, body={"node_id": "another", "drain": True})
    node.call("drain", body={"node_id": "self", "drain": True, "reason": "a new disk"})
    node.call("check_readiness", 503)
    node.call("get_status")
    node.call("drain", body={"node_id": "self", "drain": False})
    node.call("leave", body={"node_id": "self"})
    node.call("drain", 409, body={"node_id": "self", "drain": True})
    node.call("run_agent", 503, path_parameters={"name": "helper"}, body={"query": "hello"})
    node.call("join", body={"node_id": "self"})
    node.call("list_events")


def send_all(url):
    node = Node(url)
    for requests in [background_run, batch, longest_expiry, signed_message, explanation, first_event, maintenance]:
        requests(node)
        print(f"{requests.__name__}: as described", flush=True)
