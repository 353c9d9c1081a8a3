#!/usr/bin/env -S python3 -B
"""Compares how Maia, HAProxy and SMG schedule model requests through several gateways, and prints Markdown tables.

It needs Linux with unshare and ip, and Python 3.11. The exit code is 1 if a trial could not run, or if a request through Maia failed or
ran twice, and 3 if this machine does not allow namespaces. README.md beside it describes the workloads.
"""

import argparse
import json
import os
import re
import shutil
import subprocess
import sys
import tempfile
from concurrent.futures import ThreadPoolExecutor
from dataclasses import asdict
from pathlib import Path

from balancers import SETTINGS
from picture import draw
from processes import ISOLATED, can_isolate
from report import MAIA, Results, report
from trial import Result, Trial
from workloads import REAL_MODEL, WORKLOADS

TRIAL_TIMEOUT_SECONDS = 900


def positive(text: str) -> int:
    if int(text) < 1:
        raise argparse.ArgumentTypeError(f"{text} is less than 1")
    return int(text)


def parse_options() -> argparse.Namespace:
    mocked = [name for name in WORKLOADS if name != REAL_MODEL]
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    add = parser.add_argument
    add("--program", default="target/release/astromeshd", help="the astromeshd to measure (%(default)s)")
    add("--other", metavar="PROGRAM", help="another build of astromeshd, which is measured in the same run")
    add("--products", nargs="+", choices=list(SETTINGS), default=list(SETTINGS), help="haproxy and smg must be on the PATH (all)")
    add("--settings", nargs="+", choices=[name for names in SETTINGS.values() for name in names], help="only these settings of the peers (all)")
    add("--workloads", nargs="+", choices=mocked, default=mocked, help="(all)")
    add("--trace", metavar="FILE", default="", help="requests in the format of Mooncake; without them, the workloads that replay them are left out")
    add("--trace-seconds", type=positive, default=1200, help="how much of the trace is sent (%(default)s)")
    add("--speed", type=positive, default=8, help="how many times as fast as the real time the workloads with GPUs run (%(default)s)")
    add("--model", metavar="GGUF", help="in place of the workloads with mocks, run llama-server from the PATH with this model")
    add("--gateways", nargs="+", type=positive, default=[1, 4, 8], help="numbers of gateways (1 4 8)")
    add("--seeds", nargs="+", type=int, default=[1], help="each figure is the mean of a trial with each seed (1)")
    add("--seconds", type=positive, default=20, help="how long the clients of mocks send requests (%(default)s)")
    add("--jobs", type=positive, help="trials at once (2 for each core; 1 with --model)")
    add("--picture", metavar="SVG", type=Path, help="draw the results into this file")
    add("--json", metavar="FILE", type=Path, help="write all figures of each trial into this file")
    return parser.parse_args()


def find(program: str, remedy: str) -> str:
    return os.path.abspath(shutil.which(program) or sys.exit(f"cannot find the program {program}: {remedy}"))


def plan(options: argparse.Namespace) -> list[Trial]:
    programs = {
        MAIA: (options.program, "run `cargo build --release --bins`, or name it with --program"),
        "HAProxy": ("haproxy", "install it, or leave it out with --products"),
        "SMG": ("smg", "run `pip install smg`, or leave it out with --products"),
    }
    contenders = [(product, product, find(*programs[product])) for product in options.products]
    if options.other:
        contenders.insert(1, ("other Maia", MAIA, find(options.other, "correct --other")))
    llama = ("", "")
    if options.model:
        if not os.path.isfile(options.model):
            sys.exit(f"cannot find the model {options.model}: name a GGUF file with --model")
        llama = (find("llama-server", "install llama.cpp"), os.path.abspath(options.model))
    workloads = [REAL_MODEL] if options.model else options.workloads
    replays = [name for name in workloads if WORKLOADS[name].needs_trace]
    if replays and not options.trace:
        workloads = [name for name in workloads if name not in replays]
        print(f"left out: {', '.join(replays)}; name a file with --trace (see benches/scheduling/README.md)", file=sys.stderr)
    if options.trace and not os.path.isfile(options.trace):
        sys.exit(f"cannot find the trace {options.trace}: name a file with --trace")
    if not workloads:
        sys.exit("no workload is left to run")
    timings = dict.fromkeys(workloads, (options.seconds, "", 1))
    for name in workloads:
        if WORKLOADS[name].needs_trace:
            timings[name] = (options.trace_seconds, os.path.abspath(options.trace), options.speed)
        elif WORKLOADS[name].is_accelerated:
            timings[name] = (options.seconds * options.speed, "", options.speed)
    # The contenders take turns, so that a busy period of the machine affects all of them.
    return [
        Trial(label, product, setting, program, workload, gateways, seed, *timings[workload], *llama)
        for workload in workloads
        for gateways in options.gateways
        for seed in options.seeds
        for label, product, program in contenders
        for setting in SETTINGS[product]
        if product == MAIA or not options.settings or setting in options.settings
    ]


def run(trial: Trial) -> Result | None:
    """Runs a trial in a temporary folder, which is kept if something went wrong."""
    folder = tempfile.mkdtemp(prefix="scheduling-")
    title = f"{trial.label}, {trial.setting}; {trial.workload}; {trial.gateways} gateways; seed {trial.seed}"
    command = [*ISOLATED, sys.executable, "-B", str(Path(__file__).resolve().with_name("trial.py")), json.dumps(asdict(trial))]
    try:
        output = subprocess.run(command, cwd=folder, stdout=subprocess.PIPE, check=True, timeout=TRIAL_TIMEOUT_SECONDS + 4 * trial.seconds / trial.speed)
    except subprocess.SubprocessError:
        print(f"{title}: the trial failed; the logs are in {folder}", file=sys.stderr)
        return None
    result = Result(**json.loads(output.stdout))
    print(f"{title}: {', '.join(f'{key} {value:.1f}' for key, value in result.figures.items())}", file=sys.stderr)
    if result.errors:
        print(f"{title}: {len(result.errors)} errors, such as {result.errors[0]}; the logs are in {folder}", file=sys.stderr)
    else:
        shutil.rmtree(folder)
    return result


def heading(options: argparse.Namespace) -> str:
    processor = re.search(r"model name\s*: (.*)", Path("/proc/cpuinfo").read_text())
    machine = f"{len(os.sched_getaffinity(0))} cores of {processor[1] if processor else 'an unknown processor'}"
    return f"Seeds: {', '.join(map(str, options.seeds))}. Measured on {machine}, with a load average of {os.getloadavg()[1]:.1f}."


def main() -> int:
    options = parse_options()
    trials = plan(options)
    if not can_isolate():
        return 3
    pool = ThreadPoolExecutor(options.jobs or (1 if options.model else 2 * len(os.sched_getaffinity(0))))
    try:
        done = [(trial, result) for trial, result in zip(trials, pool.map(run, trials), strict=True) if result]
    finally:
        pool.shutdown(cancel_futures=True)
    if options.json:
        options.json.write_text("".join(json.dumps({"trial": asdict(trial), "result": asdict(result)}) + "\n" for trial, result in done))
    if len(done) < len(trials):
        return 1
    results = Results(done)
    print(f"{heading(options)}\n\n{report(results)}")
    if options.picture:
        options.picture.write_text(draw(results))
    return int(any(result.errors for trial, result in done if trial.label == MAIA))


if __name__ == "__main__":
    sys.exit(main())
