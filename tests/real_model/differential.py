"""Checks that a healthy model server is never worse off behind a node.

    python tests/real_model/differential.py [--program ASTROMESHD] [WORD ...]

In each scene, the same clients call a real Ollama or llama.cpp twice: directly, and through nodes. The script compares counts, and no
times. With words, it plays only the scenes that have one of them in their names. It needs the programs and the model that
`tests/real_model/run differential` installs, and a network of its own.
"""

import argparse
import contextlib
import functools
import http.client
import itertools
import json
import os
import pathlib
import re
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field

from servers import MODEL, ROOT, end, free_port, get, temporary_folder, wait_for

FOLDER = pathlib.Path(temporary_folder())
CHAT = "/v1/chat/completions"

# The model continues this for as long as it may.
COUNTING = ", ".join(map(str, range(1, 12))) + ","

# A template without roles, so that the model continues the text. Ollama takes the text after `.ToolCalls` for the beginning of a tool call,
# and sends nothing more from there on.
TEMPLATE = (
    "{{ if .Tools }}{{ end }}{{ range .Messages }}{{ .Content }}"
    '{{ if .ToolCalls }}30{{ range .ToolCalls }}{"name": "{{ .Function.Name }}"}{{ end }}{{ end }}{{ end }}'
)
TOOLS = [{"type": "function", "function": {"name": "write_file", "parameters": {"type": "object", "properties": {}}}}]

# The model has no tokens for /infill, so three others stand in.
INFILL_TOKENS = ",".join(f"tokenizer.ggml.fim_{name}_token_id=int:{number}" for number, name in enumerate(["pre", "suf", "mid"], 5))

# A node raises an alarm after 10 s at the earliest. A scene about alarms says nothing unless a stream is silent for longer.
LONG_SILENCE = 13

# An answer with more tokens flows.
FLOWING_TOKENS = 20

numbers = itertools.count()


class Program:
    """A server with a log, in a clean environment."""

    def __init__(self, command, port, path, **variables):
        self.port, self.log = port, FOLDER / f"{next(numbers)}.log"
        variables = {"PATH": os.environ["PATH"], "HOME": str(FOLDER), **variables}
        with self.log.open("wb") as log:
            words = [str(word) for word in command]
            self.process = subprocess.Popen(words, env=variables, stdout=log, stderr=log, start_new_session=True)
        try:
            wait_for(f"{command[0]} answers", lambda: self.process.poll() is not None or get(port, path)[0] == 200)
            if self.process.returncode is not None:
                sys.exit(f"{command[0]} has ended: {self.log.read_text()[-2000:]}")
        except BaseException:
            self.close()
            raise

    def count(self, pattern):
        return len(re.findall(pattern, self.log.read_text(errors="replace")))

    def close(self):
        end(self.process)


class Ollama(Program):
    """Has the models `a` and `b`, and room for one of them."""

    def __init__(self, slots=1):
        port = free_port()
        variables = {"OLLAMA_NUM_PARALLEL": str(slots), "OLLAMA_MAX_LOADED_MODELS": "1", "OLLAMA_NOPRUNE": "1"}
        super().__init__(["ollama", "serve"], port, "/api/version", OLLAMA_HOST=f"127.0.0.1:{port}", **variables)
        self.provider = {"type": "ollama", "base_url": f"http://127.0.0.1:{port}"}

    def answered(self):
        return self.count(r'\| 200 \|.*POST +"/(?:api/chat|v1/chat/completions)"')

    def loads(self):
        return self.count('msg="loaded runners"')

    def runs(self):
        return self.count(r'POST +"/(?:api/chat|v1/chat/completions)"')


class Llama(Program):
    """llama.cpp with the model `a`, and by default with four slots."""

    def __init__(self, *options):
        port = free_port()
        model = [] if "--models-dir" in options else ["--model", FOLDER / "gguf/a.gguf", "--alias", "a"]
        command = ["llama-server", *model, "--port", port, "--threads", 1, "--ctx-size", 8192, *options]
        super().__init__([*command, "--chat-template-file", FOLDER / "template.jinja"], port, "/health")
        self.provider = {"base_url": f"http://127.0.0.1:{port}/v1"}

    def restart(self, *options):
        self.close()
        Program.__init__(self, [*self.process.args, *options], self.port, "/health")

    def answered(self):
        return self.count("total time =")

    def loads(self):
        return self.count("model loaded")

    def runs(self):
        return self.count("processing task")


class Node(Program):
    def __init__(self, program, name, spec):
        port, folder = free_port(), FOLDER / str(next(numbers))
        folder.mkdir()
        spec = {"api": {"host": "127.0.0.1", "port": port}, **spec}
        config = {"apiVersion": "astromesh/v1", "kind": "RuntimeConfig", "metadata": {"name": name}, "spec": spec}
        (folder / "runtime.yaml").write_text(json.dumps(config))
        super().__init__([program, "--config", folder], port, "/readyz", HOME=str(folder), ASTROMESH_NODE_NAME=name)


def make_models():
    """Makes the models of Ollama, which are in different files, and gives llama.cpp one of them."""
    (FOLDER / "template.jinja").write_text("{% for message in messages %}{{ message.content }}{% endfor %}")
    (FOLDER / "Modelfile").write_text(f'FROM {MODEL}\nPARAMETER num_thread 1\nPARAMETER repeat_penalty 1\nTEMPLATE """{TEMPLATE}"""\n')
    with contextlib.closing(Ollama()) as server:
        variables = {"PATH": os.environ["PATH"], "HOME": str(FOLDER), "OLLAMA_HOST": f"127.0.0.1:{server.port}"}

        def ollama(*words):
            return subprocess.run(["ollama", *words], env=variables, check=True, capture_output=True, text=True).stdout

        ollama("create", "a", "--file", FOLDER / "Modelfile", "--quantize", "q8_0")
        ollama("create", "b", "--file", FOLDER / "Modelfile")
        (FOLDER / "gguf").mkdir()
        (FOLDER / "gguf/a.gguf").symlink_to(re.search("^FROM (.*)", ollama("show", "a", "--modelfile"), re.MULTILINE)[1])


@dataclass
class Answer:
    """What a client has got."""

    # When each part came.
    times: list = field(default_factory=list)
    is_complete: bool = False
    # What must be the same directly and through nodes.
    content: object = None
    provider: str = ""

    def longest_silence(self):
        return max((later - earlier for earlier, later in itertools.pairwise(self.times)), default=0)


class Clients:
    """Sends streamed chats to one port."""

    def __init__(self, port, server=None):
        self.port, self.answers, self.futures = port, [], []
        self.server = server
        self.pool = ThreadPoolExecutor(32)

    def send(self, tokens, model="a", prompt=COUNTING, user=None, headers=None, stop_after=None, **fields):
        """Begins a chat. With `fields`, it goes to Ollama's own API. The client leaves after `stop_after` seconds."""
        body = {"model": model, "stream": True, "messages": [{"role": "user", "content": prompt}]}
        if fields:
            options = {"num_predict": tokens, "temperature": 0, **fields.pop("options", {})}
            path, body = "/api/chat", {**body, **fields, "options": options}
        else:
            path, body = CHAT, {**body, "max_tokens": tokens, "temperature": 0, "ignore_eos": True}
        headers = {"Content-Type": "application/json", **(headers or {})}
        if user:
            # A node knows a client behind a proxy by the address of the proxy.
            headers["X-Forwarded-For"] = f"10.0.0.{user}"
        source = (f"127.0.1.{user}", 0) if user else None
        connection = http.client.HTTPConnection("127.0.0.1", self.port, timeout=stop_after or 300, source_address=source)
        connection.request("POST", path, json.dumps(body), headers)
        answer = Answer()
        self.answers.append(answer)
        self.futures.append(self.pool.submit(self.read, connection, answer))
        return answer

    def call(self, path, body=None):
        """Calls a route, and keeps the names of the fields of its answer, and what does not vary among their values."""
        with contextlib.closing(http.client.HTTPConnection("127.0.0.1", self.port, timeout=300)) as connection:
            connection.request("POST" if body else "GET", path, body and json.dumps(body), {"Content-Type": "application/json"})
            response = connection.getresponse()
            text = response.read()
        last = json.loads(re.findall(rb"^data: (\{.*)", text, re.MULTILINE)[-1] if text.startswith(b"data:") else text)
        fields = {name: last[name] if name in ("content", "tokens", "prompt", "status", "total_slots") else None for name in last}
        self.answers.append(Answer(is_complete=response.status == 200, content=(path, response.status, fields)))

    @staticmethod
    def read(connection, answer):
        with contextlib.closing(connection), contextlib.suppress(TimeoutError, http.client.IncompleteRead):
            response = connection.getresponse()
            answer.provider = response.getheader("x-astromesh-provider", "")
            for line in response:
                data = line.removeprefix(b"data:").strip()
                if data.startswith(b"{"):
                    answer.times.append(time.monotonic())
                    answer.is_complete |= json.loads(data).get("done", False)
                answer.is_complete |= data == b"[DONE]"

    def wait(self):
        for future in self.futures:
            future.result()

    def most_at_once(self):
        """The most answers that have had parts in turn. The parts at both ends may come from the front of a server."""
        spans = [(answer.times[3], answer.times[-4]) for answer in self.answers if len(answer.times) > 8]
        return max((sum(first <= start < last for first, last in spans) for start, _ in spans), default=0)


def flowing(answer):
    wait_for("an answer flows", lambda: len(answer.times) > FLOWING_TOKENS, seconds=120)
    return answer


@functools.cache
def ollama_tokens_per_second():
    """Some scenes need answers that last for a while, however fast this machine is."""
    with contextlib.closing(Ollama()) as server:
        clients = Clients(server.port)
        times = clients.send(100).times
        clients.wait()
    return len(times) / (times[-1] - times[0])


def tokens_for(seconds):
    """The length of an answer that takes Ollama about so long, within its context window."""
    return min(3800, round(seconds * ollama_tokens_per_second()))


@functools.cache
def long_prompt():
    """A prompt of digits, each of which is a token. llama.cpp needs longer than a node tolerates a silence."""
    with contextlib.closing(Llama()) as server:
        clients, start = Clients(server.port), time.monotonic()
        clients.send(1, prompt="7" * 500)
        clients.wait()
    return "7" * min(7000, round(1.5 * LONG_SILENCE * 500 / (time.monotonic() - start)))


def one_user(clients):
    for _ in range(3):
        clients.send(20)
        clients.wait()


def several_users(clients):
    for user in [1, 1, 1, 2, 3, 3]:
        clients.send(30, user=user)


def two_models(clients, users=(None, None)):
    first = [clients.send(40, model="a", user=users[0]) for _ in range(6)]
    wait_for("an answer flows", lambda: any(answer.times for answer in first))
    for _ in range(6):
        clients.send(5, model="b", user=users[1])


def routes_of_llama(clients):
    short = {"n_predict": 4, "temperature": 0}
    chat = {"messages": [{"role": "user", "content": COUNTING}], **short}
    for path in ["/health", "/props"]:
        clients.call(path)
    for path in ["/completion", "/completions", "/v1/completions"]:
        clients.call(path, {"prompt": COUNTING, **short})
    clients.call("/completion", {"prompt": COUNTING, "stream": True, **short})
    clients.call("/infill", {"input_prefix": COUNTING, "input_suffix": "20", **short})
    clients.call("/tokenize", {"content": COUNTING})
    clients.call("/detokenize", {"tokens": [100, 200]})
    clients.call("/apply-template", chat)
    clients.call("/chat/completions", chat)
    clients.call("/chat/completions", {**chat, "stream": True})
    clients.call("/responses", {"input": COUNTING, "max_output_tokens": 4})
    if failed := [answer.content for answer in clients.answers if not answer.is_complete]:
        sys.exit(f"these routes fail: {failed}")


def cancelled_completions(clients):
    """An editor cancels at each key. The server must finish none of these answers."""
    tokens = tokens_for(1.5)
    one_user(clients)
    for _ in range(6):
        clients.send(tokens, stream=False, stop_after=0.15)
        clients.wait()
    clients.send(tokens)


def agents_with_tool_calls(clients):
    """The answers begin with 30, so Ollama sends each in one piece. The short ones end first only if they have slots of their own."""
    prompt = ", ".join(map(str, range(1, 30))) + ","
    clients.send(10, prompt=prompt, user=1, tools=TOOLS)
    clients.wait()
    long = clients.send(tokens_for(8), prompt=prompt, user=1, tools=TOOLS)
    time.sleep(1)
    short = [clients.send(10, prompt=prompt, user=user, tools=TOOLS) for user in (2, 3)]
    clients.wait()
    if len(long.times) > 4:
        sys.exit("the scene shows nothing, because Ollama has streamed the tool call")
    long.content = [answer.times[-1] < long.times[-1] for answer in short]


def restart_with_more_slots(clients):
    one_user(clients)
    clients.server.restart("--parallel", 4)
    if clients.port != clients.server.port:
        time.sleep(30)
    six_at_once(clients)


def no_keep_alive(clients):
    for _ in range(8):
        clients.send(20, keep_alive=0)


def six_at_once(clients):
    for _ in range(6):
        clients.send(40)


def three_users_at_once(clients):
    # Each user begins when the answer before flows. On a slow machine, the tokens until then would be most of an answer.
    for user, tokens in [(1, 2 * FLOWING_TOKENS + tokens_for(6)), (2, FLOWING_TOKENS + tokens_for(4)), (3, 40)]:
        flowing(clients.send(tokens, user=user))


def six_long_answers(clients):
    tokens = tokens_for(3)
    for _ in range(6):
        clients.send(tokens)


def stop_during_a_long_prompt(clients):
    prompt = long_prompt()
    answer = flowing(clients.send(150))
    headers = {"X-Astromesh-Provider": answer.provider} if answer.provider else {}
    clients.send(4, prompt=prompt, headers=headers, stop_after=3)


def long_tool_call(clients):
    clients.send(100 + tokens_for(1.5 * LONG_SILENCE), tools=TOOLS, options={"use_mmap": False})


@dataclass
class Scene:
    name: str
    play: object
    # Starts a server.
    server: object
    # With 2, the clients call a gateway in front of two nodes with a server each, and else one node.
    machines: int = 1
    # What the settings say of each provider beside its address.
    settings: dict = field(default_factory=dict)
    # Whether a stream is to be silent for a long time.
    is_silent: bool = False
    # How many of the servers get work. Each of them loads the model, and adds its slots.
    busy_servers: int = 1
    # How many probes the server may get, each of which it counts as a run.
    probes: int = 0


SCENES = [
    Scene("one user, Ollama", one_user, Ollama),
    Scene("one user, llama.cpp", one_user, Llama),
    Scene("several users, Ollama", several_users, Ollama),
    Scene("several users, llama.cpp", several_users, Llama),
    Scene("two models with room for one, Ollama", two_models, Ollama),
    Scene("two users with a model each, Ollama", lambda clients: two_models(clients, (1, 2)), Ollama),
    Scene("agents with tool calls, Ollama", agents_with_tool_calls, lambda: Ollama(4)),
    Scene("cancelled completions, Ollama", cancelled_completions, Ollama),
    Scene("a restart with more slots, llama.cpp", restart_with_more_slots, lambda: Llama("--parallel", 1)),
    Scene("each route, two llama.cpp", routes_of_llama, lambda: Llama("--override-kv", INFILL_TOKENS), machines=2),
    Scene("keep_alive 0, Ollama", no_keep_alive, Ollama),
    Scene("parallel slots, Ollama", six_at_once, lambda: Ollama(4)),
    Scene("parallel slots and several users, Ollama", three_users_at_once, lambda: Ollama(4)),
    Scene("parallel slots, two Ollamas", six_long_answers, lambda: Ollama(2), machines=2, busy_servers=2),
    Scene("parallel slots, llama.cpp", six_at_once, Llama),
    Scene("parallel slots, llama.cpp router", six_at_once, lambda: Llama("--models-dir", FOLDER / "gguf", "--parallel", 2)),
    Scene(
        "Stop during a long prompt, two llama.cpp",
        stop_during_a_long_prompt,
        # It reads the whole prompt in one step. By default that has 2,048 tokens, which take as long with a model of ordinary size.
        lambda: Llama("--batch-size", 8192),
        probes=1,
        machines=2,
        is_silent=True,
    ),
    Scene("a long tool call, Ollama", long_tool_call, Ollama, is_silent=True),
    Scene("a long tool call, two Ollamas", long_tool_call, lambda: Ollama(4), 2, {"parallel": 4}, is_silent=True),
    # As with the families of models for which Ollama ignores OLLAMA_NUM_PARALLEL.
    Scene("a long tool call in the only slot, two Ollamas", long_tool_call, Ollama, 2, {"parallel": 4}, is_silent=True),
]


def start_nodes(program, scene, servers, stack):
    """Returns the nodes. Clients call the first one."""

    def start(name, spec):
        return stack.enter_context(contextlib.closing(Node(program, name, spec)))

    providers = [{"name": f"gpu-{number}", **it.provider, **scene.settings} for number, it in enumerate(servers)]
    if scene.machines == 1:
        nodes = [start("desk", {"providers": providers})]
    else:
        nodes = [start("gateway", {"services": {"inference": False}, "mesh": {"enabled": True}})]
        mesh = {"enabled": True, "seeds": [f"http://127.0.0.1:{nodes[0].port}"]}
        nodes += [start(provider["name"], {"providers": [provider], "mesh": mesh}) for provider in providers]

    def knows_all(node):
        listed = json.loads(get(node.port, "/v1/mesh/servers")[1])["nodes"]
        return sum(it["name"].startswith("gpu-") and bool(it["models"]) for node in listed for it in node["models"]) == len(servers)

    wait_for("the nodes know all servers", lambda: all(map(knows_all, nodes)))
    return nodes


def play(scene, program):
    """Plays a scene with new servers, through nodes of `program` or without any. Returns the counts, and the longest silence."""
    with contextlib.ExitStack() as stack:
        machines = scene.machines if program else 1
        servers = [stack.enter_context(contextlib.closing(scene.server())) for _ in range(machines)]
        loads_at_start = sum(server.loads() for server in servers)
        nodes = start_nodes(program, scene, servers, stack) if program else []
        clients = Clients((nodes or servers)[0].port, servers[0])
        scene.play(clients)
        clients.wait()
        # A probe that still waits in a server would run now, and the server would write its last lines.
        time.sleep(1)
        counts = {
            "complete": sum(answer.is_complete for answer in clients.answers),
            "runs": sum(server.runs() for server in servers),
            "answered": sum(server.answered() for server in servers),
            "loads": sum(server.loads() for server in servers) - loads_at_start,
            "at once": clients.most_at_once(),
            "alarms": sum(node.count("has stalled|broke off") for node in nodes),
            "content": [answer.content for answer in clients.answers],
        }
        return counts, max(answer.longest_silence() for answer in clients.answers)


def compare(scene, direct, through):
    """Returns in which counts the servers are worse off behind the nodes."""
    is_fine = {
        "complete": through["complete"] >= direct["complete"],
        "runs": through["runs"] <= direct["runs"] + scene.probes,
        "answered": through["answered"] <= direct["answered"] + scene.probes,
        "content": through["content"] == direct["content"],
        "loads": through["loads"] <= scene.busy_servers * direct["loads"],
        "at once": through["at once"] >= scene.busy_servers * direct["at once"],
        "alarms": through["alarms"] == 0,
    }
    return [name for name, holds in is_fine.items() if not holds]


def main():
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--program", type=pathlib.Path, default=ROOT / "target/debug/astromeshd")
    parser.add_argument("words", nargs="*")
    options = parser.parse_args()
    scenes = [scene for scene in SCENES if not options.words or any(word in scene.name for word in options.words)]
    if not scenes:
        parser.error("no scene has one of these words in its name")
    make_models()
    print("Each count is given as directly/through nodes.")
    failed = 0
    for scene in scenes:
        start = time.monotonic()
        (direct, _), (through, silence) = play(scene, None), play(scene, options.program.resolve())
        faults = [f"worse in {name}" for name in compare(scene, direct, through)]
        if not direct["complete"] or not direct["runs"]:
            faults.append("the server alone does not answer")
        if scene.is_silent and not faults and silence < LONG_SILENCE:
            faults.append(f"the scene shows nothing, because the longest silence was {silence:.0f} s")
        counts = ", ".join(f"{name} {direct[name]}/{through[name]}" for name in direct if name != "content" or direct[name] != through[name])
        print(f"{scene.name}: {counts}: {'; '.join(faults) or 'ok'} ({time.monotonic() - start:.0f} s)", flush=True)
        failed += bool(faults)
    print(f"{len(scenes) - failed} passed, {failed} failed")
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
