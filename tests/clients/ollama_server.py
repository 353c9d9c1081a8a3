"""Stands in for an Ollama server, with the answers of the real model servers for chats and for embeddings.

Usage: ollama_server.py PORT CHAT_PORT EMBEDDINGS_PORT
"""

import json
import sys
import urllib.request
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "lab"))
import model_server

PORT, CHAT, EMBEDDINGS = sys.argv[1:]


def ask_model(port, path, body):
    request = urllib.request.Request(f"http://127.0.0.1:{port}/v1/{path}", json.dumps(body).encode())
    request.add_header("content-type", "application/json")
    return json.load(urllib.request.urlopen(request))


class Ollama(model_server.Handler):
    def post(self, body):
        if self.path != "/api/embed":
            return super().post(body)
        answer = ask_model(EMBEDDINGS, "embeddings", {"model": "smollm2", "input": body["input"]})
        return self.send({"model": body["model"], "embeddings": [item["embedding"] for item in answer["data"]]})

    def answer(self, messages):
        options = {"model": "smollm2", "messages": messages, "max_tokens": 8, "temperature": 0}
        text = ask_model(CHAT, "chat/completions", options)["choices"][0]["message"]["content"]
        half = len(text) // 2
        return [text[:half], text[half:]]


model_server.Server(("127.0.0.1", int(PORT)), Ollama, ["smollm2:135m"], "ollama").serve_forever()
