#!/usr/bin/env python3
"""Lets machines in a network of their own sleep, and has the mesh wake them.

    tests/sleep.py

You need root, Debian's packages iproute2 and iptables, and our programs in target/debug or in the folder $BIN. No machine really
sleeps: its processes are stopped, and go on when the packet for its network card arrives. Prints how often the packet came, and how long a
client waited after that for the first word.
"""

import contextlib
import json
import os
import re
import shutil
import signal
import socket
import sys
import tempfile
import time
from pathlib import Path

sys.dont_write_bytecode = True  # the next import would write a folder here
HERE = Path(__file__).resolve().parent
sys.path.insert(0, str(HERE / "first_minute"))
from machines import home_network

BIN = Path(os.environ.get("BIN") or HERE.parent / "target/debug")
HOOK = HERE.parent / "recipes/package/system-sleep"
NETWORK_HOOK = HERE.parent / "recipes/package/network-pre-down"
PATH = "/usr/local/bin:/usr/bin:/bin:/usr/sbin:/sbin"
ADDRESSES = {"shelf": "192.168.1.20", "desk": "192.168.1.30", "attic": "192.168.1.40"}
PATIENCE = 90  # seconds
WORDS = [f"word{number}" for number in range(1, 201)]
ROUNDS = 10
# As many requests as a program sends in an hour that looks every minute.
LOOKS = 60
LISTS = ["/v1/models", "/v1/audio/models?model=big", "/v1/audio/voices?model=big", "/api/tags", "/api/ps", "/v1/mesh/servers", "/v1/system/status", "/healthz", "/readyz", "/metrics", "/"]


def listen_as_network_card():
    """Prints a line for each packet that would wake this machine."""
    address = bytes.fromhex(Path("/sys/class/net/eth0/address").read_text().strip().replace(":", ""))
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as card:
        card.bind(("", 9))
        print("ready", flush=True)
        while True:
            if card.recv(1_500) == b"\xff" * 6 + address * 16:
                print("packet", flush=True)


# Stand-ins for two programs of systemd. Their answers are those of `src/login/loginctl.c` and `systemctl` in systemd/systemd.
LOGINCTL = """#!/bin/sh
case $* in *PreparingForSleep*) exec cat preparing ;; esac
echo "BlockInhibited=handle-power-key:handle-suspend-key
IdleHint=yes
IdleSinceHint=0"
"""
SYSTEMCTL = """#!/bin/sh
echo "$*" >>suspended
"""


class Home:
    def __init__(self, machines):
        self.machines, self.running, self.cards = machines, {name: [] for name in machines}, {}
        for machine in machines.values():
            for program in [BIN / "astromeshd", BIN / "astromeshctl", HOOK, NETWORK_HOOK]:
                shutil.copy2(program, machine.home)
            for name, text in {"loginctl": LOGINCTL, "systemctl": SYSTEMCTL, "loadavg": "0.01 0.01 0.01 1/99 1\n"}.items():
                (machine.home / name).write_text(text)
                (machine.home / name).chmod(0o755)
            machine.variables["PATH"] = f"{machine.home}:{PATH}"

    def type(self, name, line, expected):
        """Runs a command, and returns its window and the match. Fails if it does not print the pattern in time."""
        window = self.machines[name].type(line)
        found = window.wait_for(expected, time.monotonic() + PATIENCE)
        assert found, f"`{line}` does not print {expected!r}:\n{window.text}"
        return window, found

    def start(self, name, line, expected):
        """The same for a program that sleeps with its machine."""
        window, found = self.type(name, line, expected)
        self.running[name].append(window)
        return found

    def plug_in(self, name):
        self.cards[name], _ = self.type(name, f"{sys.executable} {HERE / 'sleep.py'} card", "ready")

    def packets(self, name):
        return self.cards[name].text.count("packet")

    def signal(self, name, number):
        for window in self.running[name]:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(window.process.pid, number)

    def fall_asleep(self, name):
        self.type(name, "./system-sleep pre; echo done", "done")
        self.signal(name, signal.SIGSTOP)

    def has_suspended(self, name):
        file = self.machines[name].home / "suspended"
        return file.exists() and "suspend" in file.read_text()

    def wake_up(self, name):
        self.signal(name, signal.SIGCONT)
        self.type(name, "./system-sleep post; echo done", "done")

    def ask(self, model):
        body = json.dumps({"model": model, "stream": True, "messages": [{"role": "user", "content": f"{len(WORDS)} words"}]})
        return self.machines["shelf"].type(f"curl -siN localhost:8000/v1/chat/completions -d '{body}'; echo; echo END")


def text_of(window):
    return "".join(re.findall(r'"content":\s?"(word\d+ )"', window.text)).split()


def see(window, pattern, seconds=PATIENCE):
    found = window.wait_for(pattern, time.monotonic() + seconds)
    assert found, f"`{window.line}` does not print {pattern!r}:\n{window.text[-2000:]}"


def until(what, holds, seconds=PATIENCE):
    deadline = time.monotonic() + seconds
    while not holds():
        assert time.monotonic() < deadline, f"never: {what}"
        time.sleep(0.02)


def close_laptop(home, name):
    """NetworkManager ends a connection by Wi-Fi before systemd runs its scripts."""
    home.type(name, "echo no >preparing; ./network-pre-down eth0 pre-down; echo done", "done")
    assert "about to sleep" not in home.running[name][-1].text.rpartition("is awake")[2], f"it only changes its network:\n{home.running[name][-1].text[-2000:]}"
    # The packets get lost, and the routes stay for the rest of this test.
    home.type(name, "echo yes >preparing; ./network-pre-down eth0 pre-down; iptables -A OUTPUT -o eth0 -j DROP && echo done", "done")
    home.fall_asleep(name)
    home.type("shelf", "until ./astromeshctl mesh status | grep '0 dead; 1 asleep'; do sleep 0.2; done", "1 asleep")
    home.type(name, "iptables -D OUTPUT -o eth0 -j DROP && echo done", "done")
    home.wake_up(name)
    home.type("shelf", "until ./astromeshctl mesh status | grep '3 alive' | grep -v asleep; do sleep 0.2; done", "3 alive")
    print("a machine whose network ended before it slept counted as asleep", flush=True)


def run(home):
    serve = f"{sys.executable} {HERE / 'lab/model_server.py'} --kind llama.cpp --pause 0.03 8080"
    code = home.start("shelf", "./astromeshd --invite", r"--join (\S+)\s")[1]
    for name, models in {"desk": "both big", "attic": "both"}.items():
        home.plug_in(name)
        home.start(name, f"{serve} {models}", "ready")
        # Other programs keep the processors of this machine busy.
        quiet = "mount --bind loadavg /proc/loadavg"
        sleeps = "ASTROMESH_SLEEP_AFTER=1m" if name == "desk" else ""
        home.start(name, f"{quiet}; {sleeps} ./astromeshd --join {code}", "Joined shelf")
    home.type("shelf", "until ./astromeshctl models | grep both | grep desk | grep attic; do sleep 0.2; done; echo done", "done")

    complete = 0
    for _ in range(ROUNDS):
        answer = home.ask("both")
        see(answer, r'"content":\s?"word10 ')
        busy = re.search(r"x-astromesh-inference-node: (\w+)", answer.text)[1]
        home.fall_asleep(busy)
        see(answer, "END")
        complete += text_of(answer) == WORDS
        home.wake_up(busy)
        home.type("shelf", "./astromeshctl mesh status --wait 3", "3 alive")
    print(f"{complete} of {ROUNDS} answers went on when their machine fell asleep", flush=True)
    assert complete == ROUNDS

    close_laptop(home, "attic")

    # One machine tries whether it can be woken. The other one is not used for a minute.
    # The command may be stopped before it has the node's answer. Its timeout then goes on, unlike on a machine that sleeps.
    trial = home.machines["attic"].type("./astromeshctl doctor --sleep --timeout 10m")
    home.running["attic"].append(trial)
    until("the machine falls asleep for a trial", lambda: home.has_suspended("attic"))
    home.signal("attic", signal.SIGSTOP)
    until("the unused machine falls asleep", lambda: home.has_suspended("desk"))
    home.fall_asleep("desk")
    until("the packet arrives", lambda: home.packets("attic"))
    home.wake_up("attic")
    see(trial, r"ok +sleep +this machine slept for \d+ s, and another one has woken it")
    print("a machine that nobody used fell asleep, and another one was woken in a trial", flush=True)

    home.type("shelf", "./astromeshctl mesh status", "2 nodes: 2 alive, 0 suspect, 0 dead; 1 asleep")
    # The machine that is always on starts again.
    shelf = home.running["shelf"].pop()
    os.killpg(shelf.process.pid, signal.SIGINT)
    until("the node ends", lambda: shelf.has_ended)
    home.start("shelf", "./astromeshd", "listens on")
    home.type("shelf", "./astromeshctl mesh status --wait 2", "1 asleep")
    home.type("shelf", "./astromeshctl models", r"big.*desk/\S+ \(asleep\)")
    paths = " ".join(f"localhost:8000{path}" for path in LISTS)
    show = """curl -s -o /dev/null localhost:8000/api/show -d '{"model": "big"}'"""
    home.type("shelf", f"for i in $(seq {LOOKS}); do curl -s {paths} >/dev/null; {show}; done; echo done", "done")
    print(f"{home.packets('desk')} packets after {LOOKS * (len(LISTS) + 1)} lists and health checks", flush=True)
    assert home.packets("desk") == 0

    time.sleep(30)  # Until then, a request may be one that its machine has just ended.
    answers = [home.ask("big") for _ in range(3)]
    until("the packet arrives", lambda: home.packets("desk"))
    awake = time.monotonic()
    home.wake_up("desk")
    see(answers[0], r'"content":\s?"word1 ')
    print(f"the first word came {time.monotonic() - awake:.2f} s after the machine was awake", flush=True)
    for answer in answers:
        see(answer, "END")
        assert text_of(answer) == WORDS, answer.text
    packets = home.packets("desk")
    print(f"{packets} packets for {len(answers)} requests, one from each of the two machines that were awake", flush=True)
    assert packets == 2

    # A failure can leave a machine asleep, and the network must then end all the same.
    home.fall_asleep("desk")


def main():
    if sys.argv[1:] == ["card"]:
        return listen_as_network_card()
    if os.geteuid() != 0 or not all(map(shutil.which, ["ip", "iptables"])):
        print("not run: this needs root and the programs ip and iptables")
        sys.exit(3)
    with tempfile.TemporaryDirectory(prefix="sleep-") as folder, home_network(ADDRESSES, Path(folder), PATH) as machines:
        try:
            run(Home(machines))
        except AssertionError as error:
            sys.exit(f"FAILED: {error}")


if __name__ == "__main__":
    main()
