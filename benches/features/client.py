"""An HTTP client that keeps its connection, and the checks that end a run if an action has failed."""

import http.client
import json
import select
import time
from collections.abc import Callable
from typing import Any

POLL_INTERVAL_SECONDS = 0.05
TIMEOUT_SECONDS = 120


def expect(found: object, wanted: object) -> None:
    if found != wanted:
        raise ValueError(f"expected {wanted!r:.300}, but got {found!r:.300}")


def expect_in(text: str, part: str) -> None:
    if part not in text:
        raise ValueError(f"{part!r} is missing from {text!r:.2000}")


def poll(what: str, holds: Callable[[], object], interval_seconds: float = POLL_INTERVAL_SECONDS) -> None:
    """Pauses and asks, until `holds` returns something true. A refused connection counts as false, and all other errors are raised."""
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while time.monotonic() < deadline:
        time.sleep(interval_seconds)
        try:
            if holds():
                return
        except ConnectionRefusedError:
            pass
    raise TimeoutError(f"waited {TIMEOUT_SECONDS} s in vain until {what}")


class Client:
    def __init__(self, port: int, token: str = "") -> None:
        self.connection = http.client.HTTPConnection("127.0.0.1", port, timeout=TIMEOUT_SECONDS)
        self.headers = {"Content-Type": "application/json", **({"Authorization": f"Bearer {token}"} if token else {})}

    def send(self, method: str, path: str, body: object = None, headers: dict[str, str] | None = None) -> bytes:
        """Sends bytes as they are, and any other body as JSON. Returns the body of the response, whose status must be 2xx."""
        # An idle connection is readable only if the server has closed it.
        if not self.connection.sock or select.select([self.connection.sock], [], [], 0)[0]:
            self.connection.close()
        data = body if body is None or isinstance(body, bytes) else json.dumps(body).encode()
        self.connection.request(method, path, data, self.headers | (headers or {}))
        response = self.connection.getresponse()
        content = response.read()
        if response.status // 100 != 2:
            raise ValueError(f"{method} {path} returned {response.status}: {content!r:.300}")
        return content

    def get(self, path: str) -> Any:
        return json.loads(self.send("GET", path))

    def post(self, path: str, body: object, headers: dict[str, str] | None = None) -> Any:
        return json.loads(self.send("POST", path, body, headers))

    def stream(self, path: str, body: dict[str, object]) -> list[Any]:
        """Returns the events of the response, which may be server-sent events or lines of JSON. `[DONE]` is returned as a string."""
        lines = (line.removeprefix(b"data: ") for line in self.send("POST", path, {**body, "stream": True}).splitlines())
        return ["[DONE]" if line == b"[DONE]" else json.loads(line) for line in lines if line.startswith((b"{", b"[DONE]"))]

    def upload(self, path: str, content: bytes, **fields: str) -> Any:
        start = "--form-boundary\r\nContent-Disposition: form-data; name="
        head = "".join(f'{start}"{name}"\r\n\r\n{value}\r\n' for name, value in fields.items()) + f'{start}"file"; filename="input"\r\n\r\n'
        form = head.encode() + content + b"\r\n--form-boundary--\r\n"
        return self.post(path, form, {"Content-Type": "multipart/form-data; boundary=form-boundary"})
