"""Sends long chats to a mesh of two real Ollama servers with unequal context windows. No chat may lose its beginning.

Needs `ollama` in the PATH, the model of tests/real_model/run, and the programs in target/debug, or in the folder of the first argument.
"""

import collections
import json
import os
import pathlib
import subprocess
import sys
import time
import urllib.request
from concurrent.futures import ThreadPoolExecutor

from servers import (
    MODELFILE,
    ROOT,
    free_port,
    get,
    start,
    start_ollama,
    temporary_folder,
    wait_for,
)

PROGRAMS = pathlib.Path(sys.argv[1]) if sys.argv[1:] else ROOT / "target/debug"
FOLDER = pathlib.Path(temporary_folder())
WINDOWS = {"desk": 2048, "mini": 256}
MODEL = "smollm2:latest"
PEOPLE = 12


def start_node(name, ollama_port, seed=None):
    port, folder = free_port(), FOLDER / name
    folder.mkdir()
    spec = {
        "api": {"host": "127.0.0.1", "port": port},
        "providers": [{"name": "ollama", "type": "ollama", "base_url": f"http://127.0.0.1:{ollama_port}"}],
        "mesh": {"enabled": True, "node_name": name, "seeds": [f"http://127.0.0.1:{seed or port}"]},
    }
    (folder / "runtime.yaml").write_text(json.dumps({"apiVersion": "astromesh/v1", "kind": "RuntimeConfig", "spec": spec}))
    start([PROGRAMS / "astromeshd", "--config", folder], port, "/readyz", HOME=str(folder))
    return port


def post(port, path, body):
    request = urllib.request.Request(f"http://127.0.0.1:{port}{path}", json.dumps({"model": MODEL, **body}).encode())
    with urllib.request.urlopen(request, timeout=600) as response:
        return response.headers, json.load(response)


def ask(port, person, turns):
    """Returns the node that has answered, and how many tokens its model has read."""
    said = [f"I am person {person}, and this chat has {turns} turns."]
    said += ["We went for a walk along the river, and then we had some tea in the garden. " * 2] * turns
    messages = [{"role": "assistant" if number % 2 else "user", "content": text} for number, text in enumerate(said)]
    headers, answer = post(port, "/v1/chat/completions", {"messages": messages, "max_tokens": 2})
    return headers["x-astromesh-inference-node"], answer["usage"]["prompt_tokens"]


def ask_all(what, port, turns):
    with ThreadPoolExecutor(2) as pool:
        answers = list(pool.map(lambda person: ask(port, person, turns), range(PEOPLE)))
    print(f"{what}, by node and tokens read: {dict(collections.Counter(answers))}", flush=True)
    return answers


def wait_for_servers(what, port, holds):
    def is_true_of_both():
        nodes = json.loads(get(port, "/v1/mesh/servers")[1])["nodes"]
        return sum(holds(server) for node in nodes for server in node["models"] if server["name"] == "ollama") == len(WINDOWS)

    wait_for(what, is_true_of_both)


def main():
    ollamas = {name: free_port() for name in WINDOWS}
    for name, port in ollamas.items():
        start_ollama(port, str(FOLDER), OLLAMA_CONTEXT_LENGTH=str(WINDOWS[name]))
    variables = {"PATH": os.environ["PATH"], "HOME": str(FOLDER), "OLLAMA_HOST": f"127.0.0.1:{ollamas['desk']}"}
    (FOLDER / "Modelfile").write_text(MODELFILE)
    subprocess.run(["ollama", "create", MODEL, "--quantize", "q8_0"], cwd=FOLDER, env=variables, check=True, capture_output=True)
    for port in ollamas.values():
        post(port, "/api/generate", {"stream": False})
    desk = start_node("desk", ollamas["desk"])
    mini = start_node("mini", ollamas["mini"], desk)
    wait_for_servers("both servers have loaded the model", mini, lambda server: MODEL in server.get("loaded", {}))

    short = ask_all("short chats", mini, 2)
    # The nodes may be less than 2 s old. They publish a changed list only that often, and gossip then takes a round.
    time.sleep(5)
    long = ask_all("long chats", mini, 14)
    for port in ollamas.values():
        post(port, "/api/generate", {"keep_alive": 0})
    wait_for_servers("both servers have unloaded the model", mini, lambda server: MODEL in server.get("unloaded", []))
    long += ask_all("long chats after the model has left the memory", mini, 14)
    command = [PROGRAMS / "astromeshctl", "--url", f"http://127.0.0.1:{mini}", "doctor"]
    doctor = subprocess.run(command, cwd=FOLDER, env=variables, check=False, capture_output=True, text=True).stdout
    print(doctor)

    assert {node for node, _ in short} == set(WINDOWS), "short chats use only one machine"
    assert all(tokens > WINDOWS["mini"] for _, tokens in long), "a long chat has lost its beginning"
    assert "256 tokens on mini/ollama" in " ".join(doctor.split()), "doctor does not name the small window"


main()
