#!/usr/bin/env python3
"""Stands in for vLLM in the test cluster, with the model qwen3.

    model_server.py PORT

The question "N words" gets so many words, four a second. Any other question gets the number of messages in the request.
"""

import json
import os
import re
import signal
import sys
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

MODEL = "qwen3"


def completion(kind, **choice):
    return {"id": "chat", "object": kind, "created": int(time.time()), "model": MODEL, "choices": [{"index": 0, **choice}]}


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def log_message(self, *_):
        pass

    def begin(self, content_type, name, value):
        self.send_response(200)
        self.send_header("Content-Type", content_type)
        self.send_header(name, value)
        self.end_headers()

    def send_json(self, value):
        body = json.dumps(value, indent=1).encode()
        self.begin("application/json", "Content-Length", str(len(body)))
        self.wfile.write(body)

    def send_chunk(self, text):
        self.wfile.write(f"{len(text):x}\r\n{text}\r\n".encode())

    def send_delta(self, delta, reason=None):
        self.send_chunk(f"data: {json.dumps(completion('chat.completion.chunk', delta=delta, finish_reason=reason))}\n\n")

    def do_GET(self):
        self.send_json({"object": "list", "data": [{"id": MODEL, "object": "model"}]} if self.path == "/v1/models" else {})

    def do_POST(self):
        request = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        messages = request["messages"]
        count = re.fullmatch(r"(\d+) words", messages[-1]["content"])
        words = [f"word{number} " for number in range(1, int(count[1]) + 1)] if count else [f"{len(messages)} messages"]
        if not request.get("stream"):
            message = {"role": "assistant", "content": "".join(words)}
            self.send_json(completion("chat.completion", message=message, finish_reason="stop"))
            return
        self.begin("text/event-stream", "Transfer-Encoding", "chunked")
        for word in words:
            self.send_delta({"role": "assistant", "content": word})
            time.sleep(0.25 if count else 0)
        self.send_delta({}, "stop")
        self.send_chunk("data: [DONE]\n\n")
        self.send_chunk("")


# Like vLLM, it breaks off its answers when it is told to stop.
signal.signal(signal.SIGTERM, lambda *_: os._exit(0))
ThreadingHTTPServer.request_queue_size = 128
ThreadingHTTPServer(("", int(sys.argv[1])), Handler).serve_forever()
