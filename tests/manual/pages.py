"""Reads the commands and the files of a page of the manual, and writes new outputs into it."""

import re
from dataclasses import dataclass
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
BLOCK = re.compile(r"^```(\w+)\n(.*?)^```$", re.MULTILINE | re.DOTALL)
# A command may continue after a backslash. Its output reaches to the next command.
COMMAND = re.compile(r"^\$ ((?:.*\\\n)*.*)\n((?:(?!\$ ).*\n)*)", re.MULTILINE)
FILE_NAME = re.compile(r"# ([\w./-]+\.(?:yaml|py))\n")


@dataclass(frozen=True)
class Command:
    text: str
    output: str = ""
    # The number of lines of the page before the output.
    output_line: int = 0


@dataclass(frozen=True)
class File:
    name: str
    text: str


def read_page(path):
    """Returns the commands and the files, in the order of the page."""
    page = path.read_text()
    steps = []
    for block in BLOCK.finditer(page):
        if block[1] == "console":
            for found in COMMAND.finditer(page, block.start(2), block.end(2)):
                steps.append(Command(found[1], found[2], page.count("\n", 0, found.start(2))))
        elif name := FILE_NAME.match(block[2]):
            steps.append(File(name[1], block[2]))
    return steps


def find_block(name, pattern):
    """Returns the only block of the page that matches the pattern."""
    return only_match(name, pattern, [block[2] for block in BLOCK.finditer((ROOT / name).read_text())])


def find_command(name, pattern):
    """Returns the only command of the page that matches the pattern, without its comment."""
    commands = [step.text for step in read_page(ROOT / name) if isinstance(step, Command)]
    for block in BLOCK.finditer((ROOT / name).read_text()):
        if block[1] == "sh":
            commands += [line.partition(" # ")[0].strip() for line in block[2].splitlines()]
    return only_match(name, pattern, commands)


def only_match(name, pattern, texts):
    found = [text for text in texts if re.search(pattern, text)]
    if len(found) != 1:
        raise LookupError(f"{name} has {len(found)} places that match {pattern!r}, instead of one")
    return found[0]


def write_outputs(path, outputs):
    """Replaces the output of each command that is a key of `outputs`."""
    lines = path.read_text().splitlines(keepends=True)
    for command in sorted(outputs, key=lambda command: -command.output_line):
        lines[command.output_line : command.output_line + command.output.count("\n")] = [outputs[command]]
    path.write_text("".join(lines))
