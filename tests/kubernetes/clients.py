#!/usr/bin/env python3
"""The clients of the mesh in the test cluster. They run in a pod, and call the mesh at ADDRESS, which is host:port.
Without --token, they send the token in ASTROMESH_TOKEN, if there is one.

    clients.py ADDRESS request PATH [--body JSON] [--token TOKEN]    prints the status and the body of one response
    clients.py ADDRESS chat WORDS                                    fails unless a stream with so many words is complete
    clients.py ADDRESS load busy|idle FILE                           sends requests while the file exists, and fails if one of them does
    clients.py ADDRESS begin FILE                                    begins conversations with the agent `helper`
    clients.py ADDRESS continue FILE                                 fails unless each of them still has its history
"""

import argparse
import collections
import contextlib
import http.client
import json
import os
import pathlib
import select
import sys
import threading
import time

TIMEOUT_SECONDS = 120
CONVERSATIONS = 30
# Longer than `stop_delay`, in which a stopping node tells busy clients to close their connections.
IDLE_SECONDS = 8
ECHO = "/v1/agents/echo/run"
HELPER = "/v1/agents/helper/run"


class Client:
    """Keeps its connection open, and notices before a request if the server has closed it, as connection pools do."""

    def __init__(self, address):
        self.connection = http.client.HTTPConnection(address, timeout=TIMEOUT_SECONDS)

    def is_connected(self):
        if self.connection.sock and select.select([self.connection.sock], [], [], 0)[0]:
            self.connection.close()
        return self.connection.sock is not None

    def request(self, path, body=None, token=None):
        self.is_connected()
        token = token or os.environ.get("ASTROMESH_TOKEN")
        headers = {"Authorization": f"Bearer {token}"} if token else {}
        self.connection.request("POST" if body else "GET", path, body and body.encode(), headers)
        response = self.connection.getresponse()
        return response.status, response.read().decode()

    def expect(self, path, body, *parts):
        status, text = self.request(path, json.dumps(body))
        if status != 200 or not all(part in text for part in parts):
            raise ValueError(f"{status} {text[-300:]}")
        return text

    def echo(self):
        self.expect(ECHO, {"query": "hello"}, '"answer":"hello"')

    def echo_and_close(self):
        with contextlib.closing(self.connection):
            self.echo()

    def chat(self, words=20):
        body = {"model": "qwen3", "stream": True, "messages": [{"role": "user", "content": f"{words} words"}]}
        self.expect("/v1/chat/completions", body, f"word{words} ", "[DONE]")


def load(address, kind, file):
    """Writes a line into the file when each client has made its first request."""
    # The number of clients, their request, and their pause after it.
    groups = {
        "busy": [(2, Client.echo, 0.2), (2, Client.echo_and_close, 0.2), (4, Client.chat, 0.2)],
        "idle": [(100, Client.echo, IDLE_SECONDS)],
    }[kind]
    successes, failures, crossings, started = [], [], [], threading.Semaphore(0)

    def work(action, pause, offset):
        client, is_first = Client(address), True
        time.sleep(offset)
        while file.exists():
            was_idle = kind == "idle" and client.is_connected()
            try:
                action(client)
                successes.append(action.__name__)
            except (OSError, ValueError, http.client.HTTPException) as error:
                client.connection.close()
                outcomes = crossings if was_idle and isinstance(error, ConnectionResetError) else failures
                outcomes.append(f"{time.strftime('%T')} {action.__name__}: {error!r}")
            if is_first:
                is_first = False
                started.release()
            time.sleep(pause)

    threads = [
        threading.Thread(target=work, args=(action, pause, pause * number / count))
        for count, action, pause in groups
        for number in range(count)
    ]
    for thread in threads:
        thread.start()
    for _ in threads:
        started.acquire()
    file.write_text("running\n")
    for thread in threads:
        thread.join()
    print(f"{dict(collections.Counter(successes))} succeeded, {len(failures)} failed, {len(crossings)} crossed a close")
    print(*failures[:20], *crossings[:20], sep="\n")
    # HTTP/1.1 cannot prevent that a request and the close of its idle connection cross on the wire (RFC 9112, 9.5). That needs the same
    # millisecond, so more than two of them mean that the node drops requests.
    return not failures and len(crossings) <= 2


def begin_conversations(address, file):
    answers = [Client(address).expect(HELPER, {"query": "hello"}, "1 messages") for _ in range(CONVERSATIONS)]
    file.write_text(json.dumps([json.loads(answer)["session_id"] for answer in answers]))


def continue_conversations(address, file):
    for session in json.loads(file.read_text()):
        Client(address).expect(HELPER, {"query": "again", "session_id": session}, "3 messages")


def main():
    parser = argparse.ArgumentParser(usage=__doc__)
    parser.add_argument("address")
    parser.add_argument("command", choices=["request", "chat", "load", "begin", "continue"])
    parser.add_argument("arguments", nargs="+")
    parser.add_argument("--body")
    parser.add_argument("--token")
    options = parser.parse_args()
    address, first, file = options.address, options.arguments[0], pathlib.Path(options.arguments[-1])
    match options.command:
        case "request":
            print(*Client(address).request(first, options.body, options.token))
        case "chat":
            Client(address).chat(int(first))
        case "load":
            sys.exit(0 if load(address, first, file) else 1)
        case "begin":
            begin_conversations(address, file)
        case "continue":
            continue_conversations(address, file)


main()
