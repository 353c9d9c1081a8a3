"""The servers behind one worker: a model server, the server of its agents, and a tool. They record each request in the history."""

import json
import sys
import time
from pathlib import Path

from history import Execution, now

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "lab"))
import model_server

STORY = "".join(f"word{number} " for number in range(8))
WORK_SECONDS = 0.4  # of a tool or an agent, so that faults meet runs in flight


class Servers(model_server.Server):
    def __init__(self, host, node, history):
        super().__init__((host, 0), Handler, ["m"])
        self.node, self.history = node, history
        self.is_rate_limited = False
        self.start()


class Handler(model_server.Handler):
    json_indent = 1

    def do_GET(self):
        if self.path == "/healthz":
            self.send({})
        else:
            super().do_GET()

    def post(self, body):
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
            self.send_events([created, {"type": "response.completed", "sequence_number": 1, "response": response}])
        else:
            self.send(response)

    def chat(self, body):
        questions = [message["content"] for message in body["messages"] if message["role"] == "user"]
        last = body["messages"][-1]
        self.record("chat", questions[-1])
        if body.get("tools") and last["role"] == "user":
            function = {"name": "act", "arguments": json.dumps({"query": questions[-1]})}
            self.send_chat(body, [], tool_calls=[{"index": 0, "id": "call_1", "type": "function", "function": function}])
        elif questions[-1].startswith("stream"):
            # After a mid-stream failover, the last message is the beginning of the answer.
            rest = STORY[len(last["content"]) if last["role"] == "assistant" else 0 :]
            self.send_chat(body, [rest[start : start + 5] for start in range(0, len(rest), 5)], pause=0.15)
        else:
            # The answer lists all questions, so a client reads the history of its session with each turn.
            self.send_chat(body, [" ".join(questions)])
