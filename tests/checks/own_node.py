#!/usr/bin/env python3
"""Runs a command beside real-looking nodes, and fails if it has read or changed one of their files, or has called their mesh.

    tests/checks/own_node.py cargo test --workspace

One node is in the home folder, one in the folder of the service, and one in /etc/astromesh. They exist only in a mount namespace, so a real
node of this machine is not touched. Exit code 3: this needs root. Otherwise it is that of the command, or 1 if it has found the nodes.
"""

import os
import pwd
import socket
import subprocess
import sys
from pathlib import Path

SETTINGS = Path("/etc/astromesh")
FOLDERS = [Path(pwd.getpwuid(0).pw_dir, ".astromesh"), Path("/var/lib/astromesh"), SETTINGS]
KEY = Path(__file__).resolve().parents[1] / "released/0.1.2/home/.astromesh/mesh.key"


def plant(folder, seed_port):
    """Covers the folder with that of a stopped node. The file system notes each read."""
    subprocess.run(["mount", "-t", "tmpfs", "-o", "mode=700,strictatime", "none", folder], check=True)
    (folder / "mesh.key").write_text(KEY.read_text())
    (folder / "mesh.key").chmod(0o600)
    (folder / "runtime.yaml").write_text(
        "apiVersion: astromesh/v1\nkind: RuntimeConfig\nspec:\n"
        f"  api: {{host: 127.0.0.1, key_file: {folder}/mesh.key}}\n"
        f"  mesh: {{enabled: true, seeds: ['127.0.0.1:{seed_port}']}}\n"
    )
    node = folder / f"node-{socket.gethostname()}"
    node.mkdir()
    (node / "sessions.jsonl").write_text("")


def times():
    """When each file was last read and changed. A new or deleted file changes its folder, which the launcher may list."""
    found = {}
    for path in [*FOLDERS, *(path for folder in FOLDERS for path in folder.rglob("*"))]:
        status = path.stat()
        found[path] = (status.st_ctime_ns, status.st_atime_ns if path.is_file() else None)
    return found


def run_beside_nodes(command):
    with socket.create_server(("127.0.0.1", 0)) as seed:
        for folder in FOLDERS:
            plant(folder, seed.getsockname()[1])
        before = times()
        code = subprocess.run(command, check=False).returncode
        after = times()
        faults = [f"used {path}" for path in sorted({*before, *after}) if before.get(path) != after.get(path)]
        seed.setblocking(False)
        try:
            seed.accept()[0].close()
            faults.append("called the seed")
        except BlockingIOError:
            pass
    for fault in faults:
        print(f"a test has {fault} of a real node: start its programs with tests/support/launch.sh or lab::program", file=sys.stderr)
    return 1 if faults else code


def main(arguments):
    if arguments[:1] == ["--inside"]:
        return run_beside_nodes(arguments[1:])
    if os.geteuid() != 0 or subprocess.run(["unshare", "--mount", "true"], check=False).returncode != 0:
        print("this needs root, for a mount namespace", file=sys.stderr)
        return 3
    had_settings = SETTINGS.exists()
    for folder in FOLDERS:
        folder.mkdir(exist_ok=True)
    try:
        return subprocess.run(["unshare", "--mount", sys.executable, __file__, "--inside", *arguments], check=False).returncode
    finally:
        # The test of the package takes this folder for an installation. The others stay, because their removal would also end the mounts
        # of scripts that run meanwhile.
        if not had_settings and not any(SETTINGS.iterdir()):
            SETTINGS.rmdir()


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
