"""The servers behind one worker: a model server, the server of its agents, and a tool. They record each request in the history."""

import http.server
import json
import threading
import time

from history import Execution, now

STORY = "".join(f"word{number} " for number in range(8))
USAGE = {"prompt_tokens": 1, "completion_tokens": 1, "total_tokens": 2}
WORK_SECONDS = 0.4  # of a tool or an agent, so that faults meet runs in flight


class Servers(http.server.ThreadingHTTPServer):
    daemon_threads = True
    request_queue_size = 128

    def __init__(self, host, node, history):
        super().__init__((host, 0), Handler)
        self.node, self.history = node, history
        self.url = f"http://{host}:{self.server_address[1]}"
        self.responding = threading.Event()
        self.responding.set()
        self.is_rate_limited = False
        threading.Thread(target=self.serve_forever, args=(5,), daemon=True).start()

    def server_bind(self):
        # The base class looks the name of the host up, and there is no name server.
        self.socket.bind(self.server_address)
        self.server_address = self.socket.getsockname()


class Handler(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def handle(self):
        try:
            super().handle()
        except OSError:
            pass  # The node was killed, or has given up.

    def log_message(self, *_):
        pass

    def do_GET(self):
        if self.path == "/v1/models":
            self.send({"object": "list", "data": [{"id": "m", "object": "model"}]})
        else:
            self.send({}, 200 if self.path == "/healthz" else 404)

    def do_POST(self):
        length = int(self.headers["content-length"])
        body = self.rfile.read(length)
        if len(body) < length:
            raise ConnectionResetError
        body = json.loads(body)
        if self.path in ("/once", "/keyed", "/tool"):
            self.record(self.path[1:], body["query"])
            time.sleep(WORK_SECONDS)
            self.send({"answer": body["query"]})
        elif self.server.is_rate_limited:
            self.send({"error": {"message": "too many requests", "type": "rate_limit_error"}}, 429)
        elif self.path == "/v1/responses":
            self.create_response(body)
        elif self.path == "/v1/chat/completions":
            self.chat(body)
        else:
            self.send({}, 404)

    def record(self, kind, subject):
        self.server.history.executions.append(Execution(kind, subject, self.server.node, now(), self.headers.get("idempotency-key")))

    def create_response(self, body):
        self.record("response", body["input"])
        time.sleep(WORK_SECONDS)
        text = {"type": "output_text", "text": body["input"], "annotations": []}
        message = {"id": "msg_1", "type": "message", "role": "assistant", "status": "completed", "content": [text]}
        response = {"id": "resp_1", "object": "response", "status": "completed", "model": "m", "output": [message]}
        if body.get("stream"):
            created = {"type": "response.created", "sequence_number": 0, "response": {**response, "status": "in_progress", "output": []}}
            self.stream([created, {"type": "response.completed", "sequence_number": 1, "response": response}])
        else:
            self.send(response)

    def chat(self, body):
        questions = [message["content"] for message in body["messages"] if message["role"] == "user"]
        last = body["messages"][-1]
        self.record("chat", questions[-1])
        message, reason, pause = {"role": "assistant"}, "stop", 0
        if body.get("tools") and last["role"] == "user":
            function = {"name": "act", "arguments": json.dumps({"query": questions[-1]})}
            message["tool_calls"] = [{"index": 0, "id": "call_1", "type": "function", "function": function}]
            reason, parts = "tool_calls", []
        elif questions[-1].startswith("stream"):
            # After a mid-stream failover, the last message is the beginning of the answer.
            rest = STORY[len(last["content"]) if last["role"] == "assistant" else 0 :]
            parts, pause = [rest[start : start + 5] for start in range(0, len(rest), 5)], 0.15
        else:
            # The answer lists all questions, so a client reads the history of its session with each turn.
            parts = [" ".join(questions)]
        head = {"id": "chat_1", "created": 1, "model": "m"}
        if body.get("stream"):
            deltas = [(message, None), *(({"content": part}, None) for part in parts), ({}, reason)]
            choices = ({"index": 0, "delta": delta, "finish_reason": end} for delta, end in deltas)
            self.stream([*({**head, "object": "chat.completion.chunk", "choices": [it]} for it in choices), "[DONE]"], pause)
        else:
            choice = {"index": 0, "message": {**message, "content": "".join(parts)}, "finish_reason": reason}
            self.send({**head, "object": "chat.completion", "choices": [choice], "usage": USAGE})

    def write(self, data):
        self.server.responding.wait()
        self.wfile.write(data)

    def send(self, value, status=200):
        body = json.dumps(value, indent=1).encode()
        self.write(b"HTTP/1.1 %d -\r\ncontent-type: application/json\r\ncontent-length: %d\r\n\r\n%s" % (status, len(body), body))

    def stream(self, events, pause=0):
        self.write(b"HTTP/1.1 200 OK\r\ncontent-type: text/event-stream\r\ntransfer-encoding: chunked\r\n\r\n")
        for event in events:
            name = f"event: {event['type']}\n" if "type" in event else ""
            data = f"{name}data: {event if event == '[DONE]' else json.dumps(event)}\n\n".encode()
            self.write(b"%x\r\n%s\r\n" % (len(data), data))
            time.sleep(pause)
        self.write(b"0\r\n\r\n")
