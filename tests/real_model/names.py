"""Asks a mesh with a real llama.cpp and a real Ollama for models that they have, and for others. No other model may answer.

Needs `ollama` and `llama-server` in the PATH, the model of tests/real_model/run, and the programs in target/debug.
"""

import json
import os
import pathlib
import re
import subprocess
import urllib.error
import urllib.request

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

FOLDER = pathlib.Path(temporary_folder())
PROGRAMS = ROOT / "target/debug"


def start_node(name, provider, seed=None):
    port, folder = free_port(), FOLDER / name
    folder.mkdir()
    spec = {
        "api": {"host": "127.0.0.1", "port": port},
        "providers": [provider],
        "mesh": {"enabled": True, "node_name": name, "seeds": [f"http://127.0.0.1:{seed or port}"]},
    }
    (folder / "runtime.yaml").write_text(json.dumps({"apiVersion": "astromesh/v1", "kind": "RuntimeConfig", "spec": spec}))
    return port, start([PROGRAMS / "astromeshd", "--config", folder], port, "/readyz", HOME=str(folder))


def run(*command, **variables):
    variables = {"PATH": os.environ["PATH"], "HOME": str(FOLDER), **variables}
    return subprocess.run(command, cwd=FOLDER, env=variables, check=True, capture_output=True, text=True).stdout


def ask(port, model, provider=None):
    """Returns the provider that has answered, or else the status and the error."""
    body = {"model": model, "max_tokens": 2, "messages": [{"role": "user", "content": "Name three colours."}]}
    headers = {"X-Astromesh-Provider": provider} if provider else {}
    request = urllib.request.Request(f"http://127.0.0.1:{port}/v1/chat/completions", json.dumps(body).encode(), headers)
    try:
        with urllib.request.urlopen(request, timeout=600) as response:
            return response.headers["x-astromesh-provider"]
    except urllib.error.HTTPError as error:
        return f"{error.code} {json.load(error)['error']['message']}"


def expect(port, model, pattern, provider=None):
    got = ask(port, model, provider)
    print(f"{model}: {got}", flush=True)
    assert re.match(pattern, got), f"expected {pattern}"


def main():
    ollama_port, llama_port = free_port(), free_port()
    start_ollama(ollama_port, str(FOLDER))
    (FOLDER / "Modelfile").write_text(MODELFILE)
    run("ollama", "create", "smollm2:135m", OLLAMA_HOST=f"127.0.0.1:{ollama_port}")
    modelfile = run("ollama", "show", "smollm2:135m", "--modelfile", OLLAMA_HOST=f"127.0.0.1:{ollama_port}")
    file = re.search("^FROM (.*)", modelfile, re.MULTILINE)[1]
    start(["llama-server", "--model", file, "--alias", "coder,fim", "--port", str(llama_port), "--threads", "1"], llama_port, "/health")

    box, _ = start_node("box", {"name": "llama", "base_url": f"http://127.0.0.1:{llama_port}/v1"})
    expect(box, "gpt-3.5-turbo", "llama$")

    desk, desk_node = start_node("desk", {"name": "ollama", "type": "ollama", "base_url": f"http://127.0.0.1:{ollama_port}"}, box)
    for port in box, desk:
        wait_for("the node knows the other one's list", lambda port=port: '"name_advice"' in get(port, "/v1/mesh/servers")[1])
        expect(port, "smollm2:135m", "ollama$")
        expect(port, "coder", "llama$")
        expect(port, "fim", "llama$")
        expect(port, "smollm2-135m", '404 .*box/llama .*--alias.*did you mean "smollm2:135m"')
        expect(port, "gpt-3.5-turbo", "llama$", provider="llama")

    desk_node.terminate()
    desk_node.wait()
    wait_for("the error says how to forget the machine", lambda: "mesh forget desk on box" in ask(box, "gpt-3.5-turbo"))
    expect(box, "smollm2:135m", "503 .*desk")
    run(PROGRAMS / "astromeshctl", "--url", f"http://127.0.0.1:{box}", "mesh", "forget", "desk")
    wait_for("llama.cpp takes any name again", lambda: ask(box, "gpt-3.5-turbo") == "llama")


main()
