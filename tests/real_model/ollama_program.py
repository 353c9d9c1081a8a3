"""Has the real program `ollama` manage a mesh of two machines, each with its own Ollama, as people do.

Needs `ollama` in the PATH, the model of tests/real_model/run, and the programs in target/debug.
"""

import json
import os
import pathlib
import re
import subprocess
import sys

from servers import MODELFILE, ROOT, free_port, start, start_ollama, temporary_folder, wait_for

FOLDER = pathlib.Path(temporary_folder())
# Of a terminal: colours, and the moves of the cursor.
CONTROLS = re.compile(r"\x1b\[[0-9;?]*[A-Za-z]")


class Machine:
    """A node, and later its Ollama."""

    def __init__(self, name, key, seed=None):
        self.folder = FOLDER / name
        self.folder.mkdir()
        self.port, self.ollama_port = free_port(), free_port()
        spec = {
            "api": {"host": "127.0.0.1", "port": self.port, "trust_local": True},
            "providers": [{"name": "ollama", "type": "ollama", "base_url": f"http://127.0.0.1:{self.ollama_port}"}],
            "mesh": {"enabled": True, "node_name": name, "seeds": [f"http://127.0.0.1:{seed or self.port}"]},
        }
        config = {"apiVersion": "astromesh/v1", "kind": "RuntimeConfig", "metadata": {"name": name}, "spec": spec}
        (self.folder / "runtime.yaml").write_text(json.dumps(config))
        command = [ROOT / "target/debug/astromeshd", "--config", self.folder]
        start(command, self.port, "/readyz", HOME=str(self.folder), ASTROMESH_KEY=key)

    def start_ollama(self):
        start_ollama(self.ollama_port, str(self.folder))


def run(*command, port, key=""):
    """Returns what a command prints. Ends this program if it fails."""
    variables = {"PATH": os.environ["PATH"], "HOME": str(FOLDER), "OLLAMA_HOST": f"127.0.0.1:{port}", "ASTROMESH_KEY": key}
    done = subprocess.run(command, env=variables, capture_output=True, text=True, timeout=120)
    output = CONTROLS.sub("", done.stdout + done.stderr)
    print("$", *(pathlib.Path(part).name for part in command), flush=True)
    if done.returncode:
        sys.exit(f"code {done.returncode}: {output[-1000:]}")
    return output


def main():
    ctl = ROOT / "target/debug/astromeshctl"
    key = run(ctl, "key", "new", port=0).strip()
    # The programs start together with the machine, in any order.
    first = Machine("first", key)
    second = Machine("second", key, first.port)
    first.start_ollama()
    second.start_ollama()

    def ollama(*command, shows="", port=first.port):
        # A slow machine may need a moment. Without a change, the node asks its Ollama only after 20 s.
        output = lambda: run("ollama", *command, port=port)
        wait_for(f"{command} shows {shows}", lambda: re.search(shows, output()), seconds=10)

    ollama("--version", shows="^ollama version")

    file = FOLDER / "Modelfile"
    file.write_text(MODELFILE)
    ollama("create", "smollm2", "--file", str(file), "--quantize", "q8_0")
    ollama("list", shows=r"smollm2:latest +\w{12} +\d+ MB")
    ollama("show", "smollm2", shows="architecture +llama")

    ollama("run", "smollm2", "Name three colours.", shows="[a-z]{3}")
    ollama("ps", shows=r"smollm2:latest +\w{12} +\d+ MB +100% CPU +\d+ +4 minutes from now")
    ollama("stop", "smollm2")
    ollama("ps", shows=r"^NAME.*\s*$")

    ollama("cp", "smollm2", "mine")
    ollama("list", shows="mine:latest")
    ollama("rm", "mine")
    ollama("list", shows=r"^NAME.*\s+smollm2.*\s*$")

    control = [ctl, "--url", f"http://127.0.0.1:{first.port}"]
    run(*control, "pull", "smollm2", "--on", "second", port=0, key=key)
    models = run(*control, "models", port=0, key=key)
    assert re.search("smollm2.*first/ollama.*second/ollama", models), models
    ollama("run", "smollm2", "Name three colours.", shows="[a-z]{3}", port=second.ollama_port)


main()
