"""What Schemathesis needs to know about a node: which 5xx responses are no fault, and how requests get past the first check."""

import os
import pathlib
import re
import zlib

import requests
import schemathesis
from nodes import BATCH_FILE, CHAT

# The description names only the fields that a node adds to the APIs of others. Random fields get these names, so that the node reads them.
FIELDS_OF_OTHERS = {
    "/mcp": ["method", "id", "params", "jsonrpc"],
    "/api/copy": ["source", "destination"],
}
FIELDS_OF_MODELS = ["messages", "stream", "input", "prompt", "tools", "max_tokens", "system", "background", "stream_options", "options"]

uploaded_files = []


def chance(value, count):
    """A number below `count` that depends only on the value, so that a seed repeats a run."""
    return zlib.crc32(ascii(value).encode()) % count


def upload():
    """Uploads a valid input file of a batch, and returns its id."""
    url, headers = os.environ["NODE_URL"], {"Authorization": f"Bearer {os.environ['NODE_TOKEN']}"}
    response = requests.post(f"{url}/v1/files", headers=headers, data={"purpose": "batch"}, files={"file": BATCH_FILE}, timeout=60)
    return response.json()["id"]


@schemathesis.hook
def before_call(context, case, kwargs):
    """Random names would only get 404, so most requests name an agent, a model or a file that exists."""
    if case.meta is None or case.meta.phase.name != "fuzzing":
        return
    path, body = case.operation.path, case.body
    if path.startswith("/v1/agents/") and chance(case.path_parameters, 4):
        case.path_parameters["name"] = ["helper", "echo"][chance(body, 2)]
    if path == "/v1/batches" and isinstance(body, dict):
        # A file of a generated request has random content, and may have expired or be deleted.
        file = uploaded_files[-1] if uploaded_files and chance(body, 2) else upload()
        case.body = body | {"input_file_id": file}
        return
    definition = case.operation.definition.raw
    if "externalDocs" not in definition or not isinstance(body, dict) or not chance(body, 4):
        return
    names = FIELDS_OF_OTHERS.get(path, FIELDS_OF_MODELS)
    random = {names[chance(name, len(names))]: value for name, value in body.items()}
    if path in FIELDS_OF_OTHERS:
        case.body = definition["requestBody"]["content"]["application/json"]["example"] | random
    elif case.media_type == "application/json":
        model = ["echo", "agent/helper"][chance(random, 2)]
        case.body = body | CHAT | {"model": model} | random


@schemathesis.hook
def after_call(context, case, response):
    """Records each status, so that `check.py` can tell whether the requests have reached the handlers."""
    if case.operation.label == "POST /v1/files" and response.status_code == 200:
        uploaded_files.append(response.json()["id"])
    with (pathlib.Path.home() / "statuses").open("a") as statuses:
        print(case.operation.definition.raw["operationId"], response.status_code, file=statuses)


def is_state(response, case):
    """Whether a 5xx response describes the mesh or a limit, and not a failure to handle the request."""
    if response.status_code == 503:
        return case.operation.path == "/api/version" and "no Ollama server" in response.text
    depth = re.fullmatch(r"\+?[0-9]+", response.request.headers.get("X-Astromesh-Depth", "").strip())
    return response.status_code == 508 and depth is not None and int(depth[0]) >= 5


@schemathesis.check
def no_server_error(context, response, case):
    assert response.status_code < 500 or is_state(response, case), f"the request caused the status {response.status_code}"
