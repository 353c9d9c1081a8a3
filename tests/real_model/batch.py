"""Has a real llama.cpp answer a table of 1,000 rows, through a node without any setting.

    tests/support/isolated.sh python tests/real_model/batch.py

Needs llama.cpp and the model of tests/real_model/install.sh, the programs in target/debug, and a network of its own: the node finds
the server at its usual port.
"""

import csv
import io
import json
import pathlib
import subprocess
import time
from typing import Any
from urllib.request import Request, urlopen

from servers import LLAMA_SERVER, ROOT, get, start, temporary_folder, wait_for

ROWS = 1_000
CHAT = "/v1/chat/completions"
SERVER_PORT, NODE_PORT = 8080, 8000
PROGRAMS = ROOT / "target/debug"


def errors_for_other_machine() -> list[str]:
    """The error codes of a batch that comes through a proxy."""

    def post(path: str, body: str, kind: str) -> Any:
        headers = {"Content-Type": kind, "X-Forwarded-For": "10.0.0.9"}
        with urlopen(Request(f"http://127.0.0.1:{NODE_PORT}{path}", body.encode(), headers), timeout=60) as response:
            return json.load(response)

    request = json.dumps({"custom_id": "1", "method": "POST", "url": CHAT, "body": {"model": "smollm2"}})
    fields = {'"purpose"': "batch", '"file"; filename="a"': request}
    form = "".join(f"--x\r\nContent-Disposition: form-data; name={name}\r\n\r\n{fields[name]}\r\n" for name in fields)
    file = post("/v1/files", f"{form}--x--\r\n", "multipart/form-data; boundary=x")
    batch = post("/v1/batches", json.dumps({"input_file_id": file["id"], "endpoint": CHAT}), "application/json")
    return [error["code"] for error in batch["errors"]["data"]]


def main() -> None:
    home = temporary_folder()
    # Answers of one letter keep the test short. So does a template without roles: only the last token or two of a prompt are new.
    template = "{% for message in messages %}{{ message.content }}{% endfor %}"
    server = [LLAMA_SERVER, str(SERVER_PORT), "--grammar", "root ::= [a-z]", "--chat-template", template]
    start(server, SERVER_PORT, "/health")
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
    assert errors_for_other_machine() == ["model_not_found"], "a server that was found is only for this machine"
    print(f"{ROWS} rows are answered after {seconds:.0f} s")


if __name__ == "__main__":
    main()
