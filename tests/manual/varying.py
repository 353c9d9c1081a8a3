"""What may differ between two runs of a command. Everything else in an output must be as the manual shows it."""

import re

PLACEHOLDERS = [
    # Ids, join codes and the ports that the system chooses.
    (r"\b[0-9a-f]{8}-[0-9a-f-]{27}\b|(?<![0-9a-z])[0-9a-f]{8,32}(?![0-9a-z])", "ID"),
    (r"\b[0-9A-Z]{4}-U[0-9A-Z]{3}-[0-9A-Z-]{5,}", "CODE"),
    (r":[3-6]\d{4}\b", ":PORT"),
    # Times, and the load of the machine.
    (r"\d{4}-\d\d-\d\d([T ][\d:.]+Z?)?|\b\d\d:\d\d(:\d\d)?\b|(?<=^date: ).*", "DATE"),
    (r"(\b\d+(\.\d+)? ?(µs|ms|s|m|h)\b ?)+|(?<=-ms: )[\d.]+", "TIME "),
    (r"\b\d+(\.\d+)? ?%", "SHARE"),
    # The progress of a batch.
    (r"^\d+ of \d+ answered.*\n", ""),
    # The leader has the greatest of some random ids.
    (r"(?<=^Leader) +\S+", " NODE"),
    (r"(?<=have elected )\S+|(?<=^The example restarts )\S+", "NODE"),
    (r"^[*>]+ |, > this node", ""),
    # Of two equal nodes, either one may get a request.
    (r'(?<="node":")worker-\d|(?<=answered by )worker-\d|^(worker-\d|desk|mini)(?= ran it)', "NODE"),
    (r"worker-\d(?= +healthy +\d+$| was chosen| busy)", "NODE"),
    (r"(?<=-node: )(desk|mini)|(?<=-routed-to: )(desk|mini|worker-\d)|(?<= on )(desk|mini)\b", "NODE"),
    (r"inference-\d(?=: |/ollama (broke off|went on))", "NODE"),
    (r"\b(desk|mini)(?=/ollama| +healthy +\d+$| was chosen|: it )|(?<= on )gpu-\d|gpu-\d(?=/vllm:|: it |: nothing cached)", "NODE"),
    # The speed of an answer.
    (r"\b[\d,.]+ a second", "SPEED"),
    # The widths of columns follow from all that.
    (r" +", " "),
    (r"^ | $", ""),
]


def is_same(shown, printed):
    """A line of the page that has only `…` stands for any lines."""
    parts = re.split(r"(?m)^…\n", without_varying_parts(shown))
    return re.fullmatch(r"(?:.*\n)*".join(map(re.escape, parts)), without_varying_parts(printed)) is not None


def without_varying_parts(output):
    for pattern, placeholder in PLACEHOLDERS:
        output = re.sub(pattern, placeholder, output, flags=re.MULTILINE)
    return output
