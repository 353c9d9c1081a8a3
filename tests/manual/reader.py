"""Follows a page as its reader does: saves its files, types its commands, and compares their outputs."""

import difflib
import os
import re
import time

from pages import ROOT, File, read_page
from varying import is_same

UPDATES = bool(os.environ.get("UPDATE_DOCS"))

# What these commands show spreads by gossip, so they are repeated until it has arrived. They change nothing.
READS = re.compile(r"astromeshctl (-- )?(mesh (status|nodes)|agents list|models|peers|usage|doctor|batch$)|/metrics")
# Seconds for that. An update does not know what to wait for, and takes what the command prints after some gossip rounds.
SETTLE_TIMEOUT = 10 if UPDATES else 120

# Commands that run until Ctrl-C, with the last text that they print before.
LAST_TEXTS = {
    "cargo run --example local_cluster": "Running until Ctrl-C.",
    "./astromeshd --invite": "Page: http://localhost:8000",
}


def type_command(terminal, command):
    """Returns the output of the command. A command that fails ends the test, so that no update puts its error into a page."""
    deadline = time.monotonic() + SETTLE_TIMEOUT
    while True:
        status, output = terminal.run(command.text, until=LAST_TEXTS.get(command.text))
        if status == 0 and is_same(command.output, output):
            return command.output
        if not READS.search(command.text) or time.monotonic() > deadline:
            break
        time.sleep(0.5)
    if status != 0:
        raise RuntimeError(f"exit code {status} of: {command.text}\n{output}")
    return output


def follow_page(name, terminal, folder):
    """Prints the outputs that differ from the page, and returns them by their commands."""
    changed = {}
    for step in read_page(ROOT / name):
        if isinstance(step, File):
            (folder / step.name).parent.mkdir(exist_ok=True)
            (folder / step.name).write_text(step.text)
        elif (output := type_command(terminal, step)) != step.output:
            changed[step] = output
            lines = difflib.unified_diff(step.output.splitlines(), output.splitlines(), "page", "program", lineterm="")
            print(f"{name}:{step.output_line}: $ {step.text}", *lines, sep="\n")
    return changed
