"""The machines of the journey. Each has its own network, host name and home folder, and keeps them through restarts of its node."""

import os
import re
import subprocess
import time
from pathlib import Path

from pages import ROOT
from terminal import Terminal

# Seconds for a command or a condition. Only a failure reaches it.
TIMEOUT = 120
# The address of the test itself in the network of the machines.
ROUTER = "192.168.1.1"


class Failure(Exception):
    """The installation does not do what the pages promise."""


def expect(pattern, text):
    found = re.search(pattern, text, re.MULTILINE)
    if not found:
        raise Failure(f"expected {pattern!r} in:\n{text}")
    return found


def eventually(attempt):
    deadline = time.monotonic() + TIMEOUT
    while True:
        try:
            return attempt()
        except Failure:
            if time.monotonic() > deadline:
                raise
        time.sleep(0.3)


def run(command, prefix=(), variables=None):
    """Returns the standard output of a command that must succeed."""
    arguments = [*prefix, "bash", "-ec", command]
    done = subprocess.run(arguments, env=variables, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=TIMEOUT, check=False)
    if done.returncode != 0:
        raise Failure(f"exit code {done.returncode} of: {command}\n{done.stdout}{done.stderr}")
    return done.stdout


def stop(process):
    process.terminate()
    process.wait(TIMEOUT)


def create_network():
    run(f"ip link add lan type bridge; ip address add {ROUTER}/24 dev lan; ip link set lan up")


class Machine:
    """Its processes end with the namespace of the journey."""

    def __init__(self, name, address):
        self.name, self.address = name, address
        self.home = Path(name).resolve()
        self.log = self.home / "node.log"
        self.node = None
        # The home folder is also the clone. The README leaves its reader in this folder.
        self.folder = self.home / "target/debug"
        self.folder.mkdir(parents=True)
        for program in ["astromeshd", "astromeshctl", "examples"]:
            (self.folder / program).symlink_to(ROOT / "target/debug" / program)
        self.variables = {"HOME": str(self.home), "PATH": f"{self.folder}:{os.environ['PATH']}", "root": str(ROOT)}

        launcher = [ROOT / "tests/support/launch.sh", "--script"]
        holder = subprocess.Popen([*launcher, "unshare", "--net", "--uts", "sh", "-c", "echo; exec sleep infinity"], stdout=subprocess.PIPE)
        holder.stdout.readline()
        self.prefix = ["nsenter", f"--target={holder.pid}", "--net", "--uts", "--mount", "env", "-C", self.folder]
        run(f"ip link add {name} type veth peer name eth0 netns {holder.pid}; ip link set {name} master lan up")
        self.run(f"hostname {name}")
        self.run(f"ip link set lo up; ip address add {address}/24 dev eth0; ip link set eth0 up; ip route add default via {ROUTER}")

    def run(self, command):
        return run(command, self.prefix, self.variables)

    def wait_for(self, command, pattern=""):
        """Repeats a command that changes nothing, until it succeeds and its output matches."""
        return eventually(lambda: expect(pattern, self.run(command)))

    def terminal(self):
        return Terminal(self.variables, self.prefix)

    def start(self, command, log):
        with log.open("w") as file:
            arguments = [*self.prefix, "bash", "-c", f"exec {command}"]
            return subprocess.Popen(arguments, env=self.variables, stdin=subprocess.DEVNULL, stdout=file, stderr=file)

    def start_node(self, command="./astromeshd", until=""):
        self.node = self.start(command, self.log)
        return eventually(lambda: expect(until, self.log.read_text()))

    def start_server(self, kind, port, model):
        server = self.start(f'python3 "$root/tests/lab/model_server.py" --kind {kind} {port} {model}', self.home / f"{kind}.log")
        self.wait_for(f"curl -f http://127.0.0.1:{port}/v1/models")
        return server

    def settings(self):
        """Returns the file of the settings and the folder of the agents, as the node names them."""
        found = expect(r"^Settings +(/\S+); agents in\s+(/\S+)", self.run("astromeshctl status"))
        return Path(found[1]), Path(found[2])

    def add_settings(self, fragment):
        """Adds a fragment below `spec`, or below its first key if the file has that key."""
        file, _ = self.settings()
        text = file.read_text()
        key, _, entries = fragment.partition("\n")
        if section := re.search(rf"^{key}\n(   .*\n)*", text, re.MULTILINE):
            file.write_text(text[: section.end()] + entries + text[section.end() :])
        else:
            file.write_text(text + fragment)
