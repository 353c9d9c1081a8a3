#!/usr/bin/env python3
"""Checks that each test, script and benchmark that names one of the programs starts it through tests/support/launch.sh.

This reads the source, so it also covers the scripts that seldom run. tests/checks/own_node.py shows what a run really touches.
"""

import re
import subprocess
import sys
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
PROGRAM = re.compile(r"astromeshd|astromeshctl")
LAUNCHER = re.compile(r"launch\.sh|isolated\.sh")

# Scripts whose programs run below the launcher in another file, by the beginning of their paths, with that file.
LAUNCHED_BY = {
    "benches/features/": "benches/scheduling/processes.py",
    "benches/scheduling/": "benches/scheduling/processes.py",
    "tests/first_minute/": "tests/first_minute/machines.py",
    "tests/history/": "tests/history/run",
    "tests/manual/concept_scenes.sh": "tests/manual/run",
    "tests/manual/journey.py": "tests/manual/machine.py",
    "tests/manual/reader.py": "tests/manual/run",
    "tests/manual/scenes.sh": "tests/manual/run",
    "tests/openapi/": "tests/openapi/run",
    "tests/real_model/context_windows.py": "tests/real_model/run",
    "tests/real_model/differential.py": "tests/real_model/run",
    "tests/real_model/names.py": "tests/real_model/run",
    "tests/real_model/ollama_program.py": "tests/real_model/run",
    "tests/sleep/run": "tests/first_minute/machines.py",
}
# These run the programs only in containers.
IN_CONTAINERS = (
    "tests/containers/suite/",
    "tests/kubernetes/checks.sh",
    "tests/kubernetes/cluster.sh",
    "tests/kubernetes/helpers.sh",
    "tests/kubernetes/run",
    "tests/packaging/journey.sh",
    "tests/packaging/machine.sh",
    "tests/packaging/systemd.sh",
)
# These only name the programs.
WITHOUT_PROGRAMS = ("tests/checks/busy.sh", "tests/checks/health_rules.py", "tests/checks/ignored.sh")


def tracked(*patterns):
    names = subprocess.check_output(["git", "ls-files", "--", *patterns, ":!tests/released", ":!*.md"], cwd=ROOT, text=True)
    return {name: (ROOT / name).read_text(errors="replace") for name in names.splitlines()}


def rust_faults():
    for name, text in tracked("*.rs").items():
        for found in re.finditer(r'(lab::program\(\s*)?env!\("CARGO_BIN_EXE_astromesh', text):
            if not found[1]:
                yield f"{name}: start the program with lab::program"
        # Benchmarks get the path of the daemon as an argument.
        if re.search(r'Command::new\([^\n]*\n[^\n]*"--config"', text) and "runtime.yaml" in text:
            yield f"{name}: start the daemon with lab::program"


def script_faults():
    scripts = tracked("tests", "benches", "recipes/build.sh", ":!*.rs")
    for name, text in scripts.items():
        if not PROGRAM.search(text) or name.startswith(IN_CONTAINERS + WITHOUT_PROGRAMS):
            continue
        launching = next((other for prefix, other in LAUNCHED_BY.items() if name.startswith(prefix)), name)
        if not LAUNCHER.search(scripts[launching]):
            yield f"{name}: start its programs with tests/support/launch.sh or isolated.sh, or say in {Path(__file__).name} what does"


if __name__ == "__main__":
    sys.exit("\n".join([*rust_faults(), *script_faults()]) or None)
