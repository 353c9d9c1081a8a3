#!/usr/bin/env python3
"""Stands in for a model server in scripts. It is a program, and a module whose classes a test extends.

The question "N words" gets "word1 word2 ...", and an answer that another server has begun is continued. Any other question gets the text of
--answer, or else the number of messages in the request.

Ollama's formats are those of https://docs.ollama.com/api. This file needs only Python, because it also runs in containers.
"""

import argparse
import json
import os
import re
import signal
import threading
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from socketserver import TCPServer

# A node recognizes the kind of a server by the owner of its models.
OWNERS = {"unknown": "me", "llama.cpp": "llamacpp", "ollama": "library", "vllm": "vllm"}
USAGE = {"prompt_tokens": 1, "completion_tokens": 1, "total_tokens": 2}
TIME = "2026-01-01T00:00:00Z"
DETAILS = {"format": "gguf", "family": "qwen3", "families": ["qwen3"], "parameter_size": "8.2B", "quantization_level": "Q4_K_M"}
SIZE = 5_200_000_000


class Server(ThreadingHTTPServer):
    request_queue_size = 128

    def __init__(self, address, handler, models, kind="unknown", answer=None, pause=0):
        super().__init__(address, handler)
        self.models, self.kind, self.answer, self.pause = models, kind, answer, pause
        self.url = f"http://{address[0]}:{self.server_address[1]}"
        # While this is cleared, all responses stand still.
        self.responding = threading.Event()
        self.responding.set()

    def server_bind(self):
        # The base class looks the name of the host up, and the networks of tests have no name server.
        TCPServer.server_bind(self)

    def start(self):
        threading.Thread(target=self.serve_forever, args=(5,), daemon=True).start()


class Handler(BaseHTTPRequestHandler):
    """Override `post` for other paths, and `answer` for other texts."""

    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True
    json_indent = None

    def handle(self):
        try:
            super().handle()
        except OSError:
            pass  # The node was killed, or has given up.

    def log_message(self, *_):
        pass

    def do_GET(self):
        models, kind = self.server.models, self.server.kind
        listed = [{"id": name, "object": "model", "created": 1, "owned_by": OWNERS[kind]} for name in models]
        pages = {"/v1/models": {"object": "list", "data": listed}}
        if kind == "ollama":
            installed = [{"name": name, "model": name, "modified_at": TIME, "size": SIZE, "digest": "5" * 64, "details": DETAILS} for name in models]
            loaded = [{**model, "expires_at": "2100-01-01T00:00:00Z", "size_vram": SIZE, "context_length": 4096} for model in installed]
            pages |= {"/": "Ollama is running", "/api/tags": {"models": installed}, "/api/ps": {"models": loaded}}
            pages["/api/version"] = {"version": "0.13.0"}
        else:
            pages["/health"] = {}
        if self.path in pages:
            self.send(pages[self.path])
        else:
            self.send("404 page not found", 404)

    def do_POST(self):
        length = int(self.headers.get("content-length", 0))
        body = self.rfile.read(length)
        if len(body) < length:
            raise ConnectionResetError
        self.post(json.loads(body or "{}"))

    def post(self, body):
        is_native = self.server.kind == "ollama" and self.path in ("/api/chat", "/api/generate", "/api/show")
        if not is_native and self.path != "/v1/chat/completions":
            self.send("404 page not found", 404)
        elif body.get("model") not in self.server.models:
            self.send({"error": f"model '{body.get('model')}' not found"}, 404)
        elif self.path == "/api/show":
            self.send({"details": DETAILS, "model_info": {}, "capabilities": ["completion"]})
        elif is_native:
            self.send_ollama_answer(body, self.answer(body.get("messages") or [{"role": "user", "content": body.get("prompt", "")}]))
        else:
            self.send_chat(body, self.answer(body["messages"]), pause=self.server.pause)

    def answer(self, messages):
        """Returns the parts of the model's text."""
        begun = ""
        if messages[-1]["role"] == "assistant":
            begun, messages = messages[-1]["content"], messages[:-1]
        count = re.fullmatch(r"(\d+) words", str(messages[-1]["content"]))
        if count:
            return [f"word{number} " for number in range(len(begun.split()) + 1, int(count[1]) + 1)]
        return [self.server.answer or f"{len(messages)} messages"]

    def send_chat(self, request, parts, tool_calls=None, pause=0, usage=USAGE):
        """Answers in OpenAI's format, as a stream if the request asks for one."""

        def completion(kind, field, content, finish_reason):
            choice = {"index": 0, field: content, "finish_reason": finish_reason}
            return {"id": "chatcmpl-1", "object": kind, "created": 1, "model": request["model"], "choices": [choice]}

        message, reason = {"role": "assistant"}, "stop"
        if tool_calls:
            message["tool_calls"], reason = tool_calls, "tool_calls"
        if not request.get("stream"):
            self.send({**completion("chat.completion", "message", {**message, "content": "".join(parts)}, reason), "usage": usage})
            return
        deltas = [(message, None), *(({"content": part}, None) for part in parts), ({}, reason)]
        self.send_events([*(completion("chat.completion.chunk", "delta", *delta) for delta in deltas), "[DONE]"], pause)

    def send_ollama_answer(self, request, parts):
        def line(text, **end):
            content = {"message": {"role": "assistant", "content": text}} if self.path == "/api/chat" else {"response": text}
            return {"model": request["model"], "created_at": TIME, **content, "done": bool(end), **end}

        end = {"done_reason": "stop", "total_duration": 1, "prompt_eval_count": 1, "eval_count": 1}
        if not request.get("stream", True):
            self.send(line("".join(parts), **end))
            return
        lines = [*map(line, parts), line("", **end)]
        self.send_stream("application/x-ndjson", [json.dumps(each) + "\n" for each in lines], self.server.pause)

    def send_events(self, events, pause=0):
        texts = []
        for event in events:
            name = f"event: {event['type']}\n" if "type" in event else ""
            texts.append(f"{name}data: {event if event == '[DONE]' else json.dumps(event)}\n\n")
        self.send_stream("text/event-stream", texts, pause)

    def send_stream(self, kind, texts, pause):
        self.write(f"HTTP/1.1 200 OK\r\ncontent-type: {kind}\r\ntransfer-encoding: chunked\r\n\r\n")
        for text in texts:
            self.write(f"{len(text.encode()):x}\r\n{text}\r\n")
            time.sleep(pause)
        self.write("0\r\n\r\n")

    def send(self, value, status=200):
        """Sends a string as plain text, and anything else as JSON."""
        kind, body = "text/plain", value
        if not isinstance(value, str):
            kind, body = "application/json", json.dumps(value, indent=self.json_indent)
        self.write(f"HTTP/1.1 {status} {self.responses[status][0]}\r\ncontent-type: {kind}\r\ncontent-length: {len(body.encode())}\r\n\r\n{body}")

    def write(self, text):
        self.server.responding.wait()
        self.wfile.write(text.encode())


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--kind", choices=OWNERS, default="unknown")
    parser.add_argument("--host", default="127.0.0.1")
    parser.add_argument("--answer")
    parser.add_argument("--pause", type=float, default=0, help="seconds between two parts of a stream")
    parser.add_argument("port", type=int)
    parser.add_argument("models", nargs="+")
    options = parser.parse_args()
    # Like vLLM, it breaks off its answers when it is told to stop. As the first process of a container, it would ignore the signal.
    signal.signal(signal.SIGTERM, lambda *_: os._exit(0))
    server = Server((options.host, options.port), Handler, options.models, options.kind, options.answer, options.pause)
    print("ready", flush=True)
    server.serve_forever()


if __name__ == "__main__":
    main()
