#!/usr/bin/env python3
"""Makes the screenshots of the dashboard: a healthy mesh under load, the same with a dead node and a failing agent, and 200 nodes.

    cargo build && tests/dashboard/pictures.py [FOLDER]

writes each scene at the widths of a desktop and a phone to FOLDER. Without a folder, it writes them to target/pictures, and copies those of the
manual to docs/images. It needs chromium, and takes twelve minutes, because the charts show ten. LOAD_SECONDS=30 makes it quicker.

The nodes of the small mesh are real, with stand-ins for their agents and models. Of the large mesh, only the node that shows the page is real.
"""

import os
import shutil
import sys
import threading
import time
from contextlib import closing
from pathlib import Path

from scenes import invented_members
from scenes.browser import DESKTOP, PHONE, Browser
from scenes.invented_members import Member
from scenes.nodes import Mesh, StandIn, request, send_requests, wait_until

ROOT = Path(__file__).resolve().parents[2]
LOAD_SECONDS = int(os.environ.get("LOAD_SECONDS", "560"))
MANY = int(os.environ.get("MANY", "200"))
FOR_THE_MANUAL = ["dashboard", "dashboard-phone", "dashboard-agent", "dashboard-200-nodes"]
AGENTS = ["billing", "coder", "research", "support"]
MODELS = ["llama3.3:70b", "qwen3:32b"]


def photograph(browser: Browser, url: str, file: Path, height: int = 1300, scheme: str = "light") -> None:
    browser.photograph(url, file.with_name(f"{file.name}.png"), DESKTOP, height, scheme)
    browser.photograph(url, file.with_name(f"{file.name}-phone.png"), PHONE, 1100, scheme)


def small_mesh(browser: Browser, stand_in: StandIn, folder: Path) -> None:
    stop = threading.Event()
    with closing(Mesh(stand_in)) as mesh:
        gateways = [mesh.start(f"gateway-{number}", "gateway") for number in (1, 2)]
        hosted = [["billing", "coder"], ["coder", "research"], ["research", "support"], ["coder", "support"]]
        for number, agents in enumerate(hosted, 1):
            mesh.start(f"worker-{number}", "worker", agents=agents)
        mesh.start("gpu-1", "inference", models=MODELS)
        mesh.start("gpu-2", "inference", models=MODELS[1:])
        wait_until("all nodes are alive", lambda: mesh.count("alive") == len(mesh.urls))
        send_requests(gateways, AGENTS * 2 + ["coder"] * 2, MODELS + MODELS[1:] * 3, stop)
        time.sleep(LOAD_SECONDS)
        photograph(browser, gateways[0], folder / "dashboard-healthy")

        mesh.processes["worker-4"].kill()
        stand_in.broken.add("billing")
        wait_until("a node is dead", lambda: mesh.count("dead") == 1)
        time.sleep(5)  # Otherwise the page says "dead for 0s".
        photograph(browser, gateways[0], folder / "dashboard")
        photograph(browser, gateways[0] + "/?agent=billing", folder / "dashboard-agent")
        photograph(browser, gateways[0] + "/?node=worker-1", folder / "dashboard-node")
        photograph(browser, gateways[0], folder / "dashboard-dark", height=2000, scheme="dark")
        stop.set()


def large_mesh(browser: Browser, stand_in: StandIn, folder: Path) -> None:
    with closing(Mesh(stand_in)) as mesh:
        gateway = mesh.start("gateway-1", "gateway")
        version = request(gateway + "/healthz")["version"]
        members = [Member(f"gateway-{number}", "gateway", [], [], version) for number in (2, 3)]
        members += [Member(f"gpu-{number + 1}", "inference", [], [MODELS[number % 2]], version) for number in range(MANY // 4)]
        numbers = range(MANY - 1 - len(members))
        workers = [Member(f"worker-{number + 1}", "worker", [AGENTS[number % 4], AGENTS[(number + 1) % 4]], [], version) for number in numbers]
        workers[0].failing_agent = "billing"
        invented_members.start(members + workers, gateway)
        wait_until("all nodes are alive", lambda: mesh.count("alive") == MANY)
        workers[len(workers) // 2].is_dead = members[-1].is_dead = True
        wait_until("two nodes are dead", lambda: mesh.count("dead") == 2)
        photograph(browser, gateway, folder / "dashboard-200-nodes")
        photograph(browser, gateway + "/?view=nodes", folder / "dashboard-nodes", height=900)


def main() -> None:
    folder = Path(sys.argv[1] if len(sys.argv) > 1 else ROOT / "target/pictures").resolve()
    folder.mkdir(parents=True, exist_ok=True)
    stand_in = StandIn()
    with closing(Browser()) as browser:
        small_mesh(browser, stand_in, folder)
        large_mesh(browser, stand_in, folder)
    if len(sys.argv) == 1:
        for name in FOR_THE_MANUAL:
            shutil.copy(folder / f"{name}.png", ROOT / "docs/images")


if __name__ == "__main__":
    main()
