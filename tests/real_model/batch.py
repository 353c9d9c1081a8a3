"""Has a real llama.cpp answer a table of 1,000 rows, through a node without any setting.

    unshare --map-root-user --net sh -c 'ip link set lo up && python tests/real_model/batch.py'

Needs the packages of tests/real_model.sh, the programs in target/debug, and a network of its own: the node finds the server at its
usual port.
"""

import csv
import io
import json
import pathlib
import subprocess
import sys
import time

from servers import ROOT, get, start, temporary_folder, wait_for

ROWS = 1_000
SERVER_PORT, NODE_PORT = 8080, 8000
PROGRAMS = ROOT / "target/debug"


def main() -> None:
    home = temporary_folder()
    # Answers of one token keep the test short.
    start([sys.executable, ROOT / "examples/local_models/server.py", str(SERVER_PORT), "chat", "1"], SERVER_PORT, "/health")
    start([PROGRAMS / "astromeshd"], NODE_PORT, "/readyz", HOME=home)
    wait_for("the node has found the server", lambda: "smollm2" in get(NODE_PORT, "/v1/models")[1])

    def batch(*words: str) -> str:
        command = [str(PROGRAMS / "astromeshctl"), "batch", *words]
        return subprocess.check_output(command, env={"HOME": home}, cwd=home, encoding="utf-8", timeout=900)

    table = [["Stück", "price"], *([str(row), "1,5"] for row in range(ROWS))]
    pathlib.Path(home, "shop.csv").write_text("".join(";".join(row) + "\n" for row in table), encoding="utf-8")
    begin = time.monotonic()
    output = batch("--model", "smollm2", "--prompt", "Count on from {Stück}", "shop.csv")
    seconds = time.monotonic() - begin
    rows = list(csv.reader(io.StringIO(output), delimiter=";"))
    assert [row[:-1] for row in rows] == table, "the table has changed"
    assert all(row[-1] for row in rows), "a row has no answer"

    [state] = json.loads(batch("--json"))["data"]
    assert state["request_counts"] == {"total": ROWS, "completed": ROWS, "failed": 0}, state
    answer = json.loads(batch(state["id"]).splitlines()[0])["response"]["body"]
    assert answer["object"] == "chat.completion", answer
    assert answer["choices"][0]["message"] == {"role": "assistant", "content": rows[1][-1]}, answer
    assert answer["usage"]["completion_tokens"] > 0, answer
    print(f"{ROWS} rows are answered after {seconds:.0f} s")


if __name__ == "__main__":
    main()
