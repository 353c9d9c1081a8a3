"""The clients. They record what they ask and what they are told, and judge nothing.

Each text that they send is a name that occurs once, such as `turn-17`. The servers respond with it, and the audit finds it on the disks.
"""

import contextlib
import itertools
import json
import random
import socket
import threading
import time

from cluster import GATEWAYS, PORT
from history import Operation, now
from rules import ENDED
from servers import STORY

STORED_NAME = r"\b(?:turn|job|batch)-\d+\b"
BATCH_REQUESTS = 8
OPEN_SESSIONS = 5  # of each client; most of them are idle while a fault lasts


def events(text):
    """The data of the complete events in a stream."""
    lines = text.rpartition("\n\n")[0].splitlines()
    return [line[5:].strip() for line in lines if line.startswith("data:")]


def receipt_facts(receipt):
    return {"deleted_on": [node["node"] for node in receipt.get("nodes", []) if not node.get("trouble")]}


class Clients:
    def __init__(self, cluster, seed, pace):
        self.cluster, self.seed, self.pace = cluster, seed, pace
        self.numbers = itertools.count()
        self.is_over, self.is_audit = threading.Event(), False
        self.sessions = {}  # the client of each session
        self.objects = {}  # the path and the client of each stored object
        self.open_objects, self.ended_objects = [], []
        self.threads, self.errors = [], []

    def start(self):
        clients = [self.talk, self.talk, self.run, self.stream, self.background, self.batch, self.poll, self.guest, self.latecomer]
        for place, client in enumerate(clients):
            rng = random.Random(f"client {self.seed} {place}")
            self.threads.append(threading.Thread(target=self.repeat, args=(client(rng),), daemon=True))
            self.threads[-1].start()

    def repeat(self, client):
        """A client is a generator of the pauses between its requests."""
        try:
            for seconds in client:
                self.is_over.wait(seconds / self.pace)
                # The rules excuse much while nodes are too slow, so more load would find less.
                while (self.cluster.is_overloaded() or self.cluster.needs_rest) and not self.is_over.wait(0.5):
                    pass
                if self.is_over.is_set():
                    return
        except Exception as error:  # noqa: BLE001 (`stop` raises it)
            self.errors.append(error)

    def stop(self):
        self.is_over.set()
        for thread in self.threads:
            thread.join()
        if self.errors:
            raise self.errors[0]

    def name(self, kind):
        return f"{kind}-{next(self.numbers)}"

    def ask(self, rng, kind, subject, *request, client=None, gateway=None, **facts):
        """Sends a request to a gateway. Returns the response, and the facts of the operation, to which the caller adds."""
        gateway, began = gateway or rng.choice(GATEWAYS), now()
        response = self.cluster.nodes[gateway].request(*request, client=client)
        if not 200 <= response.status < 300:
            facts["error"] = response.text[:300]
        if client:
            facts["client"] = client.name
        self.cluster.history.operations.append(Operation(kind, subject, gateway, began, now(), response.status, facts, self.is_audit))
        return response, facts

    def talk(self, rng):
        sessions = [self.name("session") for _ in range(OPEN_SESSIONS)]
        while True:
            place, choice = rng.randrange(len(sessions)), rng.random()
            if choice < 0.08:
                response, facts = self.ask(rng, "delete_session", sessions[place], "DELETE", f"/v1/agents/talk/sessions/{sessions[place]}")
                facts |= receipt_facts(response.json)
                # Half of the deleted sessions begin again. A deletion without a response may still take effect at any time.
                if response.status != 200 or rng.random() < 0.5:
                    sessions[place] = self.name("session")
            elif choice < 0.12:
                sessions[place] = self.name("session")
            else:
                self.turn(rng, sessions[place])
            yield rng.choice([0.1, 0.5, 1.2])

    def turn(self, rng, session, client=None):
        client, question = self.sessions.setdefault(session, client), self.name("turn")
        body = {"query": question, "session_id": session}
        response, facts = self.ask(rng, "turn", session, "POST", "/v1/agents/talk/run", body, client=client, question=question)
        if response.status == 200:
            facts |= {"seen": response.json["answer"].split()[:-1], "worker": response.json["node"]}

    def run(self, rng):
        while True:
            name, agent = self.name("run"), rng.choice(["once", "keyed", "tool"])
            body = {"query": name, "stream": agent == "tool" and rng.random() < 0.5}
            response, facts = self.ask(rng, "run", name, "POST", f"/v1/agents/{agent}/run", body, {"idempotency-key": name}, agent=agent)
            if response.status == 200 and body["stream"]:
                last = "".join(events(response.text)[-1:])
                facts["end"] = "done" if last == "[DONE]" else "error" if '"detail"' in last else None
            elif response.status == 200:
                facts |= {"end": "done", "answer": response.json.get("answer")}
            yield 0.3

    def stream(self, rng):
        while True:
            name = self.name("stream")
            body = {"model": "m", "stream": True, "messages": [{"role": "user", "content": name}]}
            response, facts = self.ask(rng, "stream", name, "POST", "/v1/chat/completions", body, expected=STORY)
            chunks = [json.loads(event) for event in events(response.text) if event != "[DONE]"]
            facts["text"] = "".join(choice["delta"].get("content") or "" for chunk in chunks for choice in chunk.get("choices", []))
            facts["has_error"] = any("error" in chunk for chunk in chunks)
            yield 0.3

    def background(self, rng):
        while True:
            self.submit(rng, rng.choice(["response", "once", "keyed", "tool"]))
            yield 0.6

    def latecomer(self, rng):
        """Sends work to a gateway that shuts down, until its last moment. An idle connection keeps it listening after it has left."""
        while True:
            for node in (self.cluster.nodes[name] for name in GATEWAYS):
                with contextlib.suppress(OSError), contextlib.ExitStack() as connections:
                    while node.is_stopping:
                        connections.enter_context(socket.create_connection((node.address, PORT), timeout=1))
                        self.submit(rng, rng.choice(["response", "once"]), gateway=node.name)
                        time.sleep(0.25)
            yield 0.2

    def submit(self, rng, agent, **route):
        name = self.name("job")
        if agent == "response":
            path, place, body = "/v1/responses", "responses", {"model": "m", "input": name, "background": True}
        else:
            path, place, body = f"/v1/agents/{agent}/run", "runs", {"query": name, "background": True}
        self.create(rng, name, place, "POST", path, body, {"idempotency-key": name}, agent=agent, text=name, **route)

    def create(self, rng, name, place, *request, client=None, **facts):
        """Stores an object that has the text `facts["text"]`. Returns its id, if it is acknowledged."""
        response, facts = self.ask(rng, "create", name, *request, client=client, **facts)
        if response.status not in (200, 202):
            return None
        facts["id"] = response.json["id"]
        self.objects[name] = (f"/v1/{place}/{facts['id']}", client)
        if not client:
            self.open_objects.append(name)
        return facts["id"]

    def batch(self, rng):
        while True:
            self.submit_batch(rng)
            yield 5

    def submit_batch(self, rng, client=None):
        name = self.name("batch")
        prompts = [f"{name}/{line}" for line in range(BATCH_REQUESTS)]
        bodies = ({"model": "m", "messages": [{"role": "user", "content": prompt}]} for prompt in prompts)
        lines = (json.dumps({"custom_id": it, "method": "POST", "url": "/v1/chat/completions", "body": body}) for it, body in zip(prompts, bodies))
        field = '--X\r\ncontent-disposition: form-data; name="{}"{}\r\n\r\n{}\r\n'.format
        form = field("purpose", "", "batch") + field("file", '; filename="input.jsonl"', "\n".join(lines)) + "--X--\r\n"
        upload = ("POST", "/v1/files", form, {"content-type": "multipart/form-data; boundary=X"})
        if file := self.create(rng, f"file of {name}", "files", *upload, client=client, agent="file", text=name):
            body = {"input_file_id": file, "endpoint": "/v1/chat/completions"}
            self.create(rng, name, "batches", "POST", "/v1/batches", body, client=client, agent="batch", text=name, prompts=prompts)

    def poll(self, rng):
        """Follows each object until it has ended. Later it reads some of them again, or deletes them."""
        while True:
            if self.open_objects and rng.random() < 0.7:
                name = self.open_objects.pop(0)
                (self.ended_objects if self.read(rng, name) in ENDED else self.open_objects).append(name)
            elif self.ended_objects:
                name = rng.choice(self.ended_objects[-30:])
                if rng.random() < 0.3:
                    self.ask(rng, "delete", name, "DELETE", self.objects[name][0])
                else:
                    self.read(rng, name)
            yield 0.2

    def read(self, rng, name):
        """Returns the state of an object, if the gateway has it."""
        path, client = self.objects[name]
        response, facts = self.ask(rng, "read", name, "GET", path, client=client)
        if response.status != 200:
            return None
        found = response.json
        facts["state"] = "completed" if found.get("object") == "file" else found["status"]
        facts["error"] = found.get("detail") or found.get("error") or found.get("errors")
        facts["answer"] = found["output"][0]["content"][0]["text"] if found.get("output") else found.get("answer")
        if self.is_audit and found.get("object") == "batch" and found["status"] == "completed":
            self.download(rng, name, [found["output_file_id"], found["error_file_id"]], client)
        return facts["state"]

    def download(self, rng, name, files, client):
        began, gateway = now(), rng.choice(GATEWAYS)
        responses = [self.cluster.nodes[gateway].request("GET", f"/v1/files/{file}/content", client=client) for file in files if file]
        status = next((response.status for response in responses if response.status != 200), 200)
        results = []
        for result in (json.loads(line) for response in responses if status == 200 for line in response.text.splitlines()):
            choices = ((result.get("response") or {}).get("body") or {}).get("choices")
            results.append([result["custom_id"], choices[0]["message"]["content"] if choices else None])
        self.cluster.history.operations.append(Operation("download", name, gateway, began, now(), status, {"results": results}, True))

    def guest(self, rng):
        """A new client stores a bit of everything. Some seconds later, an administrator deletes all its data."""
        for number in itertools.count():
            client, session = self.cluster.new_client(number), self.name("session")
            self.turn(rng, session, client)
            self.submit(rng, "response", client=client)
            self.submit_batch(rng, client)
            yield rng.choice([1, 6, 12])
            gateway, began = rng.choice(GATEWAYS), now()
            result = self.cluster.nodes[gateway].ctl("--json", "forget", "--client", client.name)
            status, facts = (200, receipt_facts(json.loads(result.stdout))) if result.returncode == 0 else (0, {"error": result.stderr[:300]})
            self.cluster.history.operations.append(Operation("forget", client.name, gateway, began, now(), status, facts))
            yield 1

    def audit(self, subjects=None):
        """Reads all sessions and objects, or only these, and then the disks. Call it when the faults and the clients have ended."""
        self.is_audit = True
        rng = random.Random(f"audit {self.seed} {next(self.numbers)}")
        for name in [*self.sessions, *self.objects]:
            if subjects is None or name in subjects:
                (self.turn if name in self.sessions else self.read)(rng, name)
        for node in self.cluster.nodes.values():
            began = now()
            panics = [line for line in node.log.read_text(errors="replace").splitlines() if "panicked" in line]
            facts = {"files": node.names_on_disk(STORED_NAME), "panics": panics}
            self.cluster.history.operations.append(Operation("inspect", node.name, node.name, began, now(), 200, facts, True))
