"""The HTTP server of an agent. Replace `answer` with your own code."""

import json
import signal
import socket
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer


def answer(query: str) -> str:
    return f"{socket.gethostname()} was asked: {query}"


class Handler(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        """Responds to the health check."""
        self.respond({})

    def do_POST(self) -> None:
        """Runs the agent. The node has already checked the request."""
        run = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        self.respond({"answer": answer(run["query"])})

    def respond(self, value: dict[str, str]) -> None:
        body = json.dumps(value).encode()
        self.send_response(200)
        self.send_header("Content-Type", "application/json")
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_request(self, code: int | str = "-", size: int | str = "-") -> None:
        """Logs no requests, because each worker sends a health check every few seconds."""


class Server(ThreadingHTTPServer):
    # Closing the server waits for the runs in flight.
    daemon_threads = False
    request_queue_size = 128


# The workers are in other containers, so 127.0.0.1 would refuse their connections.
with Server(("0.0.0.0", 9000), Handler) as server:
    # `docker stop` sends SIGTERM. `shutdown` waits for the loop below, so it needs a thread of its own.
    signal.signal(signal.SIGTERM, lambda *_: threading.Thread(target=server.shutdown).start())
    server.serve_forever()
