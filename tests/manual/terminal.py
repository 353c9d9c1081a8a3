"""A shell whose commands write to a terminal, because the programs print other text into a pipe."""

import os
import re
import select
import subprocess
import termios
import time

COLUMNS = 110
# Seconds for one command. Only a command that hangs reaches it.
TIMEOUT = 300

# Each command has a terminal of its own, so that a job in the background cannot write into a later output.
SHELL = """
while IFS= read -r -d '' _terminal && IFS= read -r -d '' _command; do
    eval "$_command" <"$_terminal" &>"$_terminal"
    echo $?
done
"""


class Terminal:
    """Its processes end with the namespace of the page."""

    def __init__(self, variables, prefix=()):
        """`prefix` is a command that starts the shell on another machine."""
        self.home = variables["HOME"]
        variables = {"LANG": "C.UTF-8", "NO_COLOR": "1", "TZ": "UTC", **variables}
        pipe = subprocess.PIPE
        command = [*prefix, "bash", "-c", SHELL]
        self.shell = subprocess.Popen(command, env=variables, stdin=pipe, stdout=pipe, stderr=subprocess.DEVNULL, bufsize=0)

    def run(self, command, until=None):
        """Returns the exit code and the output. With `until`, the command goes on running after it has printed that text."""
        screen, device = os.openpty()
        termios.tcsetwinsize(device, (50, COLUMNS))
        self.shell.stdin.write(f"{os.ttyname(device)}\0{command}{' &' if until else ''}\0".encode())
        deadline = time.monotonic() + TIMEOUT
        status, output = None, b""
        while True:
            is_done = status is not None and (until or "").encode() in output
            ready, _, _ = select.select([screen, self.shell.stdout], [], [], 0.1 if is_done else 1)
            if screen in ready:
                output += os.read(screen, 65536)
            elif ready:
                status = int(self.shell.stdout.readline())
            elif is_done:
                return status, as_displayed(output.decode()).replace(self.home, "/home/<user>")
            if time.monotonic() > deadline:
                raise TimeoutError(f"{command} has not ended within {TIMEOUT} s:\n{output.decode()}")


def as_displayed(output):
    """Returns the lines that stay on the screen."""
    output = re.sub(r"\x1b\]8;;.*?\x1b\\|\x1b\[[0-9;?]*[A-Za-z]", "", output)
    # bash reports a killed job during whichever command comes next.
    output = re.sub(r"(?m)^bash: line \d+: +\d+ Killed .*\n", "", output)
    text = "\n".join(line.rstrip("\r").rpartition("\r")[2].rstrip() for line in output.split("\n")).strip("\n")
    return text + "\n" if text else ""
