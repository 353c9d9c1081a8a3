"""Virtual machines in a home network without internet, and terminal windows in which commands are typed.

A machine has its own addresses, loopback, processes, host name and home folder.
"""

import contextlib
import itertools
import os
import pty
import re
import signal
import subprocess
import sys
import termios
import threading
import time
from pathlib import Path

# The network is not connected with this machine, so it can have the addresses of a usual home network.
ROUTER = "192.168.1.1"
LAUNCHER = Path(__file__).resolve().parents[1] / "support/launch.sh"
NETWORKS = itertools.count()
ESCAPE_SEQUENCE = re.compile(r"\x1b(\[[0-9;?]*[A-Za-z]|\][^\x07\x1b]*(\x07|\x1b\\)|[()][A-Z0-9])")


def run(line):
    """Runs a command, and ends this program with its message if it fails."""
    result = subprocess.run(line.split(), capture_output=True, text=True)
    if result.returncode:
        sys.exit(f"{line}: {result.stderr.strip()}")


class Window:
    """A terminal window with one command line. Some programs print more to a terminal than to a file."""

    def __init__(self, line, shell):
        self.line, self.text = line, ""
        self.has_ended = False
        self.changed = threading.Condition()
        terminal, program_side = pty.openpty()
        termios.tcsetwinsize(program_side, (50, 200))
        streams = dict.fromkeys(["stdin", "stdout", "stderr"], program_side)
        self.process = subprocess.Popen([*shell, line], start_new_session=True, **streams)
        os.close(program_side)
        threading.Thread(target=self.read, args=[terminal], daemon=True).start()

    def read(self, terminal):
        output = b""
        # When the last program has closed the terminal, Linux reports an error.
        with contextlib.suppress(OSError):
            while chunk := os.read(terminal, 65536):
                output += chunk
                with self.changed:
                    self.text = ESCAPE_SEQUENCE.sub("", output.decode(errors="replace"))
                    self.changed.notify_all()
        os.close(terminal)
        with self.changed:
            self.has_ended = True
            self.changed.notify_all()

    def wait_for(self, pattern, deadline):
        """The first match in the output, or None if the command ends or the deadline passes before."""
        with self.changed:
            seconds = max(0, deadline - time.monotonic())
            self.changed.wait_for(lambda: self.has_ended or re.search(pattern, self.text), seconds)
            return re.search(pattern, self.text)

    def close(self):
        """Waits for the end of a command whose machine shuts down."""
        # When its child is stopped, `nsenter` stops itself, possibly only after both have been continued. It then does not
        # collect the killed child, and the machine cannot end.
        while self.process.poll() is None:
            self.process.send_signal(signal.SIGCONT)
            time.sleep(0.01)


class Machine:
    def __init__(self, name, namespace, home, path):
        self.home = home
        self.variables = {"HOME": home, "PATH": path, "TERM": "xterm", "LANG": "C.UTF-8"}
        self.windows = []
        home.mkdir()
        (home / ".resolv.conf").write_text(f"nameserver {ROUTER}\n")
        # The first process ends when its input does: in `shut_down`, or when this program is killed. Then the system kills all
        # other processes of the machine.
        setup = f"hostname {name} && mount --bind {home}/.resolv.conf /etc/resolv.conf && echo ready && exec cat"
        unshare = ["unshare", "--mount", "--uts", "--pid", "--fork", "--kill-child", "--mount-proc"]
        self.first = subprocess.Popen(
            ["ip", "netns", "exec", namespace, LAUNCHER, "--script", *unshare, "sh", "-c", setup],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            start_new_session=True,
        )

    def wait_until_started(self):
        line = self.first.stdout.readline().strip()
        if line != "ready":
            sys.exit(f"cannot start a virtual machine: {line}")

    def type(self, line):
        """Runs a command line in a new window, in the home folder and with no variables of this program."""
        pid = self.first.pid
        enter = ["nsenter", f"--target={pid}", "--mount", "--uts", "--net", f"--pid=/proc/{pid}/ns/pid_for_children"]
        variables = [f"{name}={value}" for name, value in self.variables.items()]
        self.windows.append(Window(line, [*enter, "env", "-i", f"--chdir={self.home}", *variables, "sh", "-c"]))
        return self.windows[-1]

    def shut_down(self):
        self.first.stdin.close()
        for window in self.windows:
            window.close()
        self.first.wait()


@contextlib.contextmanager
def home_network(addresses, folder, path):
    """Starts a machine for each name and address. They are removed at the end, with all their processes."""
    prefix = f"first-minute-{os.getpid()}-{next(NETWORKS)}"
    router = f"{prefix}-router"
    with contextlib.ExitStack() as at_end:

        def add_namespace(name):
            run(f"ip netns add {name}")
            at_end.callback(run, f"ip netns delete {name}")

        add_namespace(router)
        run(f"ip -n {router} link add home type bridge")
        run(f"ip -n {router} address add {ROUTER}/24 dev home")
        run(f"ip -n {router} link set home up")
        machines = {}
        for name, address in addresses.items():
            namespace = f"{prefix}-{name}"
            add_namespace(namespace)
            run(f"ip -n {router} link add {name} type veth peer name eth0 netns {namespace}")
            run(f"ip -n {router} link set {name} master home up")
            run(f"ip -n {namespace} address add {address}/24 dev eth0")
            run(f"ip -n {namespace} link set lo up")
            run(f"ip -n {namespace} link set eth0 up")
            # Programs learn their own address from this route. It leads to no other network.
            run(f"ip -n {namespace} route add default via {ROUTER}")
            machines[name] = Machine(name, namespace, folder / name, path)
            at_end.callback(machines[name].shut_down)
            machines[name].wait_until_started()
        yield machines
