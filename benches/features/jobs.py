"""The scenes with work that the mesh stores on three nodes: batches, their files, and background requests."""

import csv
import itertools
import json
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from typing import Any

from case import SETTLE_SECONDS, Baseline, Case, Setup
from client import POLL_INTERVAL_SECONDS, Client, expect, poll
from mesh import MODEL, gateway_and_workers, model_agent
from model_apis import CHAT, RESPONSES, chat, short_chat, words


def result(client: Client, path: str, interval_seconds: float = POLL_INTERVAL_SECONDS) -> Any:
    """Asks for a batch or a background request until it has ended, which must be as `completed`."""
    state: dict[str, object] = {}

    def has_ended() -> bool:
        state.update(client.get(path))
        return state["status"] not in ("validating", "queued", "in_progress", "finalizing")

    poll(f"{path} has ended", has_ended, interval_seconds)
    expect(state["status"], "completed")
    return state


def batch_file(texts: list[str]) -> bytes:
    """Requests in OpenAI's batch format, each of which asks the model to repeat a text."""
    bodies = ({"model": MODEL, "messages": [{"role": "user", "content": f"repeat {text}"}]} for text in texts)
    lines = ({"custom_id": str(number), "method": "POST", "url": CHAT.path, "body": body} for number, body in enumerate(bodies))
    return "".join(f"{json.dumps(line)}\n" for line in lines).encode()


def batches(setup: Setup) -> Iterator[Case]:
    mesh = gateway_and_workers(setup.programs)
    gateway, api_rows, command_rows, numbers = mesh.client, setup.pick(300, 3000), setup.pick(2, 1000), itertools.count()

    def new_texts(count: int) -> list[str]:
        # With the same rows as before, the command would only fetch the earlier answers.
        return [f"this is row {next(numbers)}" for _ in range(count)]

    def by_api() -> None:
        texts = new_texts(api_rows)
        file = gateway.upload("/v1/files", batch_file(texts), purpose="batch")
        batch = gateway.post("/v1/batches", {"input_file_id": file["id"], "endpoint": CHAT.path, "completion_window": "24h"})
        output = result(gateway, f"/v1/batches/{batch['id']}", interval_seconds=0.25)["output_file_id"]
        lines = map(json.loads, gateway.send("GET", f"/v1/files/{output}/content").splitlines())
        expect(sorted((int(line["custom_id"]), CHAT.text_of_response(line["response"]["body"])) for line in lines), list(enumerate(texts)))

    def by_command() -> None:
        texts = new_texts(command_rows)
        Path("rows.csv").write_text("\n".join(["text", *texts, ""]))
        output = mesh.command("batch", "--model", MODEL, "--prompt", "repeat {text}", "rows.csv")
        expect([row["answer"] for row in csv.DictReader(output.splitlines())], texts)

    def chats() -> None:
        for _ in range(command_rows):
            chat(gateway)

    yield Case("a row of a batch, by `/v1/batches`", api_rows, "rows", by_api, short_chat(mesh), 1, SETTLE_SECONDS, is_per_unit=True)
    each_row = Baseline("a chat for each row", chats, times=setup.pick(50, 1))
    yield Case("`astromeshctl batch`", command_rows, "rows", by_command, each_row, 1, SETTLE_SECONDS)


def files(setup: Setup) -> Iterator[Case]:
    mesh = gateway_and_workers(setup.programs)
    gateway, megabytes, times = mesh.client, setup.pick(1, 50), setup.pick(5, 1)
    # Each line has about 2 kB.
    content = batch_file([words(245)] * (500 * megabytes))
    stored: list[str] = []

    def upload() -> None:
        file = gateway.upload("/v1/files", content, purpose="batch")
        expect(file["bytes"], len(content))
        stored.append(file["id"])

    def download() -> None:
        expect(gateway.send("GET", f"/v1/files/{stored[0]}/content"), content)

    def delete() -> None:
        expect(json.loads(gateway.send("DELETE", f"/v1/files/{stored.pop()}"))["deleted"], True)

    def check_deleted() -> None:
        expect(gateway.get("/v1/files")["data"], [])

    # The third copy of a file is made after the response.
    yield Case("uploading a file", megabytes, "MB", upload, short_chat(mesh), times, settle_seconds=1)
    yield Case("downloading a file", megabytes, "MB", download, short_chat(mesh), times)
    yield Case("deleting a file", megabytes, "MB", delete, short_chat(mesh), times, SETTLE_SECONDS, check=check_deleted)


def background(setup: Setup) -> Iterator[Case]:
    mesh = gateway_and_workers(setup.programs, {"plain": model_agent()})
    gateway, stored, count = mesh.client, setup.pick(20, 300), setup.pick(100, 20_000)

    def submit() -> str:
        response = gateway.post(RESPONSES.path, {"model": MODEL, "input": "5 words", "background": True})
        return f"{RESPONSES.path}/{response['id']}"

    def respond() -> None:
        expect(RESPONSES.text_of_response(result(gateway, submit())), words(5))

    def run() -> None:
        started = gateway.post("/v1/agents/plain/run", {"query": "5 words", "background": True})
        expect(result(gateway, f"/v1/runs/{started['id']}")["answer"], words(5))

    for path in [submit() for _ in range(stored)]:
        result(gateway, path, interval_seconds=0.001)
    yield Case("a background response", stored, "stored", respond, short_chat(mesh), 8, SETTLE_SECONDS)
    yield Case("a background run", stored, "stored", run, short_chat(mesh), 8, SETTLE_SECONDS)
    stream = partial(RESPONSES.stream, gateway, count)
    foreground = Baseline("the same in the foreground", stream, times=setup.pick(50, 1))
    yield Case("a background response, streamed", count, "events", partial(stream, background=True), foreground, setup.pick(5, 1), SETTLE_SECONDS)
