"""Stands in for the model servers of the examples in docs/concepts. They have a cache, take their time, and can fail.

One process has all servers, so that a fault hits the first chat, whichever server a gateway chooses for it.
"""

import argparse
import json
import os
import re
import sys
import threading
import time
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "lab"))

from model_server import Handler, Server

# Each question has its answer, and the seconds for one word of it.
ANSWERS = {
    "What is the capital of Portugal?": ("The capital of Portugal is Lisbon.", 0.05),
    "Write a long story.": ("Once upon a time. " * 500, 0.1),
    "Write a short poem.": ("The fog comes in, the ships go out, the harbour sleeps.", 0.5),
    "May I sell it?": ("Yes, if you include the licence.", 0.05),
    "May I change it?": ("Yes, if you mark your changes.", 0.05),
}
BYTES_PER_TOKEN = 4
# How fast a server reads the part of a prompt that it has not cached.
BYTES_PER_SECOND = 10_000


class ExampleHandler(Handler):
    # The faults that have not happened yet. All servers share the list.
    faults = ()

    def post(self, body):
        if self.path != "/v1/chat/completions":
            super().post(body)
            return
        self.fault = self.faults.pop() if self.faults else None
        if self.fault == "error":
            self.send({"error": {"message": "out of memory"}}, 500)
            return
        messages = body["messages"]
        begun = messages.pop()["content"] if messages[-1]["role"] == "assistant" else ""
        prompt = messages[-1]["content"]
        text, pause = next(answer for question, answer in ANSWERS.items() if question in prompt)
        words = re.findall(r"\s*\S+", text.removeprefix(begun))
        self.usage = self.read_prompt(prompt, len(words))
        self.send_chat(body, words, pause=pause, usage=self.usage)

    def read_prompt(self, prompt, answer_tokens):
        """Takes the time for the uncached text, and returns the token counts."""
        cached = len(os.path.commonprefix([prompt, self.server.last_prompt]))
        self.server.last_prompt = prompt
        time.sleep((len(prompt) - cached) / BYTES_PER_SECOND)
        tokens = len(prompt) // BYTES_PER_TOKEN
        usage = {"prompt_tokens": tokens, "completion_tokens": answer_tokens, "total_tokens": tokens + answer_tokens}
        if self.server.kind == "vllm":
            usage["prompt_tokens_details"] = {"cached_tokens": cached // BYTES_PER_TOKEN}
        return usage

    def send_events(self, events, pause=0):
        *chunks, done = events
        self.write("HTTP/1.1 200 OK\r\ncontent-type: text/event-stream\r\ntransfer-encoding: chunked\r\n\r\n")
        for number, chunk in enumerate(chunks):
            # The role and three words have been sent.
            if self.fault == "break" and number == 4:
                raise ConnectionResetError
            self.write(http_chunk(json.dumps(chunk)))
            time.sleep(pause)
        # In one piece, so that the response is complete when its client leaves.
        counts = {**chunks[0], "choices": [], "usage": self.usage}
        self.write(http_chunk(json.dumps(counts)) + http_chunk(done) + "0\r\n\r\n")


def http_chunk(data):
    event = f"data: {data}\n\n"
    return f"{len(event.encode()):x}\r\n{event}\r\n"


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--fault", choices=["error", "break"], help="what happens to the first chat")
    parser.add_argument("kind")
    parser.add_argument("model")
    parser.add_argument("ports", type=int, nargs="+")
    options = parser.parse_args()
    ExampleHandler.faults = [options.fault]
    for port in options.ports:
        server = Server(("127.0.0.1", port), ExampleHandler, [options.model], options.kind)
        server.last_prompt = ""
        server.start()
    threading.Event().wait()


if __name__ == "__main__":
    main()
