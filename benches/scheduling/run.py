#!/usr/bin/env -S python3 -B
"""Compares how Maia, HAProxy, SMG and vllm-router schedule model requests through several gateways, and prints Markdown tables.

It needs Linux with unshare and ip, and Python 3.11. The exit code is 1 if a trial could not run, or if a request through Maia failed or
ran twice, and 3 if this machine does not allow namespaces. benches/README.md describes the workloads.
"""

import argparse
import importlib.util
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

from balancers import KV_AWARE, SETTINGS
from kv_events import PACKAGES
from processes import ISOLATED, can_isolate
from real_servers import OLLAMA, compile_pace
from report import MAIA, Results, report
from trial import Result, Trial
from workloads import WORKLOADS

TRIAL_TIMEOUT_SECONDS = 900

# Nodes measure servers by the real clock, and ignore very short times. A quicker run would hide a slow server from them.
MAX_SPEED_WITH_SLOW_MACHINE = 4


def positive(text: str) -> int:
    if int(text) < 1:
        raise argparse.ArgumentTypeError(f"{text} is less than 1")
    return int(text)


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    add = parser.add_argument
    add("--program", default="target/release/astromeshd", help="the astromeshd to measure (%(default)s)")
    add("--other", metavar="PROGRAM", help="another build of astromeshd, which is measured in the same run")
    add("--products", nargs="+", choices=list(SETTINGS), default=list(SETTINGS), help="the peers must be on the PATH (all)")
    add("--settings", nargs="+", choices=[name for names in SETTINGS.values() for name in names], help="only these settings of the peers (all)")
    add("--workloads", nargs="+", choices=list(WORKLOADS), help="(all with mocks, or with --model all with real servers)")
    add("--trace", metavar="FILE", default="", help="requests in the format of Mooncake; without them, the workloads that replay them are left out")
    add("--trace-seconds", type=positive, default=1200, help="how much of the trace is sent (%(default)s)")
    add("--speed", type=positive, default=4, help="how many times as fast as the real time the workloads with GPUs run (%(default)s)")
    add("--model", metavar="GGUF", help="the file of tiny_model.py, for the workloads with ollama and llama-server from the PATH")
    add("--conversations", type=positive, default=16, help="how many conversations the clients of real servers have (%(default)s)")
    add("--gateways", nargs="+", type=positive, default=[1, 4, 8], help="numbers of gateways (1 4 8)")
    add("--seeds", nargs="+", type=int, default=[1], help="each figure is the mean of a trial with each seed (1)")
    add("--seconds", type=positive, default=20, help="how long the clients of mocks send requests (%(default)s)")
    add("--jobs", type=positive, help="trials at once (2 for each core)")
    add("--json", metavar="FILE", type=Path, help="write all figures of each trial into this file")
    return parser.parse_args()


def find(program: str, remedy: str) -> str:
    return os.path.abspath(shutil.which(program) or sys.exit(f"cannot find the program {program}: {remedy}"))


def plan(options: argparse.Namespace, pace_folder: str) -> list[Trial]:
    programs = {
        MAIA: (options.program, "run `cargo build --release --bins`, or name it with --program"),
        "HAProxy": ("haproxy", "install it, or leave it out with --products"),
        "SMG": ("smg", "run `pip install smg`, or leave it out with --products"),
        "vllm-router": ("vllm-router", "run `pip install vllm-router`, or leave it out with --products"),
    }
    contenders = [(product, product, find(*programs[product])) for product in options.products]
    if options.other:
        contenders.insert(1, ("other Maia", MAIA, find(options.other, "correct --other")))
    workloads = options.workloads or [name for name, it in WORKLOADS.items() if bool(it.real_server) == bool(options.model)]
    real_programs = {server.program for name in workloads if (server := WORKLOADS[name].real_server)}
    if real_programs:
        if not os.path.isfile(options.model or ""):
            sys.exit("real servers need a model: write one with benches/scheduling/tiny_model.py, and name it with --model")
        if OLLAMA in real_programs and "SMG" in options.products:
            sys.exit("SMG does not accept Ollama, which has no /health: leave it out with --products")
        if "vllm-router" in options.products:
            sys.exit("vllm-router needs routes of vLLM, which only the mocks have: leave it out with --products")
        for program in [*real_programs, "cc"]:
            find(program, "install it, or choose other workloads with --workloads")
        compile_pace(Path(pace_folder))
    real_options = (os.path.abspath(options.model or ""), pace_folder, options.conversations)
    replays = [name for name in workloads if WORKLOADS[name].needs_trace]
    if replays and not options.trace:
        workloads = [name for name in workloads if name not in replays]
        print(f"left out: {', '.join(replays)}; name a file with --trace (see benches/README.md)", file=sys.stderr)
    if options.trace and not os.path.isfile(options.trace):
        sys.exit(f"cannot find the trace {options.trace}: name a file with --trace")
    if not workloads:
        sys.exit("no workload is left to run")
    unequal = [name for name in workloads if WORKLOADS[name].has_slow_machine()]
    if unequal and options.speed > MAX_SPEED_WITH_SLOW_MACHINE:
        sys.exit(f"--speed {options.speed} is too quick for nodes to measure the servers of {unequal[0]}: use at most {MAX_SPEED_WITH_SLOW_MACHINE}")
    timings = dict.fromkeys(workloads, (options.seconds, "", 1))
    for name in workloads:
        if WORKLOADS[name].needs_trace:
            timings[name] = (options.trace_seconds, os.path.abspath(options.trace), options.speed)
        elif WORKLOADS[name].is_accelerated:
            timings[name] = (options.seconds * options.speed, "", options.speed)
    # The contenders take turns, so that a busy period of the machine affects all of them.
    return [
        Trial(label, product, setting, program, workload, gateways, seed, *timings[workload], *real_options)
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


def main(pace_folder: str) -> int:
    options = parse_options()
    trials = plan(options, pace_folder)
    if any(trial.setting == KV_AWARE for trial in trials) and not all(map(importlib.util.find_spec, PACKAGES)):
        sys.exit(f"the setting {KV_AWARE} needs packages: run `pip install {' '.join(PACKAGES.values())}`, or leave it out with --settings")
    if not can_isolate():
        return 3
    pool = ThreadPoolExecutor(options.jobs or 2 * len(os.sched_getaffinity(0)))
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
    return int(any(result.errors for trial, result in done if trial.label == MAIA))


if __name__ == "__main__":
    with tempfile.TemporaryDirectory(prefix="pace-") as temporary:
        sys.exit(main(temporary))
