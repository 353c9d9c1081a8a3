#!/usr/bin/env -S python3 -B
"""Measures what each feature costs, with a small and with a large input, and prints a Markdown table.

It needs Linux with unshare, ip and haproxy, and Python 3.11. The exit code is 1 if an action has failed or has given a wrong result, and 3 if
this machine does not allow namespaces. benches/README.md explains the table.
"""

import argparse
import shutil
import subprocess
import sys
import tempfile
import time
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[1] / "scheduling"))
from processes import ISOLATED, can_isolate
from scene import SCENES, Result
from table import table

ROUNDS = 3
SCENE_TIMEOUT_SECONDS = 900


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    add = parser.add_argument
    add("--programs", metavar="FOLDER", type=Path, default="target/release", help="has the astromeshd and astromeshctl to measure (%(default)s)")
    add("--features", nargs="+", choices=list(SCENES), default=list(SCENES), help="(all)")
    add("--quick", action="store_true", help="only the small inputs, in one round; the figures mean little")
    options = parser.parse_args()
    for program in ("astromeshd", "astromeshctl"):
        if not shutil.which(options.programs.resolve() / program):
            parser.error(f"{options.programs} has no {program}: run `cargo build --release --bins`, or name another folder with --programs")
    if not shutil.which("haproxy"):
        parser.error("cannot find the program haproxy: install it, and put it on the PATH")
    return options


def run(name: str, size: str, programs: Path, rounds: int) -> list[Result]:
    """Runs a scene in a temporary folder, which is kept if the scene fails."""
    folder, start = tempfile.mkdtemp(prefix="features-"), time.monotonic()
    command = [*ISOLATED, sys.executable, "-B", str(Path(__file__).resolve().with_name("scene.py")), name, size, str(programs), str(rounds)]
    try:
        output = subprocess.check_output(command, cwd=folder, text=True, timeout=SCENE_TIMEOUT_SECONDS)
    except subprocess.SubprocessError:
        sys.exit(f"{name}, {size}: the scene failed; the logs are in {folder}")
    shutil.rmtree(folder)
    print(f"{name}, {size}: {time.monotonic() - start:.0f} s", file=sys.stderr)
    return [Result.parse(line) for line in output.splitlines()]


def main() -> int:
    options = parse_options()
    if not can_isolate():
        return 3
    sizes, rounds = (["small"], 1) if options.quick else (["small", "large"], ROUNDS)
    scenes = [name for name in SCENES if name in options.features]
    print(table([result for name in scenes for size in sizes for result in run(name, size, options.programs.resolve(), rounds)]))
    return 0


if __name__ == "__main__":
    sys.exit(main())
